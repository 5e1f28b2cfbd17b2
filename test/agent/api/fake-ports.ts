/**
 * Test doubles: a manager without Raft that runs the real `apply` over maps, and an engine with a few fixed responses.
 */
import { mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { findForWorker, planAttachment } from "../../../core/allocator/attachments.ts";
import { publishedChanges } from "../../../core/leader/published-changes.ts";
import { openVault } from "../../../agent/platform/sealing/vault.ts";
import { createClusterEvents } from "../../../agent/manager/cluster-events.ts";
import { HEAD_BYTES_MAX } from "../../../net/http/framing.ts";
import {
  createHealthMonitor,
  type MonitorDeps,
  type HealthMonitor,
} from "../../../agent/features/monitoring/health/monitor.ts";
import { createSpecVersions } from "../../../agent/manager/spec-versions.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import type { Operation } from "../../../core/objects/operation.ts";
import { convertStack } from "../../../agent/specs/stacks/compose/inputs.ts";
import type { EventLogEntry } from "../../../agent/features/monitoring/event-log/entry.ts";
import { createResolvConfs } from "../../../agent/node/local/resolv-confs.ts";
import type {
  ApiDeps,
  InitRequest,
  JoinRequest,
  LocalNode,
} from "../../../agent/node/lifecycle/node-api.ts";
import { ClusterError, fromErrorBody } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import { type Cluster, defaultClusterSpec } from "../../../core/objects/cluster.ts";
import type { Certificate } from "../../../core/objects/certificate.ts";
import type { Network } from "../../../core/objects/network.ts";
import { KNOWN_KINDS, type NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { NodeUsage } from "../../../net/rpc/methods.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { apply } from "../../../core/store/apply.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows, type MemoryRows } from "../../../core/store/memory-rows.ts";
import { createReceiver } from "../../../agent/features/images/store/receive.ts";
import { createImageStore } from "../../../agent/features/images/store/store.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { parseForRelay } from "../../../agent/platform/host/exact-json.ts";

export const NODE_ID = "node1aaaaaaaaaaaaaaaaaaaa";
export const CLUSTER_ID = "cluster1aaaaaaaaaaaaaaaaa";
export const INGRESS_ID = "ingress1aaaaaaaaaaaaaaaaa";
export const NET1_ID = "net1aaaaaaaaaaaaaaaaaaaaa";
export const HOST_ID = "host1aaaaaaaaaaaaaaaaaaaa";
export const START_MS = Date.UTC(2026, 10, 22, 7, 12, 21, 960);

/** A self-signed certificate that belongs to no cluster. Only its format matters. */
export const CA_PEM = `-----BEGIN CERTIFICATE-----
MIIBazCCARCgAwIBAgIUH04kufibYY1IQKwGHBG81wWK7oYwCgYIKoZIzj0EAwIw
EzERMA8GA1UEAxMIc3dhcm0tY2EwHhcNMjYxMTIyMDcwNzAwWhcNNDYxMTE3MDcw
NzAwWjATMREwDwYDVQQDEwhzd2FybS1jYTBZMBMGByqGSM49AgEGCCqGSM49AwEH
A0IABEwjafjKgbtAPS20zKGrgLb9pZS19a2JOGH9ECYSMrtdqKSEYUjf5m7h+cz2
HUUF1MfHyagNLbL+SlZSxzrYB4mjQjBAMA4GA1UdDwEB/wQEAwIBBjAPBgNVHRMB
Af8EBTADAQH/MB0GA1UdDgQWBBTX4RGXTLQ3W9GJp6xjMjO/G/2qmDAKBggqhkjO
PQQDAgNJADBGAiEAoEwQ5oz0v8FcekoShP1HFG6xmonK33U9KtXGdUzm5hACIQC3
Wv3psU5wAtW4xvJYr9uxkjMLwszGUPQheT0fT9KAPA==
-----END CERTIFICATE-----
`;

export type FakePorts = ApiDeps & {
  rows: MemoryRows;
  local: LocalNode;
  raft: RaftStatus;
  proposed: StoreAction[][];
  /** The user who made each proposal. */
  proposers: (string | undefined)[];
  noted: EventLogEntry[];
  /** Each attachment's ID, and whether a container was created with it. */
  settled: [string, boolean][];
  calls: {
    init: InitRequest[];
    join: JoinRequest[];
    leave: { force: boolean }[];
    unlock: Uint8Array[];
    rotateDataKey: number;
    prove: { urls: string[]; rootPem: string }[];
  };
  /** If set, verifying an external CA fails with this reason. */
  externalCaFailure?: string;
  /** If set, every read and proposal fails with this error. */
  failure?: ClusterError;
  /** Applies a planner's actions at the given time, and returns the number of rejected actions. */
  applyEach(actions: StoreAction[], atMs: number): number;
  /** Stores an object unchanged at the next index. */
  put(table: "node", object: NodeObject): void;
  put(table: "network", object: Network): void;
  put(table: "service", object: Service): void;
  put(table: "task", object: Task): void;
  put(table: "volume", object: Volume): void;
  put(table: "operation", object: Operation): void;
  put(table: "certificate", object: Certificate): void;
  put(table: "cluster", object: Cluster): void;
};

export function createFakePorts(engineSocket: string): FakePorts {
  const rows = createMemoryRows();
  const random = seededRandom(7);
  const specVersions = createSpecVersions();
  const changeListeners = new Set<Parameters<ApiDeps["onChanges"]>[0]>();
  let monitor: HealthMonitor | undefined;
  let index = 10;
  let nowMs = START_MS;
  // The directory can be removed at once, because the tests use only the keys held in memory.
  const vaultDir = mkdtempSync(join(tmpdir(), "shoal-vault-"));
  const vault = openVault(vaultDir);
  vault.createKey(START_MS);
  rmSync(vaultDir, { recursive: true });
  const store = createImageStore({ dir: join(dirname(engineSocket), "images") });
  // The one store stands for the disks of all nodes.
  const receiver = createReceiver({ selfId: NODE_ID, store, holderOf: () => store });
  const ports: FakePorts = {
    vault,
    rows,
    engineSocket,
    version: "0.1.0-test",
    random,
    proposed: [],
    proposers: [],
    noted: [],
    settled: [],
    calls: { init: [], join: [], leave: [], unlock: [], prove: [], rotateDataKey: 0 },
    local: {
      state: "active",
      nodeId: NODE_ID,
      clusterId: CLUSTER_ID,
      nodeAddr: "192.168.77.10",
      isManager: true,
      managers: [{ nodeId: NODE_ID, addr: "192.168.77.10:2377" }],
    },
    raft: {
      term: 2,
      leaderId: NODE_ID,
      isLeader: true,
      commitIndex: 10,
      appliedIndex: 10,
      members: [{ nodeId: NODE_ID, addr: "192.168.77.10:2377", isLearner: false }],
    },
    localNode: () => ports.local,
    read: async (read) => {
      if (ports.failure) throw ports.failure;
      return read(rows);
    },
    attach: async (request) => {
      const planned = planAttachment(rows, { ...request, nodeId: NODE_ID }, random);
      const { network, object } = planned;
      if (planned.isNew) await ports.propose([{ type: "create", table: "attachment", object }]);
      if (planned.update) await ports.propose([planned.update]);
      const { gateway = "", spec } = network;
      const config = spec.ConfigFrom === undefined ? {} : { configFrom: spec.ConfigFrom };
      const { id, address, address6 } = object;
      const six = address6 === undefined ? {} : { address6 };
      return {
        id,
        networkName: spec.Name,
        networkId: network.id,
        address,
        ...six,
        gateway,
        ...config,
      };
    },
    findNetwork: async (ref) => findForWorker(rows, ref),
    keepsNetworkOf: async () => true,
    attached: (id, isMade) => void ports.settled.push([id, isMade]),
    refreshContainerDns: async () => undefined,
    resolvConfs: createResolvConfs(join(dirname(engineSocket), "resolv-conf")),
    propose: async (actions, by) => {
      if (ports.failure) throw ports.failure;
      ports.proposed.push(actions);
      ports.proposers.push(by);
      index += 1;
      nowMs += 1;
      const proposal = { id: newId(random), atMs: nowMs, mode: "all" as const, actions };
      rows.setIndex(index);
      const { outcome, changes } = apply(rows, proposal, index);
      specVersions.take(changes);
      const published = publishedChanges(changes);
      for (const listener of changeListeners) listener(published.changes, published.tasks);
      if (outcome.type === "refused") {
        throw fromErrorBody({ code: outcome.code, message: outcome.message });
      }
      return { index };
    },
    applyEach: (actions, atMs) => {
      index += 1;
      nowMs = atMs;
      rows.setIndex(index);
      const { outcome } = apply(rows, { id: newId(random), atMs, mode: "each", actions }, index);
      return outcome.type === "applied" ? outcome.droppedCount : actions.length;
    },
    clusterStatus: async () => ports.raft,
    health: async () => {
      if (!ports.local.isManager) await ports.read((view) => view.index);
      monitor ??= createHealthMonitor(monitorPorts(ports));
      return monitor;
    },
    managers: async () =>
      ports.raft.members.map(({ nodeId }, place) =>
        place === 2
          ? { nodeId, problem: "it runs an older shoal version that does not report its status" }
          : {
              nodeId,
              status: {
                version: "0.2.0",
                disk:
                  place === 1 ? { state: "low", freeBytes: 5e7 } : { state: "ok", freeBytes: 4e10 },
                certificateEndMs: Date.now() + 86_400_000 * 60,
              },
            },
      ),
    writeEventLog: (entry) => void ports.noted.push(entry),
    eventLogCursor: () => undefined,
    readEventLog: async () => [],
    onChanges: (handler) => {
      changeListeners.add(handler);
      return () => void changeListeners.delete(handler);
    },
    declaredVolumes: async () => [],
    hostPorts: async () => [],
    images: async () => ({
      push: receiver,
      upload: store.upload,
      load: () => Promise.reject(new Error("this fake has no engine")),
    }),
    openLine: async () => {
      throw new ClusterError("unavailable", "it is not connected to the managers");
    },
    init: async (request) => {
      ports.calls.init.push(request);
      return NODE_ID;
    },
    join: async (request) => {
      ports.calls.join.push(request);
    },
    leave: async (options) => {
      ports.calls.leave.push(options);
    },
    unlock: async (unlockKey) => {
      ports.calls.unlock.push(unlockKey);
    },
    readCompose: async (input) => convertStack(input),
    metrics: () => Promise.resolve("shoal_session_open 1\n"),
    reportBug: () => {},
    rotateDataKey: async () => {
      ports.calls.rotateDataKey++;
    },
    proveExternalCa: async (urls, rootPem) => {
      ports.calls.prove.push({ urls: [...urls], rootPem });
      const why = ports.externalCaFailure;
      if (why !== undefined) throw new ClusterError("unavailable", why);
    },
    netDoctor: async ({ node }) => ({
      scope: node === undefined ? "cluster" : "node",
      cluster: [],
      nodes: [{ nodeId: NODE_ID, hostname: node ?? "alpha", findings: [] }],
      checks: 0,
      warnings: 0,
      errors: 0,
    }),
    isRefused: async () => false,
    callLeader: async (method) => {
      throw new ClusterError("not-implemented", `The fake leader does not serve "${method}"`);
    },
    connections: async () => [
      {
        nodeId: "node2",
        ports: [
          { port: 8080, protocol: "tcp", taskId: "webtask1", count: 12 },
          { port: 8080, protocol: "tcp", taskId: "webtask2", count: 9 },
        ],
      },
      { nodeId: "node3", ports: [{ port: 8080, protocol: "tcp", taskId: "webtask1", count: 3 }] },
      { nodeId: "node7", ports: [], problem: "it has no session with the leader" },
    ],
    use: async ({ nodeId, past }) => {
      const all: NodeUsage[] = [
        {
          nodeId: "node2",
          host: { cpus: 1.5, memoryBytes: 2e9, memoryLimitBytes: 8e9 },
          tasks: [{ taskId: "webtask1", cpus: 0.25, memoryBytes: 1e8 }],
        },
        { nodeId: "node7", tasks: [], problem: "its shoal is older" },
      ];
      return all
        .filter((node) => nodeId === undefined || node.nodeId === nodeId)
        .map((node) =>
          past === undefined || node.problem !== undefined
            ? node
            : { ...node, past: [{ atMs: 1_000, cpus: 0.5, memoryBytes: 1e8 }] },
        );
    },
    backup: async () => new TextEncoder().encode("a backup"),
    restore: async () => ({
      nodeId: NODE_ID,
      clusterId: CLUSTER_ID,
      services: 0,
      workers: 0,
      formerManagers: 1,
    }),
    logs: {
      link: async () => {
        throw new ClusterError("unavailable", "There is no leader at the moment");
      },
      readLocal: (read) => read(rows),
      onTasksChanged: () => () => undefined,
    },
    clusterEvents: createClusterEvents(() => nowMs),
    specVersions,
    nowMs: () => nowMs,
    put: (
      table:
        | "node"
        | "network"
        | "service"
        | "task"
        | "volume"
        | "operation"
        | "certificate"
        | "cluster",
      object: Row,
    ) => {
      index += 1;
      rows.put(table, { ...object, version: index });
      if (table === "node") specVersions.seed(rows);
      rows.setIndex(index);
      for (const listener of changeListeners) listener();
    },
  };
  seed(ports);
  specVersions.seed(rows);
  return ports;
}

type Row = Certificate | NodeObject | Network | Service | Task | Cluster | Volume | Operation;

const META = { version: 1, createdAtMs: START_MS, updatedAtMs: START_MS };

export function makeNode(id: string, hostname: string, set: Partial<NodeObject> = {}): NodeObject {
  const index = Number(/\d+/.exec(id)?.[0] ?? 1);
  return {
    ...META,
    id,
    spec: { Labels: {}, Role: "worker", Availability: "active" },
    description: {
      Hostname: hostname,
      Platform: { Architecture: "x86_64", OS: "linux" },
      Resources: { NanoCPUs: 2_000_000_000, MemoryBytes: 4_000_000_000 },
      Engine: { EngineVersion: "20.10.24", Plugins: [{ Type: "Network", Name: "bridge" }] },
      TLSInfo: { TrustRoot: CA_PEM, CertIssuerSubject: "", CertIssuerPublicKey: "" },
      knows: [...KNOWN_KINDS],
    },
    status: { state: "ready", message: "", addr: `192.168.77.${9 + index}` },
    role: "worker",
    index,
    meshAddress: `10.255.0.${index}`,
    dataPathAddr: `192.168.77.${9 + index}`,
    level: OWN_LEVEL,
    ...set,
  };
}

export function makeTask(service: Service, id: string, set: Partial<Task> = {}): Task {
  return {
    ...META,
    id,
    serviceId: service.id,
    serviceName: service.spec.Name,
    serviceLabels: service.spec.Labels ?? {},
    slot: 1,
    nodeId: NODE_ID,
    spec: service.spec.TaskTemplate,
    specVersion: service.specVersion,
    desiredState: "running",
    status: {
      state: "running",
      atMs: START_MS,
      message: "started",
      container: { id: "c0ffee", pid: 42, exitCode: 0 },
    },
    ...set,
  };
}

function makeNetwork(id: string, name: string, set: Partial<Network>, ingress = false): Network {
  const { subnet, gateway } = set;
  return {
    ...META,
    id,
    spec: {
      Name: name,
      Labels: {},
      Driver: set.predefined ? name : "overlay",
      Options: {},
      Internal: false,
      Attachable: !ingress && !set.predefined,
      Ingress: ingress,
      EnableIPv6: false,
      IPAM: {
        Driver: "default",
        Config: subnet && gateway ? [{ Subnet: subnet, Gateway: gateway }] : [],
      },
    },
    ...set,
  };
}

/** Returns a macvlan network that each node creates from its local config-only network `cfg`. */
export function makeLocalNetwork(id: string, name: string): Network {
  const network = makeNetwork(id, name, {});
  return { ...network, spec: { ...network.spec, Driver: "macvlan", ConfigFrom: "cfg" } };
}

function seed(ports: FakePorts): void {
  ports.put("cluster", {
    ...META,
    id: CLUSTER_ID,
    spec: defaultClusterSpec(),
    rootCa: { certificatePem: CA_PEM, keyPem: "the CA's key" },
    joinTokens: { worker: "SWMTKN-1-digest-worker", manager: "SWMTKN-1-digest-manager" },
    addressPools: ["10.0.0.0/8"],
    subnetSize: 24,
    meshPool: "10.255.0.0/16",
    dataPathPort: 4789,
    level: OWN_LEVEL,
  });
  ports.put(
    "node",
    makeNode(NODE_ID, "alpha", {
      spec: { Labels: { a: "b" }, Role: "manager", Availability: "active" },
      role: "manager",
      managerAddr: "192.168.77.10:2377",
    }),
  );
  ports.put(
    "network",
    makeNetwork(
      INGRESS_ID,
      "ingress",
      { subnet: "10.0.0.0/24", gateway: "10.0.0.1", vni: 4096 },
      true,
    ),
  );
  ports.put(
    "network",
    makeNetwork(NET1_ID, "net1", { subnet: "10.0.1.0/24", gateway: "10.0.1.1", vni: 4097 }),
  );
  ports.put("network", makeNetwork(HOST_ID, "host", { predefined: true }));
}

export type FakeEngine = {
  socketPath: string;
  /** The requests received, in order, such as `GET /networks/x`. */
  requests: string[];
  /** The engine's newest API version. */
  apiVersion: string;
  version: string;
  networks: Record<string, unknown>[];
  /** Answers a request instead of the engine, unless it returns undefined. */
  intercept?: (path: string, request: Request) => Promise<Response | undefined>;
  stop(): Promise<void>;
};

export const BRIDGE = {
  Name: "bridge",
  Id: "b".repeat(64),
  Scope: "local",
  Driver: "bridge",
  Created: "",
  Labels: {},
  Containers: {},
};

/** Starts a fake Docker Engine on its own Unix socket. */
export function startFakeEngine(): FakeEngine {
  const dir = mkdtempSync(join(tmpdir(), "shoal-engine-"));
  const socketPath = join(dir, "engine.sock");
  const engine: FakeEngine = {
    socketPath,
    requests: [],
    apiVersion: "1.41",
    version: "20.10.24",
    networks: [BRIDGE],
    stop: async () => {
      await server.stop(true);
      rmSync(dir, { recursive: true, force: true });
    },
  };
  const answer = (body: unknown, status = 200) =>
    Response.json(body, { status, headers: { "content-type": "application/json" } });
  // Accept headers as large as dockerd does.
  Object.assign(http, { maxHeaderSize: HEAD_BYTES_MAX });
  const server = Bun.serve({
    unix: socketPath,
    fetch: async (request) => {
      const url = new URL(request.url);
      engine.requests.push(`${request.method} ${url.pathname}${url.search}`);
      const intercepted = await engine.intercept?.(url.pathname, request);
      if (intercepted) return intercepted;
      const [, root, ref] = url.pathname.replace(/^\/v[\d.]+/, "").split("/");
      if (root === "_ping") {
        return new Response("OK", {
          headers: { "builder-version": "1", "api-version": engine.apiVersion },
        });
      }
      if (root === "version") {
        return answer({
          Version: engine.version,
          ApiVersion: engine.apiVersion,
          MinAPIVersion: "1.12",
          Os: "linux",
          Arch: "amd64",
          Components: [{ Name: "Engine", Version: engine.version, Details: {} }],
        });
      }
      if (root === "info") {
        const Plugins = { Network: ["bridge", "macvlan", "vendor/net:latest"] };
        return answer({ ID: "X", Name: "alpha", Swarm: { LocalNodeState: "inactive" }, Plugins });
      }
      // Echo the request body, so that tests can check it.
      if (root === "containers" && ref === "create")
        return answer({ Id: "new", got: parseForRelay(await request.text()) }, 201);
      if (root === "containers") return answer({ Name: `/${ref}` });
      if (url.pathname.endsWith("/connect")) return answer({ got: await request.json() });
      if (root !== "networks") return answer({ message: "page not found" }, 404);
      if (ref === undefined) return answer(engine.networks);
      if (ref === "prune") return answer({ NetworksDeleted: null });
      if (ref === "create") {
        const got = (await request.json()) as { Name?: string };
        const isTaken = engine.networks.some((one) => one["Name"] === got.Name);
        if (isTaken)
          return answer({ message: `network with name ${got.Name} already exists` }, 409);
        return answer({ Id: "new", Warning: "", got }, 201);
      }
      const found = engine.networks.find((one) => one["Id"] === ref || one["Name"] === ref);
      if (!found) return answer({ message: `network ${ref} not found` }, 404);
      if (request.method !== "DELETE") return answer(found);
      engine.networks.splice(engine.networks.indexOf(found), 1);
      return new Response(null, { status: 204 });
    },
  });
  return engine;
}

/** Returns the error that a worker reports for manager-only requests. */
export function notManager(): ClusterError {
  return new ClusterError(
    "unavailable",
    "This node is not a swarm manager. Worker nodes can't be used.",
  );
}

/** Follows later changes of `ports`, which tests make to replace single functions. */
export const monitorPorts = (ports: FakePorts): MonitorDeps =>
  Object.assign(Object.create(ports) as FakePorts, {
    standbys: async () => (await ports.callLeader("standbys", {})).standbys,
    pools: async () => (await ports.callLeader("pools", {})).nodes,
  });
