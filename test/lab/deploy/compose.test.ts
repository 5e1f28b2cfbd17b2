/**
 * Deploys Compose files with the unmodified Docker CLI, and checks that the resulting services, networks, secrets and
 * configs equal the output of composeToModel() for the same files. The stacks' tasks are not expected to run.
 */
import { beforeAll, describe, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { checkShape } from "../../../agent/platform/host/shape.ts";
import { withoutNulls } from "../../../agent/specs/request/go-values.ts";
import {
  dataSpecSchema,
  networkCreateSchema,
  serviceSpecSchema,
} from "../../../agent/specs/request/spec-schema.ts";
import { withEnumDefaults } from "../../../agent/specs/render/render.ts";
import { normaliseServiceSpec } from "../../../agent/specs/validate/validate.ts";
import { composeToModel, neededContents } from "../../../agent/specs/stacks/compose/compose.ts";
import type { StackModel } from "../../../agent/specs/stacks/compose/model.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { Lab } from "../../../scripts/lab/lab.ts";
import { describeLab } from "../support/lab.ts";

type Json = Record<string, unknown>;
type Named = { ID?: string; Id?: string; Name?: string; Spec: { Name: string } };

const DIR = resolve(import.meta.dir, "../../fixtures/compose");
const ENV = { FROM_CALLER: "called", HOME: "/root", PWD: DIR };
const DIGEST = /-[0-9a-f]{10}$/;

let lab: Lab;

async function get(path: string): Promise<unknown> {
  const answer = await fetch(`http://shoal${path}`, { unix: lab.host(1).agentSocket() });
  return answer.json();
}

function modelOf(stack: string, names: readonly string[]): StackModel {
  const files = names.map((name) => ({ name, text: readFileSync(join(DIR, name), "utf8") }));
  const contents = Object.fromEntries(
    neededContents({ files, env: ENV }).map((path) => [
      path,
      readFileSync(join(DIR, path)).toString("base64"),
    ]),
  );
  return composeToModel({ stack, files, env: ENV, contents }).model;
}

/**
 * Normalises a spec for comparison: its stored form, names instead of IDs, and secret and config names without digests.
 */
function comparable(
  given: unknown,
  nameOf: ReadonlyMap<string, string>,
  owned: ReadonlySet<string>,
) {
  const spec: ServiceSpec = withEnumDefaults(
    normaliseServiceSpec(checkShape(withoutNulls(given), serviceSpecSchema)),
  );
  const container = spec.TaskTemplate.ContainerSpec;
  const bare = (reference: Json) =>
    Object.fromEntries(
      Object.entries(reference).flatMap(([key, value]) => {
        if (key.endsWith("ID")) return [];
        const isOwned = typeof value === "string" && owned.has(value);
        return [[key, isOwned ? value.replace(DIGEST, "") : value]];
      }),
    );
  const byFile = (references: Json[] | undefined) =>
    references?.map(bare).sort((a, b) => (JSON.stringify(a) < JSON.stringify(b) ? -1 : 1));
  return {
    ...spec,
    TaskTemplate: {
      ...spec.TaskTemplate,
      ContainerSpec: {
        ...container,
        // Sort the references, because the digest suffix in shoal's names changes their order.
        Secrets: byFile(container.Secrets),
        Configs: byFile(container.Configs),
      },
      Networks: spec.TaskTemplate.Networks?.map((network) => ({
        ...network,
        Target: nameOf.get(network.Target) ?? network.Target,
      })).sort((a, b) => (a.Target < b.Target ? -1 : 1)),
    },
  };
}

/** An intended difference in a service or network field: its value from the Docker CLI, its value in shoal, and why. */
type Difference = { name: string; at: string[]; stock: unknown; here: unknown; why: string };

/** Asserts that each listed difference is present, and returns the objects without those fields. */
function withoutDifferences(
  objects: Record<string, unknown>,
  differences: readonly Difference[],
  side: "stock" | "here",
): Record<string, unknown> {
  const rest = structuredClone(objects);
  for (const { name, at, why, ...difference } of differences) {
    let part = rest[name] as Json | undefined;
    if (part === undefined) continue;
    for (const key of at.slice(0, -1)) part = part?.[key] as Json | undefined;
    const last = at.at(-1) ?? "";
    expect([name, why, part?.[last]]).toEqual([name, why, difference[side]]);
    delete part?.[last];
  }
  return rest;
}

async function compare(
  stack: string,
  names: readonly string[],
  differences: readonly Difference[] = [],
): Promise<void> {
  const flags = names.flatMap((name) => ["-c", join(DIR, name)]);
  const { PWD: _, ...env } = ENV;
  const settings = Object.entries(env).map(([key, value]) => `${key}=${value}`);
  const command = ["docker", "stack", "deploy", "--detach", "--resolve-image", "never"];
  await lab.host(1).run(["env", ...settings, ...command, ...flags, stack]);
  const filter = encodeURIComponent(
    JSON.stringify({ label: [`com.docker.stack.namespace=${stack}`] }),
  );
  const ofStack = async (kind: string) => (await get(`/${kind}?filters=${filter}`)) as Named[];
  const model = modelOf(stack, names);

  const nameOf = new Map(
    ((await get("/networks")) as { Id: string; Name: string }[]).map(({ Id, Name }) => [Id, Name]),
  );
  const owned = new Set([...model.secrets, ...model.configs].map(({ Name }) => Name));
  const byName = (list: { Name: string }[]) =>
    Object.fromEntries(list.map((item) => [item.Name, item]));
  const services = (await ofStack("services")) as unknown as { Spec: ServiceSpec }[];
  for (const { Target } of services.flatMap(({ Spec }) => Spec.TaskTemplate.Networks ?? [])) {
    // No API call lists the cluster's `host` network, because the engine's network of that name is shown instead.
    if (!nameOf.has(Target)) nameOf.set(Target, "host");
  }
  const same = (here: { Name: string }[], stock: { Name: string }[]) =>
    expect(withoutDifferences(byName(here), differences, "here")).toEqual(
      withoutDifferences(byName(stock), differences, "stock"),
    );
  same(
    model.services.map((spec) => comparable(spec, nameOf, owned)),
    services.map(({ Spec }) => comparable(Spec, nameOf, new Set())),
  );

  const networks = ((await ofStack("networks")) as unknown as Json[]).filter(
    (network) => network["Scope"] === "swarm",
  );
  same(model.networks.map(comparableNetwork), networks.map(comparableNetwork));

  for (const kind of ["secrets", "configs"] as const) {
    const stored = (await ofStack(kind)).map(({ Spec }) => checkShape(Spec, dataSpecSchema));
    const made = model[kind].map(({ Name, Data, ...rest }) => ({
      ...rest,
      Name: Name.replace(DIGEST, ""),
      // The API never returns a secret's data.
      ...(kind === "configs" ? { Data } : {}),
    }));
    expect(byName(made)).toEqual(byName(stored));
  }
}

function comparableNetwork(given: unknown) {
  const { IPAM, ConfigFrom: _, ...network } = checkShape(withoutNulls(given), networkCreateSchema);
  const { "com.docker.network.driver.overlay.vxlanid_list": __, ...options } = network.Options;
  return {
    ...network,
    // Ignore values that the cluster allocates when the request omits them.
    Options: options,
    Scope: "swarm",
    IPAM: IPAM.Config.map((pool) => pool.Subnet).filter((subnet) => subnet?.startsWith("10.77.")),
  };
}

/** Older CLIs support neither jobs in stacks nor `start_interval`. */
const CLI_MAJOR_MIN = 28;

function isCliKnown(): boolean {
  if (Bun.which("docker") === null) return false;
  const version = Bun.spawnSync(["docker", "--version"]).stdout.toString();
  return Number(/version (\d+)/.exec(version)?.[1]) >= CLI_MAJOR_MIN;
}

const TITLE = "Compose files are interpreted as by the Docker CLI";
if (isCliKnown()) describeLab(TITLE, { hosts: 1, agents: true }, compareAll);
else
  describe.skip(`${TITLE} (skipped: needs docker CLI ${CLI_MAJOR_MIN})`, () =>
    test("it", () => {}));

function compareAll(made: () => Lab): void {
  beforeAll(async () => {
    lab = made();
    const docker = (...args: string[]) => lab.host(1).docker(...args);
    await docker("swarm", "init");
    await docker("network", "create", "--driver", "overlay", "outside-net");
    await lab.host(1).run(["sh", "-c", "echo x | docker secret create their-secret -"]);
    await lab.host(1).run(["sh", "-c", "echo x | docker config create their-config -"]);
  });

  test("a service that uses most Compose keys", () => compare("shop", ["shop.yml"]));

  test("two files, of which the second overrides the first", async () => {
    await compare("shop", ["shop.yml", "shop.override.yml"]);
  });

  test("modes, restarts, the default network, older notations", async () => {
    await compare("modes", ["modes.yml"]);
  });

  test("jobs", () => compare("jobs", ["job.yml"]));

  test("intended differences from the Docker CLI", async () => {
    const container = (field: string) => ["TaskTemplate", "ContainerSpec", field];
    await compare(
      "other",
      ["differences.yml", "differences.override.yml"],
      [
        {
          name: "other_options",
          at: container("Shoal"),
          stock: undefined,
          here: {
            Privileged: true,
            Devices: [
              { PathOnHost: "/dev/null", PathInContainer: "/dev/nil", CgroupPermissions: "rwm" },
            ],
            PidMode: "host",
            ShmSize: 64 * 1024 * 1024,
            Tmpfs: { "/run": "" },
          },
          why: "shoal supports these container options, which Swarm has no fields for",
        },
        {
          name: "other_once",
          at: ["TaskTemplate", "RestartPolicy"],
          stock: undefined,
          here: { Condition: "none", MaxAttempts: 0 },
          why: "the file disables restarts, but a missing policy would enable them",
        },
        {
          name: "other_nested",
          at: container("Env"),
          stock: ["NESTED=${UNSET_B:-inner}"],
          here: ["NESTED=inner"],
          why: "the Compose specification allows nested variables in default values",
        },
        {
          name: "other_checked",
          at: container("Healthcheck"),
          stock: { Test: ["CMD-SHELL", "first", "CMD", "second"] },
          here: { Test: ["CMD", "second"] },
          why: "an override replaces the health check command, because appending would make it invalid",
        },
        {
          name: "other_default",
          at: ["Internal"],
          stock: false,
          here: true,
          why: "networks are merged, as the compose specification says",
        },
      ],
    );
  });
}
