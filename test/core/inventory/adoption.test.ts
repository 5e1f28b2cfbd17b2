import { describe, expect, test } from "bun:test";
import type { Arrival } from "../../../core/inventory/adoption.ts";
import { planFirstReport, REMOVED_NODE_RECORDS_MAX } from "../../../core/inventory/first-report.ts";
import { NODE_LEFT_MESSAGE, type NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { Marker } from "../../../core/objects/volume.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { HostIdentity } from "../../../core/objects/volume-report.ts";
import { aBackedUpService, policyOf } from "../../fixtures/backups.ts";
import { aNode, aState, aTask, START_MS } from "../../fixtures/cluster.ts";
import { aHost, aVolumeService, operationOn, record } from "./fixture.ts";

const { description: _, ...NEW } = aNode({ id: "new", index: 9, state: "unknown" });
const SAME_ADDRESS = {
  dataPathAddr: NEW.dataPathAddr,
  status: { ...NEW.status, state: "ready" },
} as const;
const LEFT = { status: { state: "down", message: NODE_LEFT_MESSAGE, addr: "" } } as const;
const USERS = [{ serviceName: "db", slot: 1 }];
const DB = aVolumeService("db", ["data"], "old");

/** Sends the first report of the host h1. By default, slot 1 of `db` is pinned to its former node `old`. */
function arrive(
  scene: {
    nodes?: NodeObject[];
    services?: Service[];
    tasks?: Task[];
    records?: StoreAction[];
    volumes?: string[];
    marker?: Marker;
    host?: Partial<HostIdentity>;
    arrival?: Arrival;
  } = {},
) {
  const { nodes = [old(LEFT)], services = [DB], tasks = [], volumes = ["data"] } = scene;
  const { arrival = { type: "join", isConnected: () => false } } = scene;
  const cluster = aState({ nodes: [...nodes, NEW], services, tasks });
  const { view } = cluster;
  cluster.apply(scene.records ?? [record("old", "data", { users: USERS })], START_MS);
  const host = { hostname: "h1", engineId: "new-engine", emptyVolumes: [], ...scene.host };
  const report = {
    volumes: volumes.map((name) => ({ name, ...(scene.marker && { marker: scene.marker }) })),
    listedAfter: 0,
    host,
  };
  const { actions, adopted } = planFirstReport(view, NEW, report, arrival);
  expect(cluster.apply(actions, START_MS)).toBe(0);
  return { view, adopted, pinOf: (name = "db") => view.service(name)?.slots?.[1]?.nodeId };
}

function old(over: Partial<NodeObject> = {}, id = "old", index = 1): NodeObject {
  return aHost("h1", { id, index, state: "down" }, { engineId: "old-engine", ...over });
}

describe("a host takes over", () => {
  const restore: Arrival = { type: "restore", formerManagerIds: ["old"] };
  test.each<[string, Parameters<typeof arrive>[0]]>([
    ["from a node that has left", {}],
    ["from a removed node", { nodes: [] }],
    ["from a node that had its address and has no session", { nodes: [old(SAME_ADDRESS)] }],
    ["from a manager of the backup that it restores", { nodes: [old()], arrival: restore }],
    [
      "an empty volume, if it has the same engine",
      { host: { engineId: "old-engine", emptyVolumes: ["data"] } },
    ],
    [
      "while an operation waits for the former node",
      {
        records: [
          record("old", "data", { users: USERS }),
          operationOn({ nodeId: "old", name: "data" }),
        ],
      },
    ],
    ["from the last of several former nodes", { nodes: [old(LEFT), old(LEFT, "older", 2)] }],
  ])("%s", (_title, scene) => {
    const { view, adopted, pinOf } = arrive(scene);
    expect(adopted).toEqual({ formerNodeId: "old", slots: ["db.1"] });
    expect(pinOf()).toBe("new");
    expect(view.volumes()).toMatchObject([{ id: "new.data", hostname: "h1", users: USERS }]);
    expect(view.node("old")?.status.state ?? "down").toBe("down");
  });

  test("from the one of several removed nodes whose marker it has", () => {
    const withMarker = (copy: string) => ({
      users: USERS,
      marker: { copy, generation: 1, epoch: 1 },
    });
    const records = [
      record("first", "data", withMarker("a")),
      record("old", "data", withMarker("b")),
    ];
    const marker = { copy: "b", generation: 1, version: 1, data: { id: "d", epoch: 1 }, users: [] };
    expect(arrive({ nodes: [], records, marker }).adopted).toEqual({
      formerNodeId: "old",
      slots: ["db.1"],
    });
  });

  test("a slot that has lost one of its volumes, if another's marker proves the host", () => {
    const fields = { users: USERS, marker: { copy: "a", generation: 1, epoch: 1 } };
    const { view, pinOf } = arrive({
      services: [aVolumeService("db", ["data", "log"], "old")],
      records: [record("old", "data", fields), record("old", "log", fields)],
      marker: { copy: "a", generation: 1, version: 1, data: { id: "d", epoch: 1 }, users: [] },
    });
    expect([pinOf(), view.volumesByName("log")]).toMatchObject([
      "new",
      [{ id: "new.log", loss: "missing" }],
    ]);
  });

  test("stale marks and the last backup", () => {
    const fields = {
      stale: { reason: "moved", movedTo: "h2" },
      lastBackup: { atMs: 5, snapshotId: "abc" },
    } as const;
    const { view } = arrive({ services: [], records: [record("old", "data", fields)] });
    expect(view.volumes()).toMatchObject([{ id: "new.data", ...fields }]);
  });

  test("users from the task history if there are no records, and ends the former tasks", () => {
    const wiki = aVolumeService("wiki", ["pages"]);
    const tasks = [DB, wiki].map((service) => aTask(service, { slot: 1, nodeId: "old" }));
    const { view, pinOf } = arrive({
      services: [DB, wiki],
      tasks,
      records: [],
      volumes: ["data", "pages"],
    });
    expect(pinOf()).toBe("new");
    expect(view.volume("new.pages")?.users).toEqual([{ serviceName: "wiki", slot: 1 }]);
    expect(view.tasks().map(({ desiredState }) => desiredState)).toEqual(["shutdown", "shutdown"]);
  });

  test("a slot without named volumes, once the host is known to have its data", () => {
    const services = [DB, aVolumeService("files", [], "old")];
    expect(arrive({ services }).pinOf("files")).toBe("new");
    expect(arrive({ services, volumes: [] }).pinOf("files")).toBe("old");
  });
});

describe("a host takes over nothing", () => {
  const connected: Arrival = { type: "join", isConnected: () => true };
  const behindOtherNat = { ...SAME_ADDRESS, status: { ...NEW.status, addr: "203.0.113.7" } };
  const slot = {
    slot: 1,
    key: "1",
    sourceId: "old",
    nodeId: "other",
    volumes: ["data"],
    snapshotId: "1",
    snapshotAtMs: 1,
  };
  const subject = { serviceId: "db", serviceName: "db", policy: policyOf(aBackedUpService()) };
  const details = { kind: "restore" as const, ...subject, pending: [slot], results: [] };
  const restoring = [
    record("old", "data", { users: USERS }),
    operationOn({ nodeId: "old", name: "data" }, { details }),
  ];
  test("with an empty volume, so that a restore on another node goes on", () => {
    const { view, pinOf } = arrive({ records: restoring, host: { emptyVolumes: ["data"] } });
    expect([pinOf(), view.operations()[0]?.isCancelled]).toEqual(["old", undefined]);
  });
  test("unless it has the data, which cancels that restore", () => {
    const { view, pinOf } = arrive({ records: restoring });
    expect(pinOf()).toBe("new");
    expect(view.operations()[0]?.cancelReason).toContain("h1 has joined again with volume data");
  });
  const twins = [record("old", "data", { users: USERS }), record("twin", "data")];
  test.each<[string, Parameters<typeof arrive>[0]]>([
    ["without the volume", { volumes: [] }],
    ["with an empty volume of the same name", { host: { emptyVolumes: ["data"] } }],
    ["with another hostname", { host: { hostname: "h7" } }],
    ["from an unreachable node of the same name", { nodes: [old()] }],
    [
      "from the unreachable node that it was cloned from",
      { nodes: [old()], host: { engineId: "old-engine" } },
    ],
    ["from a node with the same private address at another site", { nodes: [old(behindOtherNat)] }],
    ["from a node that has a session", { nodes: [old(SAME_ADDRESS)], arrival: connected }],
    [
      "if two former nodes match equally",
      { nodes: [old(LEFT), old(LEFT, "twin", 2)], records: twins },
    ],
    [
      "that one of its own tasks may have created",
      { tasks: [aTask(DB, { slot: 2, nodeId: "new" })] },
    ],
  ])("%s", (_title, scene) => {
    const { view, adopted, pinOf } = arrive(scene);
    expect(adopted).toBeUndefined();
    expect(pinOf()).toBe("old");
    expect(view.volume("old.data")?.users).toEqual(USERS);
    expect(view.volume("new.data")?.users ?? []).toEqual([]);
  });

  test("of a slot that has another volume, which the host lacks", () => {
    expect(arrive({ services: [aVolumeService("db", ["data", "wal"], "old")] }).pinOf()).toBe(
      "old",
    );
  });
});

test("a first report drops the surplus records of removed nodes, and keeps those with users", () => {
  const unused = Array.from({ length: REMOVED_NODE_RECORDS_MAX + 10 }, (_none, index) =>
    record("removed", `v${index}`, { hostname: "h5" }),
  );
  const records = [...unused, record("removed", "wanted", { hostname: "h5", users: USERS })];
  const { view } = arrive({ records, volumes: [] });
  expect(view.volumes()).toHaveLength(REMOVED_NODE_RECORDS_MAX);
  expect(view.volume("removed.wanted")).toBeDefined();
});

test("a host that joins a restored cluster inherits the doubts about its records", () => {
  const fields = { users: USERS, stale: { reason: "incomplete" }, isUnproven: true } as const;
  const { view } = arrive({
    nodes: [old({ ...LEFT, unreportedSinceMs: START_MS })],
    records: [record("old", "data", fields)],
    marker: { copy: "c", generation: 1, data: { id: "d", epoch: 1 }, users: USERS, version: 1 },
  });
  expect(view.volume("new.data")).toMatchObject(fields);
  expect(view.node("new")?.unreportedSinceMs).toBe(START_MS);
});

describe("in a restored state", () => {
  const data = { id: "d", epoch: 1 };
  const marker = { copy: "c", generation: 1, data, users: USERS, version: 1 };
  const records = [
    record("old", "data", { users: USERS, data, marker: { copy: "c", generation: 1, epoch: 1 } }),
  ];

  test("a marker proves a host that has another address", () => {
    const nodes = [old({ unreportedSinceMs: START_MS })];
    expect(arrive({ nodes, records, marker }).pinOf()).toBe("new");
    expect(arrive({ nodes, records, marker: { ...marker, copy: "other" } }).pinOf()).toBe("old");
  });

  test("later data is not compared with the marker of a removed node", () => {
    const later = { ...marker, copy: "rebuilt", data: { id: "e", epoch: 2 } };
    const { view, pinOf } = arrive({ nodes: [], records, marker: later });
    expect([pinOf(), view.volume("new.data")?.marker]).toEqual(["new", undefined]);
  });

  test("a volume that the same engine lacks is lost on the new node", () => {
    const { view, pinOf } = arrive({ records, volumes: [], host: { engineId: "old-engine" } });
    expect([pinOf(), view.volume("new.data")?.loss]).toEqual(["new", "missing"]);
  });
});
