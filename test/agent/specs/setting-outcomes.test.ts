/**
 * Checks that no setting is silently ignored, by testing the table in setting-outcomes.ts against the schemas and API.
 */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { z } from "zod";
import { containerPlan } from "../../../agent/runtime/reconciler/container-spec.ts";
import { clusterSpecSchema } from "../../../agent/specs/request/swarm-schema.ts";
import {
  networkCreateSchema,
  serviceSpecSchema,
} from "../../../agent/specs/request/spec-schema.ts";
import { defaultClusterSpec } from "../../../core/objects/cluster.ts";
import { makeTask } from "../api/fake-ports.ts";
import { type Answer, type ApiLab, asObject, createLab, field } from "../api/lab.ts";
import { aSettings } from "../runtime/reconciler/wanted.ts";
import {
  LISTS,
  NETWORK_OUTCOMES,
  type Outcome,
  SERVICE_OUTCOMES,
  SWARM_OUTCOMES,
} from "./setting-outcomes.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

/** Returns the paths of the schema's fields that have no fields of their own. */
function leafPaths(schema: z.ZodType, path = ""): string[] {
  // Each zod schema type has only some of these fields.
  const { shape, ...wrapped } = schema.def as unknown as {
    shape?: Record<string, z.ZodType>;
  } & Partial<Record<"element" | "innerType" | "in" | "out", z.ZodType>>;
  const inner = [wrapped.element, wrapped.innerType, wrapped.in, wrapped.out].find(
    (one) => one && one.def.type !== "transform",
  );
  if (inner) return leafPaths(inner, path);
  const fields = Object.entries(shape ?? {});
  if (fields.length === 0) return [path];
  return fields.flatMap(([name, one]) => leafPaths(one, path === "" ? name : `${path}.${name}`));
}

function setAt(object: unknown, [name = "", ...rest]: string[], value: unknown): object {
  const fields = asObject(object);
  if (rest.length === 0) return { ...fields, [name]: value };
  const old = fields[name];
  const child = setAt(Array.isArray(old) ? old[0] : old, rest, value);
  return { ...fields, [name]: LISTS.has(name) ? [child] : child };
}

function withFields(base: object, fields: Record<string, unknown>): object {
  return Object.entries(fields).reduce(
    (all, [path, value]) => setAt(all, path.split("."), value),
    base,
  );
}

async function createService(fields: Record<string, unknown>): Promise<Answer> {
  const reference = async (kind: "Secret" | "Config") => {
    const root = `/${kind.toLowerCase()}s`;
    await lab.call("POST", `${root}/create`, { Name: "one", Data: btoa("data") });
    const id = field((await lab.call("GET", `${root}/one`)).body, "ID");
    return [{ [`${kind}ID`]: id, [`${kind}Name`]: "one", File: { Name: kind, Mode: 0o444 } }];
  };
  const ContainerSpec = {
    Image: "busybox",
    Mounts: [{ Type: "bind", Source: "/a", Target: "/b" }],
    Ulimits: [{ Name: "nofile", Soft: 1, Hard: 9 }],
    Secrets: await reference("Secret"),
    Configs: await reference("Config"),
  };
  const spec = withFields({ Name: "web", TaskTemplate: { ContainerSpec } }, fields);
  return lab.call("POST", "/services/create", spec);
}

const createNetwork = (fields: Record<string, unknown>) =>
  lab.call("POST", "/networks/create", withFields({ Name: "new", Driver: "overlay" }, fields));

async function updateSwarm(fields: Record<string, unknown>): Promise<Answer> {
  const path = `/swarm/update?version=${lab.ports.rows.cluster()?.version}`;
  const response = await lab.call("POST", path, withFields(defaultClusterSpec(), fields));
  return response.status === 200 ? lab.call("GET", "/info") : response;
}

/** Creates a service, plans a container for it, and removes it again. */
async function planContainer(fields: Record<string, unknown>) {
  const response = await createService(fields);
  const service = lab.ports.rows.get("service", field(response.body, "ID"));
  if (!service) throw new Error(response.text);
  const { Secrets: [secret] = [], Configs: [config] = [] } =
    service.spec.TaskTemplate.ContainerSpec;
  const data = { ...service, spec: { Name: "one", Labels: {}, Data: btoa("data") } };
  const plan = containerPlan({
    task: makeTask({ ...service, id: "service1" }, "task1"),
    settings: aSettings(),
    platform: { architecture: "x86_64", os: "linux" },
    networks: new Map(),
    secrets: new Map([[field(secret, "SecretID"), data]]),
    configs: new Map([[field(config, "ConfigID"), data]]),
    dockerNetworkName: ({ spec }) => spec.Name,
    filesDir: "/run/files",
  });
  await lab.call("DELETE", `/services/${service.id}`);
  return plan;
}

