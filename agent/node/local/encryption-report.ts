/**
 * Reports this node's support for encrypted networks (`NodeEncryption`) to the leader. The report is repeated until the
 * leader sends the same value back in its assignments. The report therefore survives a lost session, a leader change or
 * an agent restart.
 */
import { isDeepStrictEqual } from "node:util";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { NodeEncryption } from "../../../core/objects/node.ts";
import type { Logger } from "../../platform/host/logger.ts";

const RETRY_MS = 1_000;
/**
 * The delay before a successful report is repeated. It gives the leader time to send the new value back, so that no
 * repeat is needed.
 */
const REPEAT_DELAY_MS = 5_000;

export type EncryptionReport = {
  /** Sets the mesh's current encryption state. */
  update(encryption: NodeEncryption): void;
  take(message: AssignmentsMessage): void;
  stop(): void;
};

/** Starts reporting this node's network encryption state. `ask` sends the state to the leader. */
export function startEncryptionReport(options: {
  nodeId: () => string | undefined;
  ask: (encryption: NodeEncryption) => Promise<unknown>;
  log: Logger;
}): EncryptionReport {
  let localState: NodeEncryption | undefined;
  /** This node's encryption state as the managers have stored it. Undefined until the first assignments arrive. */
  let storedState: { encryption: NodeEncryption | undefined } | undefined;
  let timer: Timer | undefined;
  let isSending = false;
  let isStopped = false;

  const hasChanged = () =>
    localState !== undefined &&
    storedState &&
    !isDeepStrictEqual(localState, storedState.encryption);
  const scheduleSend = (ms: number) => {
    clearTimeout(timer);
    if (isStopped) return;
    timer = setTimeout(sendIfChanged, ms);
    timer.unref();
  };
  const sendIfChanged = () => {
    // Also check for a node ID, because the mesh thread keeps sending updates after the node has left the cluster.
    if (isSending || isStopped || !localState || !hasChanged() || options.nodeId() === undefined)
      return;
    isSending = true;
    const sent = localState;
    options
      .ask(sent)
      .then(
        () => scheduleSend(sent === localState ? REPEAT_DELAY_MS : 0),
        (error: unknown) => {
          if (!(error instanceof ClusterError)) throw error;
          options.log.debug(
            { err: error.message },
            "Failed to tell the leader whether this node supports encrypted networks; will retry",
          );
          scheduleSend(RETRY_MS);
        },
      )
      .finally(() => {
        isSending = false;
        if (sent !== localState) sendIfChanged();
      });
  };

  return {
    update: (encryption) => {
      if (encryption.lack !== undefined && encryption.lack !== localState?.lack) {
        options.log.info(
          { lack: encryption.lack },
          "This node does not support encrypted networks",
        );
      }
      localState = encryption;
      sendIfChanged();
    },
    take: ({ put }) => {
      const nodeId = options.nodeId();
      for (const { kind, body } of put) {
        if (kind === "peer" && body.nodeId === nodeId)
          storedState = { encryption: body.encryption };
      }
      sendIfChanged();
    },
    stop: () => {
      isStopped = true;
      clearTimeout(timer);
    },
  };
}
