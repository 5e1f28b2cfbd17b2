/** Serves the cluster API from in-memory objects on a socket, for the console tests. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { serveApp } from "../../../../agent/api/inner-server.ts";
import { encodeRecords, recordBytes } from "../../../../agent/features/monitoring/logs/record.ts";
import type { EventLogEntry } from "../../../../agent/features/monitoring/event-log/entry.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { TaskState } from "../../../../core/objects/task.ts";
import type { FakePorts } from "../../api/fake-ports.ts";
import { makeNode, makeTask, NODE_ID } from "../../api/fake-ports.ts";
import { type ApiLab, createLab } from "../../api/lab.ts";

export type FakeCluster = ApiLab & {
  socket: string;
  /** The log lines of every task. */
  log: string[];
  service(id: string): Service;
  addTask(serviceId: string, wish: TaskWish): void;
  stop(): Promise<void>;
};
export type TaskWish = {
  id: string;
  slot: number;
  node?: string;
  state?: TaskState;
  err?: string;
  agoMs?: number;
};

export function startFakeCluster(): FakeCluster {
  const lab = createLab();
  const dir = mkdtempSync(join(tmpdir(), "shoal-console-"));
  const socket = join(dir, "docker.sock");
  const server = serveApp(lab.app, socket);
  const log: string[] = ["a line"];
  lab.ports.logs.link = async () => fakeLink(log);
  const service = (id: string) => {
    const found = lab.ports.rows.service(id);
    if (!found) throw new Error(`There is no service ${id}`);
    return found;
  };
  return {
    ...lab,
    socket,
    log,
    service,
    addTask: (serviceId, wish) => {
      const { id, slot, node = NODE_ID, state = "running", err, agoMs = 60_000 } = wish;
      const isDead = state === "failed" || state === "rejected";
      const task = makeTask(service(serviceId), id, {
        slot,
        nodeId: node,
        desiredState: isDead ? "shutdown" : "running",
        status: {
          state,
          atMs: Date.now() - agoMs,
          message: state,
          ...(err === undefined ? {} : { err }),
          ...(state === "pending"
            ? {}
            : { container: { id: id.repeat(8), pid: 1, exitCode: isDead ? 1 : 0 } }),
        },
      });
      if (state === "pending") delete task.nodeId;
      lab.ports.put("task", task);
    },
    stop: async () => {
      await server.stop(true);
      await lab.engine.stop();
      rmSync(dir, { recursive: true, force: true });
    },
  };
}

function fakeLink(log: readonly string[]): Awaited<ReturnType<FakePorts["logs"]["link"]>> {
  return {
    close: () => undefined,
    open: (open, sink) => {
      const records = log.map((text, index) => ({
        stream: index % 4 === 3 ? 2 : 1,
        task: 0,
        payload: Buffer.from(
          `2026-12-23T12:00:${String(index % 60).padStart(2, "0")}.000000000Z ${open.details ? " " : ""}${text}\n`,
        ),
      }));
      const bytes = records.reduce((sum, record) => sum + recordBytes(record), 0);
      setTimeout(() => {
        sink.data(encodeRecords(records, bytes));
        sink.end({ taskCount: open.tasks.length });
      }, 0);
      return { more: () => undefined, grant: () => undefined, close: () => undefined };
    },
  };
}

/** Adds thirty hosts, one of them down, and services in every state. */
export async function fillCluster(cluster: FakeCluster): Promise<void> {
  const { ports } = cluster;
  for (let number = 2; number <= 30; number++) {
    const id = `node${number}`;
    const isDown = number === 7;
    ports.put(
      "node",
      makeNode(id, `edge-${number}`, {
        spec: {
          Labels: { site: number % 2 === 0 ? "north" : "south" },
          Role: number <= 3 ? "manager" : "worker",
          Availability: number === 9 ? "drain" : "active",
        },
        role: number <= 3 ? "manager" : "worker",
        status: {
          state: isDown ? "down" : "ready",
          message: isDown ? "heartbeat failure" : "",
          addr: `192.168.77.${9 + number}`,
        },
      }),
    );
  }
  ports.raft.members = [NODE_ID, "node2", "node3"].map((nodeId) => ({
    nodeId,
    addr: "192.168.77.10:2377",
    isLearner: false,
    isReachable: true,
  }));
  ports.readEventLog = async ({ sinceMs, untilMs }) => {
    const id = ports.rows.serviceByName("web")?.id ?? "";
    const atMs = Date.now() - 200_000;
    const node = { availability: "active", role: "worker" };
    const entries: EventLogEntry[] = [
      {
        atMs: atMs - 3_600_000,
        type: "network",
        id: "net1",
        name: "shop",
        text: "created",
      },
      {
        atMs,
        type: "service",
        id,
        name: "web",
        text: "Image nginx:1.26 → nginx:1.27, Env KEY set",
        was: { image: "nginx:1.26", replicas: "6" },
        is: { image: "nginx:1.27", replicas: "6" },
        by: "alice",
      },
      {
        atMs: atMs + 9_000,
        type: "node",
        id: "node7",
        name: "edge-7",
        text: "state ready → down",
        was: { ...node, state: "ready" },
        is: { ...node, state: "down" },
      },
      {
        atMs: atMs + 10_000,
        type: "task",
        id,
        name: "web",
        text: "2 tasks moved to edge-4, edge-5: edge-7 is down",
        counts: "web edge-7",
      },
      {
        atMs: atMs + 99_000,
        type: "task",
        id,
        name: "web.2",
        text: "failed: task: non-zero exit (1)",
      },
    ];
    return entries.filter((entry) => entry.atMs >= sinceMs && entry.atMs <= untilMs);
  };
  const create = (Name: string, Image: string, Replicas: number) =>
    cluster.createService({
      Name,
      container: { Image },
      Mode: { Replicated: { Replicas } },
      Labels: { "com.docker.stack.namespace": "shop" },
    });
  const web = await create("web", "nginx:1.27", 6);
  for (let slot = 1; slot <= 6; slot++) {
    cluster.addTask(web, { id: `webtask${slot}`, slot, node: `node${slot + 9}` });
  }
  const orders = await create("orders", "registry.example/shop/orders:4.2.0", 3);
  for (let slot = 1; slot <= 3; slot++) {
    for (let attempt = 1; attempt <= 2; attempt++) {
      const err = "task: non-zero exit (1)";
      const id = `orders${slot}x${attempt}`;
      cluster.addTask(orders, {
        id,
        slot,
        node: "node12",
        state: "failed",
        err,
        agoMs: attempt * 9_000,
      });
    }
  }
  const search = await create("search", "search:2", 4);
  cluster.addTask(search, { id: "search1", slot: 1, node: "node5" });
  for (let slot = 2; slot <= 4; slot++) {
    const err =
      "no suitable node (insufficient resources on 29 nodes; 1 node not available for new tasks)";
    cluster.addTask(search, { id: `search${slot}`, slot, state: "pending", err });
  }
}
