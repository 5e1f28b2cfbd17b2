import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { ClusterError } from "../../../../../core/errors.ts";
import { DESCRIPTION } from "../../../../core/store/objects.ts";
import { makeNode, makeTask, NODE_ID } from "../../fake-ports.ts";
import golden from "../../golden/nodes.json" with { type: "json" };
import { type ApiLab, asObject, at, createLab, field, keyPaths } from "../../lab.ts";

const WORKER_ID = "node2bbbbbbbbbbbbbbbbbbbb";
const MANAGER_ID = "node3cccccccccccccccccccc";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
  lab.ports.put("node", makeNode(WORKER_ID, "beta"));
});
afterEach(() => lab.engine.stop());

const spec = (set: Record<string, unknown> = {}) => ({
  Labels: {},
  Role: "worker",
  Availability: "active",
  ...set,
});
const version = (id: string) => lab.ports.rows.node(id)?.version ?? 0;
const update = (id: string, body: unknown) =>
  lab.call("POST", `/nodes/${id}/update?version=${version(id)}`, body);
const ids = async (filters: Record<string, unknown>) => {
  const path = `/nodes?filters=${encodeURIComponent(JSON.stringify(filters))}`;
  const { body } = await lab.call("GET", path);
  return Array.isArray(body) ? body.map((node) => field(node, "ID").slice(0, 5)) : body;
};

describe("GET /nodes", () => {
  test("has the same keys as Swarm's response", async () => {
    const { body } = await lab.call("GET", "/nodes");
    expect([...keyPaths(at(body, 0), [".Labels"])].sort()).toEqual(
      [...keyPaths(golden[0], [".Labels"])].sort(),
    );
    expect(at(body, 0, "ManagerStatus")).toEqual({
      Leader: true,
      Reachability: "reachable",
      Addr: "192.168.77.10:2377",
    });
    expect(at(body, 1, "ManagerStatus")).toBeUndefined();
    expect(at(body, 0, "CreatedAt")).toBe("2026-11-22T07:12:21.96Z");
  });

  test("reports that a node's description was truncated", async () => {
    const node = makeNode(WORKER_ID, "beta");
    const cut = "3 of 9 engine labels are not known";
    const description = { ...DESCRIPTION, cut, firewall: "in the node's status" };
    lab.ports.put("node", { ...node, description });
    const { body } = await lab.call("GET", `/nodes/${WORKER_ID}`);
    expect(at(body, "Status", "Message")).toBe(cut);
    expect(Object.keys(asObject(at(body, "Description")))).not.toContainAnyValues([
      "cut",
      "firewall",
    ]);
  });

  test.each([
    [{}, ["node1", "node2"]],
    [{ id: ["node2"] }, ["node2"]],
    [{ name: { be: true, al: true } }, ["node1", "node2"]],
    [{ name: { be: true } }, ["node2"]],
    [{ role: { manager: true } }, ["node1"]],
    [{ "node.label": { a: true } }, ["node1"]],
    [{ "node.label": { "a=c": true } }, []],
    [{ membership: { pending: true } }, []],
  ])("filters by %j", async (filters, wanted) => {
    expect(await ids(filters)).toEqual(wanted);
  });

  test("rejects unknown roles and memberships", async () => {
    const path = `/nodes?filters=${encodeURIComponent('{"role":["zzz"]}')}`;
    const answer = await lab.call("GET", path);
    expect([answer.status, answer.body]).toEqual([400, { message: "Invalid role filter: 'zzz'" }]);
  });
});

describe("GET /nodes/{id}", () => {
  test.each([NODE_ID, "alpha", "node1"])("finds %s", async (ref) => {
    expect(field((await lab.call("GET", `/nodes/${ref}`)).body, "ID")).toBe(NODE_ID);
  });

  test("rejects unknown and ambiguous references", async () => {
    const unknown = await lab.call("GET", "/nodes/nope");
    expect([unknown.status, unknown.body]).toEqual([404, { message: "node nope not found" }]);
    const many = await lab.call("GET", "/nodes/node");
    expect([many.status, many.body]).toEqual([
      400,
      { message: "node node is ambiguous (2 matches found)" },
    ]);
  });

  test("shows a node that has never connected", async () => {
    const { description: _, ...bare } = makeNode("node4", "");
    lab.ports.put("node", { ...bare, status: { state: "unknown", message: "", addr: "" } });
    const { body } = await lab.call("GET", "/nodes/node4");
    expect(at(body, "Description")).toEqual({
      Platform: {},
      Resources: {},
      Engine: {},
      TLSInfo: {},
    });
    expect(at(body, "Status")).toEqual({ State: "unknown" });
  });
});

