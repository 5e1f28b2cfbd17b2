/** Logs node state changes on the leader. */
import type { ClusterView } from "../../core/store/view.ts";
import type { ClusterEvents } from "./cluster-events.ts";
import type { Logger } from "../platform/host/logger.ts";

export function logNodeStates(options: {
  events: ClusterEvents;
  /** Returns the manager only while it is the leader. */
  leading(): { readLocal<T>(read: (view: ClusterView) => T): T } | undefined;
  log: Logger;
}): void {
  const { events, leading, log } = options;
  events.listen(({ type, id, attributes }) => {
    const state = attributes["state.new"];
    const manager = type === "node" && state !== undefined ? leading() : undefined;
    if (!manager) return;
    const why = manager.readLocal((view) => view.node(id)?.status.message) ?? "";
    const fields = { node: attributes["name"], state, was: attributes["state.old"] };
    if (state === "ready") log.info(fields, "A node's status changed to ready");
    else log.warn({ ...fields, ...(why === "" ? {} : { why }) }, `Node is ${state}`);
  });
}
