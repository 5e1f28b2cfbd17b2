/**
 * Which published ports have open connections now: on the node that each came to, and the task that answers it. Counted
 * in the kernel's table of connections while somebody asks, and not otherwise.
 */
import { z } from "zod";
import { type Flow, kernelFlows } from "../../net/mesh/flows.ts";
import { addressDigits } from "../../net/mesh/plan/family.ts";
import { PROTOCOL_NUMBERS } from "../../net/mesh/plan/names.ts";
import type { NodeConnections, PortConnections } from "../../net/rpc/methods.ts";
import type { MeshTable } from "../../net/endpoints/table.ts";
import { askNodes, type AskNodesPorts } from "../manager/ask-nodes.ts";

/** How many lines a node gives: those with the most connections. */
const LINES_MAX = 1_000;
const NODE_TIMEOUT_MS = 4_000;
/** How long the leader's answer may take. */
export const CONNECTIONS_TIMEOUT_MS = 6_000;

/** Counts on this node, once at a time: who asks meanwhile gets the same. It fails when the kernel does not tell. */
export function createConnectionCount(
  loadTable: () => Promise<MeshTable>,
): () => Promise<PortConnections[]> {
  let running: Promise<PortConnections[]> | undefined;
  return () => {
    running ??= loadTable()
      .then(countConnections)
      .finally(() => {
        running = undefined;
      });
    return running;
  };
}

/** @throws {ClusterError} unavailable */
async function countConnections(table: MeshTable): Promise<PortConnections[]> {
  const addresses = new Set(
    [...table.endpoints.values()].flatMap((endpoint) => endpoint.addresses.flatMap(bothOf)),
  );
  const flows = kernelFlows();
  try {
    return connectionsOf(table, await flows.find(addresses));
  } finally {
    await flows.close();
  }
}

/** Pure. What was asked at a service's own address came from within the cluster, and is no published port's. */
export function connectionsOf(
  table: Pick<MeshTable, "services" | "endpoints">,
  flows: readonly Pick<
    Flow,
    "family" | "replySource" | "asked" | "askedPort" | "protocol" | "isTranslated" | "isOver"
  >[],
): PortConnections[] {
  const services = new Map([...table.services.values()].map((one) => [one.serviceId, one]));
  const digits = (address: string) =>
    addressDigits(address.includes(":") ? "ipv6" : "ipv4", address);
  const virtual = new Set(
    [...services.values()].flatMap((one) => one.virtualIps.flatMap(bothOf)).map(digits),
  );
  const taskOf = new Map(
    [...table.endpoints.values()].flatMap((endpoint) =>
      endpoint.addresses.flatMap(bothOf).map((address) => [digits(address), endpoint] as const),
    ),
  );
  const counts = new Map<string, PortConnections>();
  for (const flow of flows) {
    if (flow.isOver || !flow.isTranslated || virtual.has(flow.asked)) continue;
    const endpoint = taskOf.get(flow.replySource);
    const service = endpoint && services.get(endpoint.serviceId);
    const port = service?.ports.find(
      ({ protocol, publishedPort }) =>
        publishedPort === flow.askedPort && PROTOCOL_NUMBERS[protocol] === flow.protocol,
    );
    if (!endpoint || !port) continue;
    const { publishedPort, protocol } = port;
    const key = `${publishedPort}/${protocol} ${endpoint.taskId}`;
    const known = counts.get(key);
    if (known) known.count += 1;
    else counts.set(key, { port: publishedPort, protocol, taskId: endpoint.taskId, count: 1 });
  }
  return [...counts.values()].toSorted((one, other) => other.count - one.count).slice(0, LINES_MAX);
}

function bothOf({ address, address6 }: { address: string; address6?: string }): string[] {
  return address6 === undefined ? [address] : [address, address6];
}

const answerSchema = z
  .array(
    z.object({
      port: z.number().int().min(0).max(65_535),
      protocol: z.enum(["tcp", "udp", "sctp"]),
      taskId: z.string().max(64),
      count: z.number().int().nonnegative(),
    } satisfies Record<keyof PortConnections, z.ZodType>),
  )
  .max(LINES_MAX);

/** On the leader: of every node, or why it does not say. */
export async function askAllConnections({
  own,
  ...ports
}: AskNodesPorts & { own(): Promise<PortConnections[]> }): Promise<NodeConnections[]> {
  const answers = await askNodes(ports, {
    own,
    ask: async (session) => {
      const answer = await session.request("net-count", {}, { timeoutMs: NODE_TIMEOUT_MS });
      return answerSchema.parse(answer.ports);
    },
  });
  return answers.map((one) =>
    "answer" in one
      ? { nodeId: one.nodeId, ports: one.answer }
      : { nodeId: one.nodeId, ports: [], problem: one.problem },
  );
}
