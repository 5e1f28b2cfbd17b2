import { expect, test } from "bun:test";
import type { NodeObject } from "../../../core/objects/node.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import { type MoveRequest, newVolumeMove } from "../../../core/operations/move-request.ts";
import { IDENTITY_LEVEL, VOLUMES_LEVEL } from "../../../core/store/levels.ts";
import { putVolume } from "../../../core/operations/hand-over.ts";
import {
  aNode,
  aService,
  aState,
  aTask,
  type ServiceOptions,
  START_MS,
} from "../../fixtures/cluster.ts";

type World = {
  /** Each service has one task on n1. A mount that starts with a slash is a bind mount. */
  services?: Record<string, ServiceOptions & { mounts: string[]; isGlobal?: boolean }>;
  /** Keyed by "NODE NAME". n1 has the volume `a` by default. */
  volumes?: Record<string, Partial<Volume>>;
  source?: Partial<NodeObject>;
  target?: Partial<NodeObject>;
};

function move(world: World, request: Partial<MoveRequest> = {}) {
  const services = Object.entries(world.services ?? {}).map(([name, options]) => {
    const service = aService(name, options.isGlobal ? options : { replicas: 1, ...options });
    service.spec.TaskTemplate.ContainerSpec.Mounts = options.mounts.map((Source) => ({
      Type: Source.startsWith("/") ? "bind" : "volume",
      Source,
      Target: `/${Source}`,
    }));
    return service;
  });
  const tasks = services.map((service) =>
    aTask(service, { nodeId: "n1", slot: service.spec.Mode.Global ? 0 : 1 }),
  );
  const nodes = [world.source, world.target].map((fields, index) => ({
    ...aNode({ id: `n${index + 1}` }),
    level: IDENTITY_LEVEL,
    ...fields,
  }));
  const cluster = aState({ nodes, services, tasks });
  for (const [key, fields] of Object.entries({ "n1 a": {}, ...world.volumes })) {
    const [nodeId = "", name = ""] = key.split(" ");
    const node = cluster.view.node(nodeId) ?? expect.unreachable();
    cluster.apply([putVolume(cluster.view, node, name, fields)], START_MS);
  }
  const defaults = { id: "op", sourceId: "n1", targetId: "n2", names: ["a"], nowMs: START_MS };
  return newVolumeMove(cluster.view, { ...defaults, ...request });
}

const movedTo = (host: string) => ({ stale: { reason: "moved", movedTo: host } }) as const;
const user = (slot: number) => ({ users: [{ serviceName: "db", slot }] });

test("a move includes the users' other volumes, locks both sides and fences only the target", () => {
  const services = {
    one: { mounts: ["a", "b"] },
    two: { mounts: ["b", "c"] },
    other: { mounts: ["d"] },
  };
  const { details, locks, fenced, title } = move({ services });
  expect(details).toMatchObject({ volumes: ["a", "b", "c"] });
  expect(title).toBe("move volumes a, b, c from host-n1 to host-n2");
  expect(locks).toHaveLength(6);
  expect(fenced).toEqual(["a", "b", "c"].map((name) => ({ nodeId: "n2", name })));
});

test("a service without a running task still takes its other volumes along", () => {
  const services = { db: { mounts: ["a", "b"], replicas: 2 } };
  const { details } = move({ services, volumes: { "n1 a": user(2), "n1 b": user(2) } });
  expect(details).toMatchObject({ volumes: ["a", "b"] });
});

