/** On the leader: what every node, or one of them, says that is used there. Nobody asks unless somebody looks. */
import { z } from "zod";
import type { NodeId } from "../../core/ids.ts";
import type { NodeUse, TaskUse, Use, UseHere, UsePoint } from "../../net/rpc/methods.ts";
import { POINTS_MAX } from "./history.ts";
import { askNodes, type AskNodesPorts } from "../manager/ask-nodes.ts";

const NODE_TIMEOUT_MS = 4_000;
/** How long what all nodes have said is good for others who ask. */
const GOOD_MS = 2_000;
const TASKS_MAX = 10_000;

const amount = z.number().nonnegative();
const rates = {
  cpus: amount,
  memoryBytes: amount,
  diskBytesPerS: amount.exactOptional(),
  networkBytesPerS: amount.exactOptional(),
};
const use = { ...rates, memoryLimitBytes: amount.exactOptional() } satisfies Fields<Use>;
const schema = z.object({
  host: z
    .object({
      ...use,
      space: z.object({ sizeBytes: amount, freeBytes: amount }).exactOptional(),
    })
    .exactOptional(),
  tasks: z
    .array(z.object({ taskId: z.string().max(64), ...use } satisfies Fields<TaskUse>))
    .max(TASKS_MAX),
  past: z
    .array(z.object({ atMs: z.number(), ...rates } satisfies Fields<UsePoint>))
    .max(POINTS_MAX)
    .exactOptional(),
} satisfies Fields<UseHere>);
type Fields<T> = { [K in keyof T]-?: z.ZodType };

export type AskUse = (wish: { nodeId?: NodeId; past?: string }) => Promise<NodeUse[]>;

export function createAskUse(ports: {
  nodeIds(): readonly NodeId[];
  selfId: NodeId;
  sessionOf: AskNodesPorts["sessionOf"];
  own(past: string | undefined): Promise<UseHere>;
  /** Goes on evenly, whatever is done to the host's clock. */
  steadyMs(): number;
}): AskUse {
  let all: { atMs: number; nodes: Promise<NodeUse[]> } | undefined;

  const ask = async (nodeIds: readonly NodeId[], past: string | undefined): Promise<NodeUse[]> => {
    const params = past === undefined ? {} : { past };
    const answers = await askNodes(
      { ...ports, nodeIds },
      {
        own: () => ports.own(past),
        ask: async (session) => {
          const answer = await session.request("use-here", params, { timeoutMs: NODE_TIMEOUT_MS });
          return schema.parse(answer.use);
        },
      },
    );
    return answers.map((one) =>
      "answer" in one
        ? { nodeId: one.nodeId, ...one.answer }
        : { nodeId: one.nodeId, problem: one.problem, tasks: [] },
    );
  };

  return ({ nodeId, past }) => {
    if (nodeId !== undefined) return ask([nodeId], past);
    const atMs = ports.steadyMs();
    if (!all || atMs - all.atMs > GOOD_MS) all = { atMs, nodes: ask(ports.nodeIds(), undefined) };
    return all.nodes;
  };
}
