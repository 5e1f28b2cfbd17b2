/** Implements `StandbyNodes` with the streams and the relay of moves. */
import { checkShape } from "../../../platform/host/shape.ts";
import { createCaller, type RemoteDeps } from "../move/remote-nodes.ts";
import { type AnswerOf, STANDBY_CALLS, type StandbyCall, type StandbyNodes } from "./protocol.ts";

/** A request ends the earlier ones about the same copy or volume, such as a transfer whose source has died. */
function requestOf(call: StandbyCall, params: { id?: string; name?: string; sentIds?: unknown }) {
  const subject =
    call === "confirm" ? undefined : (params.id ?? (params.name && `volume/${params.name}`));
  return { type: "standby", call, subject, params } as const;
}

export function createStandbyNodes(deps: RemoteDeps): StandbyNodes {
  const { call, relay } = createCaller(deps);
  return {
    call: async (nodeId, name, params, signal) => {
      const result = await call(nodeId, requestOf(name, params), signal);
      // The cast is safe because the call's name selects the schema.
      return checkShape(result, STANDBY_CALLS[name].result) as AnswerOf<typeof name>;
    },
    transfer: async (sourceId, params, signal, onBytes) => {
      const { standby, snapshot } = params;
      const { id, nodeId: targetId } = standby;
      const received = { id, snapshot };
      const requests = {
        send: { ...requestOf("send", { id }), params },
        receive: requestOf("receive", received),
      };
      const result = await relay({ sourceId, targetId }, requests, signal, onBytes);
      return checkShape(result, STANDBY_CALLS.send.result);
    },
  };
}