test.each<[string, World, string]>([
  ["a down target", { target: aNode({ id: "n2", state: "down" }) }, "host-n2 is down"],
  ["an old source", { source: { level: 2 } }, "host-n1 runs an older shoal version"],
  ["a stale source", { volumes: { "n1 a": movedTo("h7") } }, "has moved to h7"],
  ["a target with its own data", { volumes: { "n2 a": {} } }, "never overwrites data"],
  [
    "a target with another replica's old data",
    { volumes: { "n1 a": user(1), "n2 a": { ...user(2), ...movedTo("h7") } } },
    "never overwrites data",
  ],
  [
    "a global service",
    { services: { db: { mounts: ["a"], isGlobal: true } } },
    "global service db",
  ],
  ["a writable bind mount", { services: { db: { mounts: ["a", "/srv"] } } }, "directory /srv"],
  [
    "a name that depends on the node",
    { services: { db: { mounts: ["a", "b-{{.Node.Hostname}}"] } } },
    "depends on the node",
  ],
  [
    "a constraint",
    { services: { db: { mounts: ["a"], placement: { Constraints: ["node.id==n1"] } } } },
    "host-n2 cannot run db.1",
  ],
  [
    "tasks that fit only one at a time",
    {
      source: { ...aNode({ id: "n1", cpus: 8 }), level: VOLUMES_LEVEL },
      services: {
        one: { mounts: ["a"], reserve: { cpus: 3 } },
        two: { mounts: ["a"], reserve: { cpus: 3 } },
      },
    },
    "together with the other tasks",
  ],
])("%s is refused", (_name, world, message) => {
  expect(() => move(world)).toThrow(message);
});

const data = (id: string) => ({ data: { id, epoch: 1 } });

test("a missing volume and the source itself are refused", () => {
  expect(() => move({}, { names: ["nope"] })).toThrow("host-n1 has no volume nope");
  expect(() => move({}, { targetId: "n1" })).toThrow("already on host-n1");
});

test.each<Partial<Volume>>([
  { stale: { reason: "incomplete" } },
  movedTo("host-n1"),
  { ...user(1), ...movedTo("h7") },
])("an earlier copy of the same data may be overwritten: %j", (old) => {
  const services = { db: { mounts: ["a"] } };
  const volumes = { "n1 a": { ...user(1), ...data("d") }, "n2 a": { ...old, ...data("d") } };
  expect(move({ services, volumes }).state).toBe("running");
  // A node without markers may have lost its copy unnoticed.
  const source = { level: VOLUMES_LEVEL };
  expect(() => move({ services, volumes, source })).toThrow("never overwrites data");
});

test.each<Partial<Volume>>([
  { ...data("d"), stale: { reason: "replaced" } },
  { ...data("other"), ...movedTo("host-n1") },
  { ...data("other"), stale: { reason: "incomplete" } },
  { ...data("d"), ...movedTo("host-n1"), loss: "other" },
  movedTo("host-n1"),
])("a stale copy that may hold other writes is not overwritten: %j", (old) => {
  const volumes = { "n1 a": { ...user(1), ...data("d") }, "n2 a": { ...user(1), ...old } };
  expect(() => move({ volumes })).toThrow("a move never overwrites data");
});

test("the deletion of another replica's copy is not advised", () => {
  const services = { db: { mounts: ["a"], replicas: 2 } };
  const volumes = { "n1 a": user(1), "n2 a": user(2) };
  expect(() => move({ services, volumes })).toThrow(/: db\.2 uses .*: choose another node$/);
});

test("a lost volume is not moved", () => {
  expect(() => move({ volumes: { "n1 a": { loss: "older" } } })).toThrow("shoal volume accept a");
});

test("a scoped user moves only their own volumes and services, and learns no other names", () => {
  const volumes = { "n1 a": { stack: "shop" } };
  const inStack = (stack: string) => ({ mounts: ["a"], labels: { [STACK_LABEL]: stack } });
  const stacks = ["shop"];
  expect(move({ volumes, services: { web: inStack("shop") } }, { stacks }).stack).toBe("shop");
  const mixed = { volumes, services: { vault: inStack("bank") } };
  expect(() => move(mixed, { stacks })).toThrow(/^(?!.*vault).*outside your stacks/);
  expect(() => move({}, { stacks })).toThrow("outside your stacks");
  expect(move(mixed).stack).toBeUndefined();
});