async function check(send: typeof updateSwarm, path: string, outcome: Outcome): Promise<void> {
  if (outcome.kind === "inert") return;
  if (outcome.kind === "read") {
    const source = readFileSync(join(import.meta.dir, "../../..", outcome.file), "utf8");
    const isNamed = new RegExp(`\\b${path.split(".").at(-1)}\\b`).test(source);
    expect(isNamed, `${outcome.file} reads the field`).toBeTrue();
    return;
  }
  const { context = {}, value } = outcome;
  const fields = { ...context, [path]: value };
  if (outcome.kind === "container") {
    const without = await planContainer(context);
    expect(await planContainer(context)).toEqual(without);
    expect(await planContainer(fields)).not.toEqual(without);
    return;
  }
  const { status, body } = await send(fields);
  const { message, Warning, Warnings } = asObject(body);
  expect(status >= 400).toBe(outcome.kind === "error");
  expect([message, Warning, Warnings].join()).toContain(outcome.text);
}

describe.each([
  ["a service", serviceSpecSchema, SERVICE_OUTCOMES, createService],
  ["a network", networkCreateSchema, NETWORK_OUTCOMES, createNetwork],
  ["the swarm spec", clusterSpecSchema, SWARM_OUTCOMES, updateSwarm],
])("the fields of %s", (_name, schema, outcomes, send) => {
  test("all have a stated outcome", () => {
    const stated = Object.keys(outcomes);
    const missing = leafPaths(schema).filter(
      (leaf) => !stated.some((path) => path === leaf || path.startsWith(`${leaf}.`)),
    );
    expect(missing).toEqual([]);
  });

  const rows = Object.entries(outcomes).filter(([, { kind }]) => kind !== "inert");
  test.each(rows)("%s", (path, outcome) => check(send, path, outcome));
});

describe("values that have no effect", () => {
  const C = "TaskTemplate.ContainerSpec";
  const attached = (Target: string, more: object) => ({
    "TaskTemplate.Networks": [{ Target, ...more }],
  });
  const MTU = "com.docker.network.driver.mtu";
  const SYSCTLS = "com.docker.network.endpoint.sysctls";

  test.each([
    [{ [`${C}.Secrets.File.UID`]: "www" }, 'UID "www" of file Secret'],
    [{ [`${C}.Configs.File.GID`]: "-1" }, 'GID "-1" of file Config'],
    [{ [`${C}.Hosts`]: ["db:192.0.2.1"] }, 'Hosts entry "db:192.0.2.1"'],
    [{ [`${C}.Privileges.Seccomp.Mode`]: "strict" }, 'Seccomp.Mode "strict"'],
    [{ [`${C}.Privileges.Seccomp.Profile`]: btoa("{}") }, "Privileges.Seccomp has no effect"],
    [{ [`${C}.Privileges.AppArmor.Mode`]: "mine" }, 'AppArmor.Mode "mine"'],
    [attached("net1", { DriverOpts: { x: "y" } }), "network net1: driver-opt x has no effect"],
    [attached("net1", { DriverOpts: { [SYSCTLS]: "a=1" } }), "upgrade them to Docker Engine 27"],
    [
      { ...attached("host", {}), "EndpointSpec.Ports.TargetPort": 80 },
      "publishing port 80 has no effect",
    ],
    [attached("host", { Aliases: ["db"] }), "network host: alias db has no effect"],
    [
      {
        "TaskTemplate.Runtime": "plugin",
        "TaskTemplate.PluginSpec.remote": "a/b",
        "TaskTemplate.LogDriver.Name": "local",
      },
      "LogDriver has no effect on a plugin service",
    ],
  ])("a service with %j gets a warning", (fields, text) =>
    check(createService, "Name", { kind: "warning", value: "web", text, context: fields }),
  );

  test.each([
    [{ Options: { [MTU]: "big" } }, `${MTU}="big" has no effect`],
    [{ Options: { [MTU]: "1300" }, EnableIPv6: true }, "too small for IPv6"],
    [{ Options: { secure: "" } }, "driver option secure has no effect"],
  ])("a network with %j gets a warning, and so do its services", async (fields, text) => {
    expect(field((await createNetwork(fields)).body, "Warning")).toContain(text);
    const context = attached("new", {});
    await check(createService, "Name", { kind: "warning", value: "web", text, context });
  });

  test("supported values get no warning", async () => {
    const network = await createNetwork({
      Options: { [MTU]: "1330" },
      EnableIPv6: true,
      EnableIPv4: true,
    });
    expect(network.body).toMatchObject({ Warning: "" });
    const service = await createService({
      ...attached("new", { Aliases: ["db"] }),
      Networks: [{ Target: "new" }],
    });
    expect(service.body).toEqual({ ID: expect.any(String) });
    expect((await updateSwarm({})).body).not.toHaveProperty("Warnings");
  });
});
