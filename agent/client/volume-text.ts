/** Describes volumes and operations, for the CLI and the web console. This file also runs in the browser. */
import type { Retention } from "../../core/objects/backup.ts";
import { showDuration, sizeText } from "../../core/text.ts";
import type { OperationInfo, StandbyInfo, VolumeInfo } from "../specs/volumes.ts";

const LOSS_WORDS: Record<NonNullable<VolumeInfo["Loss"]>, string> = {
  missing: "missing",
  other: "other data",
  older: "older data",
  returned: "returned",
};

export function volumeSizeText({ SizeBytes, IsMeasuring }: VolumeInfo): string {
  if (SizeBytes === undefined) return IsMeasuring ? "measuring" : "-";
  return `${sizeText(SizeBytes)}${IsMeasuring ? " (measuring)" : ""}`;
}

export function volumeUserText({ Service, Slot, HasLeft }: VolumeInfo["Users"][number]): string {
  return `${Service}${Slot === 0 ? "" : `.${Slot}`}${HasLeft ? " (left)" : ""}`;
}

export function volumeStatusText({ Status, Stale, Loss, Node }: VolumeInfo): string {
  const reason = Stale?.Reason === "moved" ? `moved to ${Stale.MovedTo}` : Stale?.Reason;
  const detail = reason ?? (Loss && LOSS_WORDS[Loss]);
  const status = detail === undefined ? Status.replace("-", " ") : `${Status} (${detail})`;
  if (Node.State === "ready" || Node.State === "unknown") return status;
  const isImplied = Status === "unknown" || (Status === "in-use" && Node.State !== "disconnected");
  return isImplied ? `node ${Node.State}` : `${status}, node ${Node.State}`;
}

/** Returns, for example, "current (h3, 12s old)". */
export function standbyText({ State, Node, AgeSeconds }: StandbyInfo): string {
  const age =
    AgeSeconds === undefined ? [] : `${showDuration(Math.max(AgeSeconds, 1) * 1_000)} old`;
  const details = [Node?.Hostname ?? [], age].flat().join(", ");
  return details === "" ? State : `${State} (${details})`;
}

export function operationStatusText(operation: OperationInfo): string {
  const bytes = progressText(operation);
  return bytes === undefined ? operation.Message : `${operation.Message} ${bytes}`;
}

export function progressText({ Progress }: OperationInfo): string | undefined {
  if (!Progress) return undefined;
  const total = Progress.TotalBytes === undefined ? "" : ` of ${sizeText(Progress.TotalBytes)}`;
  return `(${sizeText(Progress.DoneBytes)}${total})`;
}

export function retentionText(keep: Retention): string {
  return (
    Object.entries(keep)
      .map(([period, count]) => `${period}=${count}`)
      .join(",") || "all"
  );
}
