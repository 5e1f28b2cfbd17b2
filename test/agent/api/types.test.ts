/**
 * Checks the invariants under "Types" in agent/api/DESIGN.md with generated requests. Set SHOAL_FUZZ_SEED for other
 * combinations.
 */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { containerPlan } from "../../../agent/runtime/reconciler/container-spec.ts";
import { stringifyExact } from "../../../agent/platform/host/exact-json.ts";
import { defaultClusterSpec } from "../../../core/objects/cluster.ts";
import type { Service } from "../../../core/objects/service.ts";
import {
  decode,
  encode,
  isIntegerType,
  mismatches,
  NODE_SPEC,
  objectWith,
  RANGES,
  SERVICE,
  type Struct,
  SWARM_SPEC,
  TASK,
} from "../../differential/types/docker-types.ts";
import {
  type Change,
  changesOf,
  type Collection,
  combinations,
  createGiven,
  describeChanges,
  fieldsOf,
  OTHER_COLLECTIONS,
  requestOf,
  services,
  type Subject,
  valueAt,
  withValue,
} from "../../differential/types/requests.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { aSettings } from "../runtime/reconciler/wanted.ts";
import { makeTask, NODE_ID } from "./fake-ports.ts";
import { type ApiLab, createLab, field } from "./lab.ts";

const SEED = Number(process.env["SHOAL_FUZZ_SEED"] ?? 2026);
const COMBINATIONS = IS_FULL ? 5_000 : 150;

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

const read = async (path: string) => decode((await lab.call("GET", path)).text);
const serviceSubject = async () =>
  services(await createGiven(async (path, body) => (await lab.call("POST", path, body)).body));

function stored(id: string): Service {
  const service = lab.ports.rows.service(id);
  if (!service) throw new Error(`no service ${id}`);
  return service;
}

/** `spec` is what an accepted request reads back as, and `wrong` lists what a client could not decode. */
type Outcome = { status: number; text: string; spec?: unknown; wrong?: string[] };
/** Sends a request, reads its result and restores the previous state. */
type Attempt = (body: unknown) => Promise<Outcome>;

function creating({ root, response }: Collection): Attempt {
  return async (body) => {
    const { status, text, body: created } = await lab.call("POST", `${root}/create`, encode(body));
    const id = field(created, "ID") || field(created, "Id");
    // The fake engine answers requests for local networks itself.
    if (status !== 201 || id === "new") return { status, text };
    const list = (await read(`${root}?status=true`)) as unknown[];
    const object = list.find((one) => (field(one, "ID") || field(one, "Id")) === id);
    const wrong = mismatches(object, response, true);
    if (root === "/services") wrong.push(...(await taskMismatches(stored(id))));
    expect((await lab.call("DELETE", `${root}/${id}`)).status).toBeLessThan(300);
    const spec = valueAt(object, "Spec") ?? { ...(object as object), Id: "", Created: "" };
    return { status, text, spec, wrong };
  };
}

async function taskMismatches(service: Service): Promise<string[]> {
  lab.ports.put("task", makeTask(service, "task1"));
  return mismatches(await read("/tasks/task1"), TASK, true);
}

function updating(path: string, table: "cluster" | "node", request: Struct): Attempt {
  const current = () =>
    table === "node" ? lab.ports.rows.node(NODE_ID) : lab.ports.rows.cluster();
  const original = structuredClone(current());
  return async (body) => {
    const target = `${path}/update?version=${current()?.version}`;
    const { status, text } = await lab.call("POST", target, encode(body));
    if (status !== 200) return { status, text };
    const object = await read(path);
    lab.ports.put(table as "node", structuredClone(original) as never);
    const wrong = mismatches(object, objectWith(request), true);
    return { status, text, spec: valueAt(object, "Spec"), wrong };
  };
}

/** The 64-bit fields whose largest value is rejected, because shoal or the kernel has a lower limit. */
const LIMITED = /\.(?:Replicas|TotalCompletions|MemorySwappiness|ElectionTick|HeartbeatTick)$/;