describe("POST /nodes/{id}/update", () => {
  test("sets labels, availability and role", async () => {
    const wish = spec({ Labels: { z: "1" }, Availability: "drain", Role: "manager" });
    const answer = await update(WORKER_ID, wish);
    expect([answer.status, answer.text]).toEqual([200, ""]);
    expect(lab.ports.rows.node(WORKER_ID)?.spec).toEqual({
      Labels: { z: "1" },
      Role: "manager",
      Availability: "drain",
    });
    // The effective role changes only after the role manager has acted.
    expect(lab.ports.rows.node(WORKER_ID)?.role).toBe("worker");
  });

  test.each([
    [{ Role: "boss" }, 400, 'invalid Role: "boss"'],
    [{ Role: "" }, 400, 'invalid Role: ""'],
    [{ Availability: "off" }, 400, 'invalid Availability: "off"'],
    [
      { Labels: { "shoal.down-after": "long" } },
      400,
      'label shoal.down-after: "long" is not a duration of at most 24h: use a value such as 60s, 5m or 1h30m',
    ],
  ])("rejects %j", async (set, status, message) => {
    const answer = await update(WORKER_ID, spec(set));
    expect([answer.status, answer.body]).toEqual([status, { message }]);
  });

  test("rejects promoting a node behind NAT unless its port is forwarded", async () => {
    const node = lab.ports.rows.node(WORKER_ID);
    if (!node?.description) throw new Error("The worker has no description");
    const behind = { ...node.description, behind: "192.0.2.1" };
    lab.ports.put("node", { ...node, description: behind });
    const refused = await update(WORKER_ID, spec({ Role: "manager" }));
    expect(refused.status).toBe(400);
    expect(refused.body).toMatchObject({
      message: expect.stringMatching(/behind NAT .*--advertise-addr 192\.0\.2\.1$/),
    });
    expect((await update(WORKER_ID, spec({ Labels: { a: "b" } }))).status).toBe(200);
    lab.ports.put("node", { ...node, description: { ...behind, isLetThrough: true } });
    expect((await update(WORKER_ID, spec({ Role: "manager" }))).status).toBe(200);
  });

  test("rejects a stale or non-numeric version", async () => {
    const stale = await lab.call("POST", `/nodes/${WORKER_ID}/update?version=1`, spec());
    expect([stale.status, field(stale.body, "message")]).toEqual([
      500,
      "rpc error: code = Unknown desc = update out of sequence",
    ]);
    const wrong = await lab.call("POST", `/nodes/${WORKER_ID}/update?version=abc`, spec());
    expect([wrong.status, field(wrong.body, "message")]).toEqual([
      400,
      "invalid node version 'abc': strconv.ParseUint: parsing \"abc\": invalid syntax",
    ]);
  });

  test("accepts an old version if only managers have written to the node", async () => {
    const seen = version(WORKER_ID);
    const ofManagers = (set: object) =>
      lab.ports.propose([{ type: "update", table: "node", id: WORKER_ID, set }]);
    await ofManagers({ dataPathAddr: "192.168.77.99" });
    const path = `/nodes/${WORKER_ID}/update?version=${seen}`;
    expect((await lab.call("POST", path, spec({ Labels: { a: "1" } }))).status).toBe(200);
    expect(lab.ports.rows.node(WORKER_ID)?.dataPathAddr).toBe("192.168.77.99");
    // The spec has now changed, so the same version is stale.
    const again = await lab.call("POST", path, spec({ Labels: { b: "1" } }));
    expect([again.status, field(again.body, "message")]).toEqual([
      500,
      "rpc error: code = Unknown desc = update out of sequence",
    ]);
    expect(lab.ports.rows.node(WORKER_ID)?.spec.Labels).toEqual({ a: "1" });
  });

  test("retries if a manager writes concurrently", async () => {
    const { clusterStatus } = lab.ports;
    const role = { role: "manager", managerAddr: "192.168.77.11:2377" } as const;
    const wish = { Labels: {}, Role: "manager", Availability: "active" } as const;
    lab.ports.put("node", { ...makeNode(WORKER_ID, "beta"), ...role, spec: wish });
    let asked = 0;
    lab.ports.clusterStatus = async () => {
      asked += 1;
      const set = { dataKeyId: `key${asked}` };
      if (asked < 3)
        await lab.ports.propose([{ type: "update", table: "node", id: WORKER_ID, set }]);
      return await clusterStatus();
    };
    expect((await update(WORKER_ID, spec())).status).toBe(200);
    expect(asked).toBe(3);
    expect(lab.ports.rows.node(WORKER_ID)?.spec.Role).toBe("worker");
  });

  test("reports success if a manager stops because it demoted itself", async () => {
    const role = { role: "manager", managerAddr: "192.168.77.12:2377" } as const;
    const wish = { Labels: {}, Role: "manager", Availability: "active" } as const;
    lab.ports.put("node", { ...makeNode(MANAGER_ID, "gamma"), ...role, spec: wish });
    const addr = "192.168.77.12:2377";
    lab.ports.raft.members.push({ nodeId: MANAGER_ID, addr, isLearner: false });
    let isDemoted = true;
    lab.ports.propose = () => {
      lab.ports.local = { ...lab.ports.local, isManager: !isDemoted };
      return Promise.reject(new ClusterError("unavailable", "This node stopped being a manager"));
    };
    expect((await update(NODE_ID, spec())).status).toBe(200);
    // Any other failure is still reported.
    isDemoted = false;
    lab.ports.local = { ...lab.ports.local, isManager: true };
    expect((await update(NODE_ID, spec())).status).not.toBe(200);
  });

  test("refuses to demote the last manager", async () => {
    const answer = await update(NODE_ID, spec());
    expect([answer.status, field(answer.body, "message")]).toEqual([
      400,
      "rpc error: code = FailedPrecondition desc = attempting to demote the last manager of the swarm",
    ]);
  });

  test.each([
    // Reachability of the other manager. Unknown counts as reachable.
    [false, 400],
    [true, 200],
    [undefined, 200],
  ])(
    "with the other manager reachable: %p, a demotion responds with %i",
    async (isReachable, status) => {
      lab.ports.put(
        "node",
        makeNode(MANAGER_ID, "gamma", {
          spec: { Labels: {}, Role: "manager", Availability: "active" },
          role: "manager",
          managerAddr: "192.168.77.12:2377",
        }),
      );
      const other = { nodeId: MANAGER_ID, addr: "192.168.77.12:2377", isLearner: false };
      lab.ports.raft.members.push(isReachable === undefined ? other : { ...other, isReachable });
      const answer = await update(NODE_ID, spec());
      expect(answer.status).toBe(status);
      if (status === 400) expect(answer.text).toContain("this would result in a loss of quorum");
    },
  );
});

