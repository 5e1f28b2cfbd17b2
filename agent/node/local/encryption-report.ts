/**
 * Reports this node's support for encrypted networks (`NodeEncryption`) to the leader. The report is repeated until the
 * leader sends the same value back in its assignments. The report therefore survives a lost session, a leader change or
 * an agent restart.
 */
import { isDeepStrictEqual } from "node:util";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { NodeEncryption } from "../../../core/objects/node.ts";
import type { Logger } from "../../host/logger.ts";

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
  let said: NodeEncryption | undefined;
  /** This node's encryption state as the managers have stored it. Undefined until the first assignments arrive. */
  let known: { encryption: NodeEncryption | undefined } | undefined;
  let timer: Timer | undefined;
  let isAsking = false;
  let isStopped = false;

  const isDue = () => said !== undefined && known && !isDeepStrictEqual(said, known.encryption);
  const later = (ms: number) => {
    clearTimeout(timer);
    if (isStopped) return;
    timer = setTimeout(tell, ms);
    timer.unref();
  };
  const tell = () => {
    // Also check for a node ID, because the mesh thread keeps sending updates after the node has left the cluster.
    if (isAsking || isStopped || !said || !isDue() || options.nodeId() === undefined) return;
    isAsking = true;
    const telling = said;
    options
      .ask(telling)
      .then(
        () => later(telling === said ? REPEAT_DELAY_MS : 0),
        (error: unknown) => {
          if (!(error instanceof ClusterError)) throw error;
          options.log.debug(
            { err: error.message },
            "Failed to tell the leader whether this node supports encrypted networks; will retry",
          );
          later(RETRY_MS);
        },
      )
      .finally(() => {
        isAsking = false;
        if (telling !== said) tell();
      });
  };

  return {
    update: (encryption) => {
      if (encryption.lack !== undefined && encryption.lack !== said?.lack) {
        options.log.info(
          { lack: encryption.lack },
          "This node does not support encrypted networks",
        );
      }
      said = encryption;
      tell();
    },
    take: ({ put }) => {
      const nodeId = options.nodeId();
      for (const { kind, body } of put) {
        if (kind === "peer" && body.nodeId === nodeId) known = { encryption: body.encryption };
      }
      tell();
    },
    stop: () => {
      isStopped = true;
      clearTimeout(timer);
    },
  };
}
