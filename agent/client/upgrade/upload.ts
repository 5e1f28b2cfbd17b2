/**
 * Carries a program to a host, as its difference from what runs there where that is known. A part is on its way at a
 * time, of a size that takes a fraction of a second: on a poor line heartbeats are not to wait behind it.
 */
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { Exchange, ProgramReport } from "../../upgrade/host-upgrade.ts";
import { PART_BYTES_MAX } from "../../upgrade/staging.ts";
import { type NodeCalls, NodeRefusal } from "./node-calls.ts";
import { makePatch } from "../../upgrade/patch.ts";

const PART_BYTES_MIN = 4_096;
const PART_BYTES_FIRST = 16_384;
/** Parts that take longer get smaller, those that take less than half of it larger. */
const PART_MS = 500;
const PART_TIMEOUT_MS = 60_000;
/** For so long a line may be broken before the host is given up; what it has stays there. */
const BROKEN_MS_MAX = 15 * 60_000;
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 15_000;

export type Program = { bytes: Uint8Array; sha256: string };
type Patch = { id: string; bytes: Uint8Array; base?: string };

export type Carrier = {
  /**
   * Resolves when all of it is there, with what is to be said to exchange it.
   * @throws {ClusterError} unavailable when the line was broken for too long. @throws {NodeRefusal}
   */
  carry(
    nodeId: string,
    report: ProgramReport,
    onProgress: (received: number, total: number) => void,
  ): Promise<Pick<Exchange, "id" | "sha256" | "base">>;
};

export const sha256 = (bytes: Uint8Array) =>
  new Bun.CryptoHasher("sha256").update(bytes).digest("hex");

/** `known`: another program, which hosts may have; read when it is needed. */
export function createCarrier(
  calls: NodeCalls,
  program: Program,
  known: { sha256: string; read(): Promise<Uint8Array> },
): Carrier {
  const patches = new Map<string, Promise<Patch>>();
  const patchFor = (base: string): Promise<Patch> => {
    const isKnown = base === known.sha256;
    const key = isKnown ? base : "";
    const made = patches.get(key) ?? prepare(isKnown);
    patches.set(key, made);
    return made;
  };
  const prepare = async (isKnown: boolean): Promise<Patch> => {
    const bytes = await makePatch(isKnown ? await known.read() : undefined, program.bytes);
    return { id: sha256(bytes), bytes, ...(isKnown ? { base: known.sha256 } : {}) };
  };

  const send = async (nodeId: string, { id, bytes }: Patch, at: number, size: number) => {
    const answer = await calls.call(nodeId, {
      method: "POST",
      path: `/patches/${id}?at=${at}`,
      body: bytes.subarray(at, at + size),
      timeoutMs: PART_TIMEOUT_MS,
    });
    return receivedOf(answer);
  };

  return {
    carry: async (nodeId, report, onProgress) => {
      const patch = await patchFor(report.sha256);
      let at = (await calls.report(nodeId, patch.id)).received;
      let size = PART_BYTES_FIRST;
      let failures = 0;
      let movedAtMs = performance.now();
      while (at < patch.bytes.length) {
        onProgress(at, patch.bytes.length);
        const sentAtMs = performance.now();
        try {
          const received = await send(nodeId, patch, at, size);
          if (received !== at) movedAtMs = performance.now();
          at = received;
          failures = 0;
          const tookMs = performance.now() - sentAtMs;
          if (tookMs > PART_MS) size = Math.max(PART_BYTES_MIN, size / 2);
          else if (tookMs < PART_MS / 2) size = Math.min(PART_BYTES_MAX, size * 2);
        } catch (error) {
          if (!(error instanceof ClusterError)) throw error;
          if (performance.now() - movedAtMs > BROKEN_MS_MAX) {
            const percent = Math.floor((at / patch.bytes.length) * 100);
            throw new ClusterError(
              "unavailable",
              `it has ${percent} % of the program, and cannot be reached any more: ${error.message}`,
              { cause: error },
            );
          }
          await Bun.sleep(backOffMs(failures++, RETRY_MS_MIN, RETRY_MS_MAX));
          size = PART_BYTES_FIRST;
        }
      }
      onProgress(at, patch.bytes.length);
      const { id, base } = patch;
      return { id, sha256: program.sha256, ...(base === undefined ? {} : { base }) };
    },
  };
}

function receivedOf(answer: unknown): number {
  const received = (answer as { received?: unknown } | undefined)?.received;
  if (typeof received === "number") return received;
  throw new NodeRefusal("it does not say how much of the program it has");
}
