/**
 * Calls the /shoal/v1 API in states that fill in every optional field, and records the fields of each successful
 * exchange. Data that the routes only pass through is written in the product's own types, so renaming one of those
 * fields forces a change here, which the recorded list then catches.
 */
import { expect } from "bun:test";
import { createApp } from "../../../agent/api/app.ts";
import type { HostUpgrade } from "../../../agent/node/upgrade/host-upgrade.ts";
import { ClusterError } from "../../../core/errors.ts";
import { type FakePorts, makeTask, NODE_ID, START_MS } from "../api/fake-ports.ts";
import { createLab, field, keyPaths, serviceSpec } from "../api/lab.ts";

/** The JSON paths seen so far, keyed by operation, such as `GET /shoal/v1/why/{ref}`. */
export type SeenFields = Map<string, { response: Set<string>; body: Set<string> }>;

type Call = (
  operation: string,
  request?: { params?: string[]; query?: string; body?: unknown; headers?: Record<string, string> },
) => Promise<unknown>;

const DIGEST = "a".repeat(64);
const TASK_ID = "failedtaskaaaaaaaaaaaaaaa";

export async function runScenario(): Promise<SeenFields> {
  const { ports, engine } = createLab();
  const seen: SeenFields = new Map();
  const activations: unknown[] = [];
  let app = createApp(ports, fakeUpgrade(activations));

  const call: Call = async (operation, { params = [], query = "", body, headers = {} } = {}) => {
    const [method = "", template = ""] = operation.split(" ");
    const values = [...params];
    const path = template.replaceAll(/\{\w+\}/g, () => values.shift() ?? "");
    const response = await app.request(`${path}?${query}`, {
      method,
      headers: { "content-type": "application/json", ...headers },
      ...(body === undefined ? {} : { body: JSON.stringify(body) }),
    });
    const text = await response.text();
    expect(response.ok, `${method} ${path}: ${text}`).toBe(true);
    const json: unknown = text === "" ? undefined : JSON.parse(text);
    const fields = seen.get(operation) ?? { response: new Set(), body: new Set() };
    seen.set(operation, fields);
    for (const key of keyPaths(json)) fields.response.add(key.replace(/^\./, ""));
    for (const key of keyPaths(body)) fields.body.add(key.replace(/^\./, ""));
    return json;
  };

  try {
    await callStacks(call);
    await callServices(call, ports);
    await callUsage(call, ports);
    await callEventLog(call, ports);
    await callNetwork(call, ports);
    await callUpgrade(call, activations);
    await callStatus(call, ports);
  } finally {
    await engine.stop();
  }

  // The error fields. A new app has not cached the version of the engine, which is now stopped.
  app = createApp(ports);
  ports.clusterStatus = () => Promise.reject(new ClusterError("unavailable", "no leader"));
  await call("GET /shoal/v1/status");
  ports.connections = () => Promise.reject(new ClusterError("unavailable", "no leader"));
  await call("GET /shoal/v1/net/use");

  ports.local = { state: "inactive", isManager: false, managers: [] };
  await call("POST /shoal/v1/restore");
  return seen;
}

async function callStacks(call: Call): Promise<void> {
  const params = ["shop"];
  const request = (image: string, Token = "") => ({
    Files: [
      {
        Name: "compose.yaml",
        Text: `services:\n  app:\n    image: ${image}\n    volumes: ["data:/data"]\nvolumes:\n  data:\n`,
      },
    ],
    Env: {},
    Contents: {},
    Prune: true,
    ResolveImage: "never",
    Token,
    RegistryAuth: {},
  });
  await call("PUT /shoal/v1/stacks/{name}", { params, body: request("app:1") });
  const plan = await call("POST /shoal/v1/stacks/{name}/plan", { params, body: request("app:2") });
  await call("PUT /shoal/v1/stacks/{name}", {
    params,
    body: request("app:2", field(plan, "Token")),
  });
  await call("POST /shoal/v1/stacks/{name}/rollback", { params, body: { RegistryAuth: {} } });
  await call("GET /shoal/v1/stacks");
  await call("GET /shoal/v1/stacks/{name}/revisions/{number}", { params: ["shop", "3"] });
}

async function callServices(call: Call, ports: FakePorts): Promise<void> {
  // A service in the middle of an update, with a failed, a starting and an unschedulable task.
  const app = ports.rows.serviceByName("shop_app") ?? expect.unreachable();
  const updateStatus = { state: "updating", startedAtMs: START_MS, message: "updating" } as const;
  ports.put("service", { ...app, updateStatus });
  const container = { id: "c0ffee", pid: 0, exitCode: 1 };
  const status = { atMs: START_MS, message: "message", container };
  const failed = { ...status, state: "failed", err: "exit 1" } as const;
  ports.put("task", makeTask(app, TASK_ID, { desiredState: "shutdown", status: failed }));
  ports.put("task", makeTask(app, "starting", { status: { ...status, state: "starting" } }));
  const { nodeId: _, ...unplaced } = makeTask(app, "pending", {
    slot: 2,
    spec: { ...app.spec.TaskTemplate, Placement: { Constraints: ["node.labels.gpu==true"] } },
    status: { ...status, state: "pending", err: "no suitable node" },
  });
  ports.put("task", unplaced);

  const body = serviceSpec({ Name: "db", Labels: { "shoal.stateful": "true" } });
  await call("POST /services/create", { body });
  await call("POST /shoal/v1/services/{id}/slots/{slot}", {
    params: ["db", "1"],
    body: { Node: NODE_ID, Force: true },
  });
  ports.put("task", makeTask(ports.rows.serviceByName("db") ?? expect.unreachable(), "db1"));

  await call("GET /shoal/v1/services/{id}/slots", { params: ["db"] });
  await call("GET /shoal/v1/why/{ref}", { params: ["shop_app"] });
  await call("GET /shoal/v1/stacks/{name}", { params: ["shop"] });
  await call("GET /shoal/v1/picture");
}

