/**
 * Uploads a binary to a node. If this client has a copy of the node's current binary, it sends only a binary diff.
 * Chunks are small and sent one at a time, so that they do not delay heartbeats on a slow link.
 */
import { ClusterError } from "../../../core/errors.ts";
import { sha256 } from "../../platform/blobs/store.ts";
import { pushBlob } from "../../platform/blobs/transfer.ts";
import type { ActivateRequest, BinaryReport } from "../../node/upgrade/host-upgrade.ts";
import { type NodeCalls, NodeRejectedError } from "./node-calls.ts";
import { makePatch } from "../../node/upgrade/patch.ts";

const CHUNK_TIMEOUT_MS = 60_000;
/** The upload fails after this long without progress. The node keeps the bytes that it has received. */
const STALL_TIMEOUT_MS = 15 * 60_000;
const RETRY_MS = { min: 500, max: 15_000 };

export type BinaryFile = { bytes: Uint8Array; sha256: string };
type Patch = { id: string; bytes: Uint8Array; base?: string };

export type Uploader = {
  /**
   * Uploads the binary, and returns the fields needed for the request that activates it.
   * @throws {ClusterError} with code `unavailable` if the node stays unreachable for too long.
   * @throws {NodeRejectedError} if the node rejects the upload.
   */
  upload(
    nodeId: string,
    report: BinaryReport,
    onProgress: (received: number, total: number) => void,
  ): Promise<Pick<ActivateRequest, "id" | "sha256" | "base">>;
};

/**
 * Creates an uploader for the new binary. `localBinary` is the binary that this client runs, and is read only when
 * needed. A node that runs the same binary receives only the difference to the new one.
 */
export function createUploader(
  calls: NodeCalls,
  binary: BinaryFile,
  localBinary: { sha256: string; read(): Promise<Uint8Array> },
): Uploader {
  const patches = new Map<string, Promise<Patch>>();
  const patchFor = (base: string): Promise<Patch> => {
    const hasBase = base === localBinary.sha256;
    const key = hasBase ? base : "";
    const patch = patches.get(key) ?? prepare(hasBase);
    patches.set(key, patch);
    return patch;
  };
  const prepare = async (hasBase: boolean): Promise<Patch> => {
    const bytes = await makePatch(hasBase ? await localBinary.read() : undefined, binary.bytes);
    return { id: sha256(bytes), bytes, ...(hasBase ? { base: localBinary.sha256 } : {}) };
  };

  const send = async (nodeId: string, { id }: Patch, at: number, body: Uint8Array) => {
    const response = await calls.call(nodeId, {
      method: "POST",
      path: `/patches/${id}?at=${at}`,
      body,
      timeoutMs: CHUNK_TIMEOUT_MS,
    });
    return receivedOf(response);
  };

  return {
    upload: async (nodeId, report, onProgress) => {
      const patch = await patchFor(report.sha256);
      const { bytes } = patch;
      const { received: offset } = await calls.report(nodeId, patch.id);
      onProgress(offset, bytes.length);
      await pushBlob(
        { bytes, offset, send: (at, chunk) => send(nodeId, patch, at, chunk) },
        {
          retryMs: RETRY_MS,
          onProgress: (received) => onProgress(received, bytes.length),
          onInterrupted: ({ error, offset: received, stalledMs }) => {
            if (stalledMs <= STALL_TIMEOUT_MS) return;
            const percent = Math.floor((received / bytes.length) * 100);
            throw new ClusterError(
              "unavailable",
              `the node became unreachable after receiving ${percent}% of the binary: ${error.message}`,
              { cause: error },
            );
          },
        },
      );
      const { id, base } = patch;
      return { id, sha256: binary.sha256, ...(base === undefined ? {} : { base }) };
    },
  };
}

function receivedOf(response: unknown): number {
  const received = (response as { received?: unknown } | undefined)?.received;
  if (typeof received === "number") return received;
  throw new NodeRejectedError(
    "the node did not report how many bytes of the binary it has received",
  );
}
