/**
 * The DNS thread: answers names while the mesh plans, waits for the kernel, or hangs.
 *
 * It begins with the table on disk, before any other part of the agent runs, and is told what
 * changes by the mesh (`link.ts`). Between two pieces of a change it looks for questions.
 */
import { networkInterfaces } from "node:os";
import type { MessagePort } from "node:worker_threads";
import { assert, unreachable } from "../../core/assert.ts";
import { serveWorker } from "../../core/threads/worker-server.ts";
import { DNS_SERVER_PORT } from "../mesh/plan/names.ts";
import { loadTable, type MeshTable } from "../endpoints/table.ts";
import { changeNames, createNameTable, type NameChange } from "../endpoints/name-table.ts";
import { nameItems } from "../endpoints/name-change.ts";
import type { FindNamespace } from "./container-resolver.ts";
import { openPlainContainers, type PlainContainers } from "./plain-containers.ts";
import { preferThisThread } from "./priority.ts";
import type { DnsAnswer, DnsInput, DnsLinkInput, DnsLinkOutput } from "./protocol.ts";
import { startDnsServer } from "./server.ts";

/** How long changes are taken in before questions are looked for again. */
const TURN_MS = 1;
/** This thread goes first: an answer takes microseconds, and a busy machine's turn comes after tens of milliseconds. */
const NICE = -15;

/** Serves the thread it is called in; call it once, from the worker's entry file. */
export function startDnsWorker(findNamespace: FindNamespace): void {
  preferThisThread(NICE);
  const names = createNameTable();
  let server: ReturnType<typeof startDnsServer> | undefined;
  let containers: PlainContainers | undefined;
  let link: MessagePort | undefined;

  // --- changes, in order, a little at a time
  const waiting: DnsLinkInput[] = [];
  let isTurnDue = false;
  const soon = () => {
    if (isTurnDue || !server) return;
    isTurnDue = true;
    setImmediate(takeTurn);
  };
  const takeTurn = () => {
    isTurnDue = false;
    const endMs = performance.now() + TURN_MS;
    let taken = 0;
    while (taken < waiting.length && performance.now() < endMs) {
      const message = waiting[taken];
      taken += 1;
      if (message) take(message);
    }
    waiting.splice(0, taken);
    if (waiting.length > 0) soon();
  };
  const take = (message: DnsLinkInput) => {
    switch (message.type) {
      case "names":
        // Made by link.ts.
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

  const init = async (dir: string, port: number): Promise<DnsAnswer> => {
    const table = await loadTable(dir);
    changeNames(names, { put: nameItems(table), removed: [] });
    containers = openPlainContainers(dir);
    server = startDnsServer({ port, names, containers, findNamespace });
    server.setAddresses(gatewaysHere(table));
    if (waiting.length > 0) soon();
    return { type: "ready", nameCount: names.services.size + names.endpoints.size };
  };

  const worker = serveWorker<DnsInput, DnsAnswer, never>((input, port) => {
    switch (input.type) {
      case "init":
        return init(input.dir, input.port ?? DNS_SERVER_PORT);
      case "link":
        link = port;
        port?.on("message", (message: DnsLinkInput) => {
          waiting.push(message);
          soon();
        });
        return { type: "done" };
      case "containers": {
        assert(containers !== undefined, "containers are sent after init is answered");
        return { type: "containers-set", problems: containers.set(input.config) };
      }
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
        // After this answer has been written.
        setImmediate(() => worker.exit());
        return { type: "done" };
      default:
        return unreachable(input);
    }
  });
}

/** Gateways whose bridges stand since the run before this one; the mesh says later what else is here. */
function gatewaysHere(table: MeshTable): string[] {
  const here = new Set(
    Object.values(networkInterfaces()).flatMap((device) => device?.map((one) => one.address) ?? []),
  );
  return [...table.networks.values()].flatMap(({ gateway }) =>
    gateway !== undefined && here.has(gateway) ? [gateway] : [],
  );
}
