/** The cluster of the console benchmark: the real API over 1,000 nodes and 10,000 tasks that keep changing. */
import { dirname, join } from "node:path";
import type { StoreAction } from "../../core/store/action.ts";
import { bodiesOf, encodeSnapshot } from "../../core/store/sqlite-snapshot.ts";
import { openStateReader, openStateStore } from "../../core/store/sqlite-store.ts";
import { makeNode } from "../../test/agent/api/fake-ports.ts";
import type { FakeCluster } from "../../test/agent/client/console/fake-cluster.ts";

const NODES = 1_000;
const SERVICES = 200;
const SERVICES_PER_STACK = 10;
const TASKS_EACH = 50;
const CHANGES_A_SECOND = 200;
const TURN_MS = 200;
/** One change in this many replaces its task, which reveals anything that is kept for each task ID. */
const REPLACE_EVERY = 9;

/** Task IDs and container IDs have their real lengths, because these dominate the size of the overview. */
const taskId = (number: number) => `task${number}x`.padEnd(25, "0");

export async function fillLargeCluster(cluster: FakeCluster): Promise<string[]> {
  const { ports } = cluster;
  ports.use = async () =>
    ports.rows.nodes().map((node, index) => ({
      nodeId: node.id,
      host: {
        cpus: (index % 20) / 10,
        memoryBytes: (index % 30) * 1e8,
        memoryLimitBytes: 4e9,
        space: { sizeBytes: 1e11, freeBytes: 5e10 },
      },
      tasks: ports.rows
        .tasksByNode(node.id)
        .map(({ id }) => ({ taskId: id, cpus: 0.01, memoryBytes: 1e7 })),
    }));
  const nodeId = (index: number) => `node${index}x`.padEnd(25, "0");
  for (let index = 2; index <= NODES; index++) {
    ports.put("node", makeNode(nodeId(index), `edge-${index}`, { index }));
  }
  const taskIds: string[] = [];
  for (let number = 0; number < SERVICES; number++) {
    const service = await cluster.createService({
      Name: `service-${number}`,
      Mode: { Replicated: { Replicas: TASKS_EACH } },
      Labels: { "com.docker.stack.namespace": `stack-${Math.floor(number / SERVICES_PER_STACK)}` },
    });
    for (let slot = 1; slot <= TASKS_EACH; slot++) {
      const id = taskId(taskIds.length);
      cluster.addTask(service, { id, slot, node: nodeId((taskIds.length % (NODES - 1)) + 2) });
      const task = ports.rows.task(id);
      if (task?.status.container) {
        const container = { ...task.status.container, id: id.padEnd(64, "c") };
        ports.put("task", { ...task, status: { ...task.status, container } });
      }
      taskIds.push(id);
    }
  }
  return taskIds;
}

/** Makes the API read a state.db, as a manager with an empty cache does. Returns a function that undoes this. */
export function readFromDisk({ ports, socket }: FakeCluster): () => void {
  const path = join(dirname(socket), "state.db");
  const { index } = ports.rows;
  const store = openStateStore(path);
  store.restore(encodeSnapshot(index, bodiesOf(ports.rows)), { index, term: 1 });
  store.close();
  const reader = openStateReader(path);
  const { read } = ports;
  ports.read = async (use) => reader.read(use);
  return () => {
    ports.read = read;
    reader.close();
  };
}

/** Changes the tasks in turn until the returned function is called. */
export function startChanges({ ports }: FakeCluster, taskIds: string[]): () => void {
  let changes = 0;
  const nextChange = (): StoreAction[] => {
    const number = changes++;
    // Consecutive changes affect different services.
    const place = (number * (TASKS_EACH + 1)) % taskIds.length;
    const task = ports.rows.task(taskIds[place] ?? "");
    if (!task) throw new Error(`Task ${taskIds[place]} is missing`);
    const status = { ...task.status, atMs: Date.now(), message: `${number}` };
    if (number % REPLACE_EVERY > 0)
      return [{ type: "update", table: "task", id: task.id, set: { status } }];
    const id = taskId(taskIds.length + number);
    taskIds[place] = id;
    return [
      { type: "remove", table: "task", id: task.id },
      { type: "create", table: "task", object: { ...task, id, status } },
    ];
  };
  const timer = setInterval(() => {
    const length = (CHANGES_A_SECOND * TURN_MS) / 1_000;
    void ports.propose(Array.from({ length }, nextChange).flat());
    ports.proposed.length = 0;
  }, TURN_MS);
  return () => clearInterval(timer);
}