/** Returns the violated invariants. */
async function violations(subject: Subject, attempt: Attempt): Promise<string[]> {
  const found: string[] = [];
  const check = async (changes: Change[]) => {
    const body = requestOf(subject, changes);
    const outcome = await attempt(body);
    const { status, text, spec, wrong = [] } = outcome;
    const report = (what: string) => found.push(`${describeChanges(changes)}: ${what}`);
    if (status >= 500 && status !== 501) report(`${status} ${text}`);
    if (status < 300 && mismatches(body, subject.request).length > 0) report("accepted");
    if (wrong.length > 0) report(`read back as ${wrong.join()}`);
    for (const { path, type } of changes) {
      const sent = valueAt(body, path);
      // A plugin service has no use for most of a task's spec.
      const isUsed = changes.length === 1 || !valueAt(spec, "TaskTemplate.PluginSpec");
      if (spec && isUsed && isIntegerType(type) && sent && valueAt(spec, path) !== sent)
        report(`${path} became ${encode(valueAt(spec, path))}`);
    }
    return { ...outcome, report };
  };

  const accepted: Change[] = [];
  for (const change of changesOf(subject)) {
    const { path, type, value } = change;
    const { status, text, spec, report } = await check([change]);
    if (status < 300) accepted.push(change);
    const isLargest = (type === "int64" || type === "uint64") && value === RANGES[type][1];
    if (isLargest && status >= 300 && !LIMITED.test(path)) report(`rejected: ${text}`);
    // A service without a name gets a random one.
    if (value !== undefined || (path === "Name" && status === 201)) continue;
    const withNull = await check([{ ...change, value: null }]);
    if (withNull.status !== status || encode(withNull.spec) !== encode(spec))
      report("differs from null");
  }
  expect(accepted.length).toBeGreaterThan(fieldsOf(subject.request).length);
  for (const changes of combinations(accepted, SEED, COMBINATIONS)) await check(changes);
  return found;
}

describe("generated requests are rejected, or read back with Docker's types and the same integers", () => {
  test("/services", async () => {
    const subject = await serviceSubject();
    expect(await violations(subject, creating(subject))).toEqual([]);
  });

  test.each(OTHER_COLLECTIONS)("$root", async (subject) => {
    expect(await violations(subject, creating(subject))).toEqual([]);
  });

  test("/swarm", async () => {
    const subject = { request: SWARM_SPEC, base: decode(encode(defaultClusterSpec())) as object };
    expect(await violations(subject, updating("/swarm", "cluster", SWARM_SPEC))).toEqual([]);
  });

  test("/nodes", async () => {
    const subject = { request: NODE_SPEC, base: { Role: "manager", Availability: "active" } };
    expect(await violations(subject, updating(`/nodes/${NODE_ID}`, "node", NODE_SPEC))).toEqual([]);
  });
});

test("the engine gets every large integer of a container as a number with the same digits", async () => {
  const subject = await serviceSubject();
  const value = 2n ** 53n + 1n;
  const paths = fieldsOf(subject.request).filter(
    ({ path, type }) =>
      type === "int64" && /ContainerSpec\.(?!StopGracePeriod)|Limits\.|SwapBytes/.test(path),
  );
  expect(paths.length).toBeGreaterThan(10);
  for (const { path, type } of paths) {
    const body = encode(requestOf(subject, [{ path, type, value }]));
    const id = field((await lab.call("POST", "/services/create", body)).body, "ID");
    const plan = containerPlan({
      task: makeTask(stored(id), "task1"),
      settings: aSettings(),
      platform: { architecture: "x86_64", os: "linux" },
      networks: new Map(),
      secrets: new Map(),
      configs: new Map(),
      dockerNetworkName: ({ spec }) => spec.Name,
      filesDir: "/run/files",
    });
    const expected = path.endsWith("SwapBytes") ? value + 2n ** 26n : value;
    expect(stringifyExact(plan.body), path).toMatch(new RegExp(`":${expected}[,}]`));
    await lab.call("DELETE", `/services/${id}`);
  }
});

test("no value that version 0.3.0 has stored unchecked breaks a list", async () => {
  const subject = await serviceSubject();
  const UNCHECKED = /\.(?:Privileges|Mounts\.0|Secrets\.0|Configs\.0|GenericResources\.0)\./;
  const service = stored(await lab.createService({}));
  const found: string[] = [];
  for (const change of changesOf(subject).filter(({ path }) => UNCHECKED.test(path))) {
    // Names in another letter case were stored unchecked too, even beside a checked field.
    const lowerCase = change.path.replace(/\w+$/, (name) => name.toLowerCase());
    const context = requestOf(subject, [{ ...change, value: undefined }]);
    for (const path of new Set([change.path, lowerCase])) {
      const spec: unknown = JSON.parse(encode(withValue(context, path, change.value)));
      const old = { ...service, spec: { ...service.spec, ...(spec as object) } };
      lab.ports.put("service", { ...old, previousSpec: old.spec });
      lab.ports.put("task", makeTask(old, "task1"));
      found.push(...mismatches(await read("/services"), [SERVICE]));
      found.push(...mismatches(await read("/tasks"), [TASK]));
    }
  }
  expect(found).toEqual([]);
});
