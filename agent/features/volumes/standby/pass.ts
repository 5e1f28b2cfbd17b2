/** Runs one pass from the leader. */
import { ClusterError } from "../../../../core/errors.ts";
import type { RaftIndex } from "../../../../core/ids.ts";
import type { HeldCopy } from "../../../../core/standby/failover.ts";
import { groupOf, type StandbySet } from "../../../../core/standby/sets.ts";
import type { ParamsOf, StandbyNodes } from "./protocol.ts";

type Pass = {
  /** The set, as of `index`. */
  set: StandbySet;
  index: RaftIndex;
  newId: string;
  stage?: ParamsOf<"send">["stage"];
  signal: AbortSignal;
  onBytes(count: number): void;
  /** Called with the copy from before the pass. */
  onOpened?(copy: HeldCopy | undefined): void;
};

/** Returns the new copy, without its age. */
export async function runPass(nodes: StandbyNodes, pass: Pass): Promise<HeldCopy> {
  const { set, index, newId, stage, signal, onBytes } = pass;
  const { standby, sourceId, records } = set;
  const group = groupOf(set);
  if (!standby || group === undefined)
    throw new ClusterError("failed-precondition", "the volumes no longer have a standby copy");
  const { id, nodeId } = standby;
  const { now, copy } = await nodes.call(nodeId, "open", { id, sourceId, index }, signal);
  pass.onOpened?.(copy);
  const snapshot = `${group}-${newId}`;
  const volumes = records.flatMap(({ name, data, marker }) => (data ? { name, data, marker } : []));
  const parent = copy?.snapshot.startsWith(`${group}-`) ? copy.snapshot : undefined;
  const request = { standby, volumes, snapshot, parent, stage };
  const { labels, idMapping } = await nodes.transfer(sourceId, request, signal, onBytes);
  const listed = volumes.map(({ name, data }) => ({ name, data, labels: labels[name] ?? {} }));
  const manifest = { snapshot, takenAt: now, volumes: listed };
  await nodes.call(nodeId, "commit", { id, manifest, idMapping }, signal);
  return { snapshot, volumes };
}