describe("DELETE /nodes/{id}", () => {
  test("rejects a manager and a node that is up", async () => {
    const manager = await lab.call("DELETE", `/nodes/${NODE_ID}?force=1`);
    expect([manager.status, field(manager.body, "message")]).toEqual([
      400,
      `rpc error: code = FailedPrecondition desc = node ${NODE_ID} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal`,
    ]);
    const up = await lab.call("DELETE", "/nodes/beta");
    expect([up.status, field(up.body, "message")]).toEqual([
      400,
      `rpc error: code = FailedPrecondition desc = node ${WORKER_ID} is not down and can't be removed`,
    ]);
  });

  test("rejects a node with a service's volume while its state is unknown", async () => {
    const status = { state: "unknown" as const, message: "", addr: "" };
    for (const id of ["w71", "w72"]) lab.ports.put("node", makeNode(id, id, { status }));
    const users = [{ serviceName: "db", slot: 1 }];
    const meta = { version: 1, createdAtMs: 0, updatedAtMs: 0 };
    const copy = { nodeId: "w71", name: "data", hostname: "w71" };
    lab.ports.put("volume", { id: "w71.data", ...copy, users, ...meta });
    expect((await lab.call("DELETE", "/nodes/w71")).status).toBe(400);
    expect((await lab.call("DELETE", "/nodes/w72")).status).toBe(200);
    lab.ports.put("node", makeNode("w73", "w73", { status }));
    const id = await lab.createService({ Labels: { "shoal.stateful": "true" } });
    const service = lab.ports.rows.service(id) ?? expect.unreachable();
    lab.ports.put("task", makeTask(service, "db1", { nodeId: "w73" }));
    expect((await lab.call("DELETE", "/nodes/w73")).status).toBe(400);
  });

  test.each(["stops", "goes down"])(
    "waits for a database on shared storage, which %s",
    async (end) => {
      const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
      const Mounts = [{ Type: "volume", Source: "data", Target: "/var/lib/mysql", VolumeOptions }];
      const id = await lab.createService({
        TaskTemplate: { ContainerSpec: { Image: "mysql:9", Mounts } },
        Mode: { Replicated: { Replicas: 1 } },
      });
      const service = lab.ports.rows.service(id) ?? expect.unreachable();
      const task = makeTask(service, "db1", { nodeId: WORKER_ID });
      lab.ports.put("task", task);
      const removal = lab.call("DELETE", "/nodes/beta?force=1");
      await Promise.race([removal, Bun.sleep(500)]);
      expect(lab.ports.rows.node(WORKER_ID)?.spec.Availability).toBe("pause");
      expect(lab.ports.rows.task(task.id)?.desiredState).toBe("shutdown");
      if (end === "goes down") {
        const status = { state: "down" as const, message: "", addr: "" };
        lab.ports.put("node", makeNode(WORKER_ID, "beta", { status }));
        expect((await removal).text).toContain(
          "may still write to :/db there: power that host off",
        );
        expect((await lab.call("DELETE", "/nodes/beta?force=1")).status).toBe(200);
        return;
      }
      lab.ports.put("task", { ...task, status: { ...task.status, state: "shutdown" } });
      expect([(await removal).status, lab.ports.rows.node(WORKER_ID)]).toEqual([200, undefined]);
    },
  );

  test.each(["running", "shutdown"] as const)(
    "says once that a node without an engine has one (%s)",
    async (desiredState) => {
      const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
      const Mounts = [{ Type: "volume", Source: "data", Target: "/var/lib/mysql", VolumeOptions }];
      const id = await lab.createService({
        TaskTemplate: { ContainerSpec: { Image: "mysql:9", Mounts } },
        Mode: { Replicated: { Replicas: 1 } },
      });
      const service = lab.ports.rows.service(id) ?? expect.unreachable();
      lab.ports.put("task", makeTask(service, "db1", { nodeId: WORKER_ID, desiredState }));
      const engineOutage = { reason: "unresponsive", detail: "timeout" } as const;
      const description = { ...DESCRIPTION, Hostname: "beta", engineOutage };
      const status = { state: "unknown" as const, message: "", addr: "" };
      lab.ports.put("node", makeNode(WORKER_ID, "beta", { description, status }));
      expect((await lab.call("DELETE", "/nodes/beta?force=1")).text).toContain(
        "power that host off",
      );
      expect((await lab.call("DELETE", "/nodes/beta?force=1")).status).toBe(200);
    },
  );

  test("removes a node that is down, or any worker by force", async () => {
    expect((await lab.call("DELETE", "/nodes/beta?force=1")).status).toBe(200);
    expect(lab.ports.rows.node(WORKER_ID)).toBeUndefined();
    const status = { state: "down" as const, message: "", addr: "" };
    lab.ports.put("node", makeNode(MANAGER_ID, "gone", { status }));
    expect((await lab.call("DELETE", "/nodes/gone")).status).toBe(200);
  });
});
