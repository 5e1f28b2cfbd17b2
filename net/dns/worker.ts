/**
 * The DNS thread. It is separate so that queries are answered even while the overlay networking (mesh) thread is busy
 * or hung.
 *
 * It starts before any other part of the agent, with the service and task addresses that were saved on disk. It then
 * receives changes from the mesh thread (`link.ts`), and handles queries between batches of changes.
 */
import { networkInterfaces } from "node:os";
import type { MessagePort } from "node:worker_threads";
import { assert, unreachable } from "../../core/assert.ts";
import { serveWorker } from "../../core/threads/worker-server.ts";
import { DNS_SERVER_PORT } from "../mesh/plan/names.ts";
import { loadTable, type MeshTable } from "../endpoints/table.ts";
import { changeNames, createNameTable } from "../endpoints/name-table.ts";
import { type NameChange, nameItems } from "../endpoints/name-change.ts";
import type { FindNamespace } from "./container-resolver.ts";
import type { FindTasks } from "./name-cache.ts";
import { openStandaloneContainers, type StandaloneContainers } from "./plain-containers.ts";
import { setThreadNice } from "./priority.ts";
import type { DnsAnswer, DnsInput, DnsLinkInput, DnsLinkOutput, DnsOutput } from "./protocol.ts";
import { startDnsServer } from "./server.ts";
import type { FoundTask } from "./unnamed.ts";

/** The longest time spent applying changes before yielding to queries. */
const TIME_SLICE_MS = 1;
/**
 * The DNS thread's nice value. It needs a high priority because a query takes microseconds, but waiting for a CPU on a
 * busy host takes tens of milliseconds.
 */
const NICE = -15;

/** Runs the DNS worker in the current thread. Call once, from the worker's entry file. */
export function startDnsWorker(findNamespace: FindNamespace): void {
  setThreadNice(NICE);
  const names = createNameTable();
  let server: ReturnType<typeof startDnsServer> | undefined;
  let containers: StandaloneContainers | undefined;
  let link: MessagePort | undefined;

  // The messages from the overlay networking thread that have not been applied yet. They are applied in short time
  // slices, so that queries are not delayed.
  const queue: DnsLinkInput[] = [];
  let isScheduled = false;
  const scheduleSlice = () => {
    if (isScheduled || !server) return;
    isScheduled = true;
    setImmediate(runSlice);
  };
  const runSlice = () => {
    isScheduled = false;
    const endMs = performance.now() + TIME_SLICE_MS;
    let count = 0;
    while (count < queue.length && performance.now() < endMs) {
      const message = queue[count];
      count += 1;
      if (message) applyMessage(message);
    }
    queue.splice(0, count);
    if (queue.length > 0) scheduleSlice();
  };
  const applyMessage = (message: DnsLinkInput) => {
    switch (message.type) {
      case "names":
        // The cast is safe because link.ts serialized a `NameChange` into this text.
        changeNames(names, JSON.parse(message.text) as NameChange);
        return;
      case "listen":
        server?.setAddresses(message.addresses);
        return;
      case "sync": {
        const output: DnsLinkOutput = { type: "synced", id: message.id };
        link?.postMessage(output);
        return;
      }
      default:
        unreachable(message);
    }
  };

  const lookups = new Map<number, (tasks: FoundTask[] | undefined) => void>();
  let lastLookupId = 0;
  const findTasks: FindTasks = async (query) => {
    // The main thread does not listen for requests while the agent is still starting.
    if (!link) return undefined;
    lastLookupId += 1;
    const id = lastLookupId;
    worker.notify({ type: "find-tasks", id, query });
    return new Promise((resolve) => lookups.set(id, resolve));
  };

  const init = async (dir: string, port: number): Promise<DnsAnswer> => {
    const table = await loadTable(dir);
    changeNames(names, { put: nameItems(table), removed: [] });
    containers = openStandaloneContainers(dir);
    server = startDnsServer({ port, names, containers, findNamespace, findTasks });
    server.setAddresses(localGateways(table));
    if (queue.length > 0) scheduleSlice();
    return { type: "ready", nameCount: names.services.size + names.endpoints.size };
  };

  const worker = serveWorker<DnsInput, DnsAnswer, DnsOutput>((input, port) => {
    switch (input.type) {
      case "init":
        return init(input.dir, input.port ?? DNS_SERVER_PORT);
      case "link":
        link = port;
        port?.on("message", (message: DnsLinkInput) => {
          queue.push(message);
          scheduleSlice();
        });
        return { type: "done" };
      case "containers": {
        assert(
          containers !== undefined,
          "The DNS worker must be initialized before it receives containers",
        );
        return { type: "containers-set", problems: containers.set(input.config) };
      }
      case "tasks-found":
        lookups.get(input.id)?.(input.tasks);
        lookups.delete(input.id);
        return undefined;
      case "status":
        return {
          type: "status",
          counts: server?.counts() ?? { asked: 0, forwarded: 0, malformed: 0, failed: 0 },
          bound: server?.bound() ?? [],
        };
      case "stop":
        server?.stop();
        containers?.stop();
        link?.close();
        // Exit after the reply has been sent.
        setImmediate(() => worker.exit());
        return { type: "done" };
      default:
        return unreachable(input);
    }
  });
}

/**
 * Returns the overlay gateway addresses that already exist on this host's interfaces, so that the server can listen on
 * them right after a restart. The overlay networking thread sends the complete list later.
 */
function localGateways(table: MeshTable): string[] {
  const localAddresses = new Set(
    Object.values(networkInterfaces()).flatMap(
      (device) => device?.map((info) => info.address) ?? [],
    ),
  );
  return [...table.networks.values()].flatMap(({ gateway }) =>
    gateway !== undefined && localAddresses.has(gateway) ? [gateway] : [],
  );
}
