/** The checks of a move that need facts from its two nodes. No I/O. */
import type { NodeObject } from "../../../../core/objects/node.ts";
import { occupiedMessage } from "../../../../core/operations/move-request.ts";
import { nameOf } from "../../../../core/scheduler/home.ts";
import { sizeText } from "../../../../core/text.ts";
import { anonymousDataText } from "../../../platform/engine/anonymous-data.ts";
import type { CopyFacts } from "./nodes.ts";

/** The space that a move leaves free on the target, so that the engine and the agent keep working. */
const RESERVED_BYTES = 64 * 2 ** 20;

export type InspectedVolume = {
  name: string;
  onSource: CopyFacts;
  onTarget: CopyFacts;
  /** True if the target's copy is stale, and may therefore be overwritten. */
  isTargetStale: boolean;
};

/** Returns the reason why the volumes cannot be copied, if there is one. */
export function preflightProblem(move: {
  source: NodeObject;
  target: NodeObject;
  volumes: readonly InspectedVolume[];
  hasWriters: boolean;
}): string | undefined {
  const { source, target, volumes, hasWriters } = move;
  const [from, to] = [nameOf(source), nameOf(target)];
  let [missingBytes, largestBytes] = [0, 0];
  for (const { name, onSource, onTarget, isTargetStale } of volumes) {
    const [current, old] = [onSource.volume, onTarget.volume];
    if (!current) return `${from} has no volume ${name}`;
    if (current.anonymousPath !== undefined) return anonymousDataText(current.anonymousPath);
    if (onSource.idMapping !== onTarget.idMapping) {
      return `the engines of ${from} and ${to} have different userns-remap settings, so the files would have the wrong owners`;
    }
    // Docker cannot change the labels of an existing volume.
    if (old && (!isTargetStale || !Bun.deepEquals(old.labels, current.labels))) {
      return occupiedMessage(name, target);
    }
    missingBytes += Math.max(0, current.usedBytes - (old?.usedBytes ?? 0));
    // rsync writes the new version of a changed file next to the old one.
    if (old || hasWriters) largestBytes = Math.max(largestBytes, current.largestBytes);
  }
  const neededBytes = missingBytes + largestBytes + RESERVED_BYTES;
  const freeBytes = Math.min(...volumes.map(({ onTarget }) => onTarget.freeBytes));
  if (freeBytes >= neededBytes) return undefined;
  return `${to} has ${sizeText(freeBytes)} of free disk space, but the move needs ${sizeText(neededBytes)}. Free some space there, or choose another node`;
}