async function callUsage(call: Call, ports: FakePorts): Promise<void> {
  const sample = { cpus: 1, memoryBytes: 1, diskBytesPerS: 1, networkBytesPerS: 1 };
  ports.use = async () => [
    {
      nodeId: NODE_ID,
      problem: "problem",
      host: { ...sample, memoryLimitBytes: 1, space: { sizeBytes: 1, freeBytes: 1 } },
      tasks: [{ ...sample, memoryLimitBytes: 1, taskId: TASK_ID }],
      past: [{ ...sample, atMs: START_MS }],
    },
  ];
  await call("GET /shoal/v1/use");
  await call("GET /shoal/v1/nodes/{id}/use", { params: [NODE_ID] });
  await call("GET /shoal/v1/tasks/{id}/use", { params: [TASK_ID] });
}

async function callEventLog(call: Call, ports: FakePorts): Promise<void> {
  const { id } = ports.rows.serviceByName("shop_app") ?? expect.unreachable();
  ports.readEventLog = async () => [
    { atMs: START_MS - 1_000, type: "task", id, name: "shop_app.1", text: "failed: exit 1" },
    {
      atMs: START_MS + 1_000,
      type: "service",
      id,
      name: "shop_app",
      text: "updated",
      was: { image: "app:1" },
      is: { image: "app:2" },
      stack: "shop",
      by: "alice",
      counts: "key",
    },
  ];
  await call("GET /shoal/v1/journal");
  const time = new Date(START_MS).toISOString();
  await call("GET /shoal/v1/journal/at/{time}", { params: [time] });
}

async function callNetwork(call: Call, ports: FakePorts): Promise<void> {
  type Report = Awaited<ReturnType<FakePorts["netDoctor"]>>;
  const findings: Report["cluster"] = [
    { check: "tunnel", severity: "error", about: "h2", seen: "no reply", fix: "fix", count: 1 },
  ];
  ports.netDoctor = async () => ({
    scope: "node",
    note: "note",
    cluster: findings,
    nodes: [{ nodeId: NODE_ID, hostname: "alpha", findings }],
    checks: 1,
    warnings: 0,
    errors: 1,
  });
  await call("GET /shoal/v1/net/doctor");
  await call("GET /shoal/v1/net/use");
}

function fakeUpgrade(activations: unknown[]): HostUpgrade {
  return {
    report: async () => ({
      version: "1.0.0",
      commit: "commit",
      level: 1,
      sha256: DIGEST,
      architecture: "x64",
      received: 0,
      trial: { sha256: DIGEST, atMs: START_MS, failure: "failure" },
    }),
    putChunk: async () => 0,
    activate: async (request) => void activations.push(request),
    start: () => {},
  };
}

async function callUpgrade(call: Call, activations: unknown[]): Promise<void> {
  await call("GET /shoal/v1/program");
  await call("POST /shoal/v1/program/patches/{id}", { params: [DIGEST], query: "at=0" });
  const body = { id: DIGEST, sha256: DIGEST, base: DIGEST, level: 1 };
  await call("POST /shoal/v1/program/exchange", { body });
  // This route drops unknown fields instead of rejecting them.
  expect(activations).toEqual([body]);
}

async function callStatus(call: Call, ports: FakePorts): Promise<void> {
  const disk = { state: "ok", freeBytes: 1 } as const;
  ports.local = {
    ...ports.local,
    error: "error",
    leaderLostMs: 1,
    clockAheadMs: 1,
    disk,
    certificate: { notAfterMs: START_MS, failure: "failure", failureCount: 1 },
    apiCertificate: { notAfterMs: START_MS, path: "cert.pem" },
  };
  ports.raft.members = [
    { nodeId: NODE_ID, addr: "alpha:2377", isLearner: false, matchIndex: 1, isReachable: true },
  ];
  ports.managers = async () => [
    {
      nodeId: NODE_ID,
      problem: "problem",
      status: {
        version: "1.0.0",
        disk,
        certificateEndMs: START_MS,
        apiCertificateEndMs: START_MS,
        backedUpAtMs: START_MS,
        error: "error",
      },
    },
  ];
  const cluster = ports.rows.cluster() ?? expect.unreachable();
  ports.put("cluster", { ...cluster, dataKeys: { sealingId: "old", nextId: "new" } });
  await call("GET /shoal/v1/status");
  await call("GET /shoal/v1/managers");
  await call("GET /shoal/v1/vault");
  const caller = { name: "alice", access: "look", stacks: ["shop"] };
  const headers = { "shoal-caller": encodeURIComponent(JSON.stringify(caller)) };
  await call("GET /shoal/v1/access", { headers });
}
