/** Runs the leader's requests for standby copies on this node. */
import { invalid, isSystemError, refusal } from "../../../../core/errors.ts";
import { oneAtATimeByKey } from "../../../../net/wait.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { POOL_FULL_TEXT } from "../../../platform/pool/btrfs.ts";
import { isNearlyFull, requirePool } from "../../../platform/pool/pool.ts";
import { clear, commit, drop, list, open, promote, receive, refuse } from "./held-copies.ts";
import { type AnswerOf, type ParamsOf, STANDBY_CALLS, type StandbyCall } from "./protocol.ts";
import { type CallContext, confirm, fill, send } from "./source.ts";

const HANDLERS: {
  [Call in StandbyCall]: (context: CallContext, params: ParamsOf<Call>) => Promise<AnswerOf<Call>>;
} = { fill, send, confirm, open, receive, commit, list, drop, refuse, clear, promote };

const isCall = (name: string): name is StandbyCall => Object.hasOwn(HANDLERS, name);
const inTurn = oneAtATimeByKey();

/** Calls with the same `subject` run in turn. The caller aborts the earlier ones. */
export async function runStandbyCall(
  context: CallContext,
  { call, subject, params }: { call: string; subject?: string | undefined; params: unknown },
): Promise<unknown> {
  if (!isCall(call)) throw invalid(`this node does not know the request ${call}: upgrade it`);
  const run = async () => {
    context.signal.throwIfAborted();
    await requirePool(context.pool);
    // The cast is safe because the call's name selects both the schema and the handler.
    return HANDLERS[call](context, checkShape(params, STANDBY_CALLS[call].params) as never);
  };
  try {
    return await (subject === undefined ? run() : inTurn(`${context.pool}/${subject}`, run));
  } catch (error) {
    if (!isSystemError(error)) throw error;
    const isPoolFull =
      "code" in error && error.code === "ENOSPC" && (await isNearlyFull(context.pool));
    throw refusal(isPoolFull ? POOL_FULL_TEXT : error.message);
  }
}
