/** The browser's copy of the cluster state, and the event stream that updates it. */
import {
  type ClusterCopyState,
  emptyClusterState,
  applyUpdate,
  taskNameOf,
  unknownHealth,
} from "../../model/cluster-state.ts";
import type { Alert, HealthReport } from "../../../../features/monitoring/health/alert.ts";
import { alertsBySubject } from "../../../../features/monitoring/health/status.ts";
import type { Update } from "../../messages/cluster.ts";
import { openSocket } from "./socket.ts";

/** The cluster state shown by all pages. `isReady` becomes true when the first update arrives from the server. */
export const store: ClusterCopyState & {
  isReady: boolean;
  /** The past time that the user has selected on the timeline. If absent, the pages show the current state. */
  atMs?: number;
  /** Increments when responses that pages have loaded may be outdated. */
  generation: number;
  /** The confirmation of the last action, or empty. */
  toast: string;
} = { ...emptyClusterState(), isReady: false, generation: 0, toast: "" };

const TOAST_MS = 5_000;
const RECONNECT_MS = 2_000;
/** A tab that was hidden marks its state as outdated unless the current state arrives within this time. */
const REFRESH_MS = 1_000;

let redraw = (): void => undefined;
let toastTimer: ReturnType<typeof setTimeout> | undefined;

export function showToast(text: string): void {
  store.toast = text;
  clearTimeout(toastTimer);
  if (text !== "") toastTimer = setTimeout(showToast, TOAST_MS, "");
  redraw();
}

/** Makes every `useResponse` on the page repeat its request. */
export function reloadResponses(): void {
  store.generation++;
  redraw();
}

const alertIndexes = new WeakMap<HealthReport, Map<string, Alert>>();

/** Returns the most urgent alert about a node, service, volume or certificate. */
export function alertOf(id: string): Alert | undefined {
  if (!store.health) return undefined;
  const index = alertIndexes.get(store.health) ?? alertsBySubject(store.health);
  alertIndexes.set(store.health, index);
  return index.get(id);
}

/** Switches the pages to an earlier time, or back to the present if `atMs` is undefined. */
export function travelTo(atMs: number | undefined): void {
  if (atMs === undefined) delete store.atMs;
  else store.atMs = Math.round(atMs / 1_000) * 1_000;
  redraw();
}

/** Returns a task's name, such as `web.2`. */
export function taskName(id: string): string {
  return taskNameOf(store, id);
}

/** Subscribes to cluster updates while the page is visible. */
export function followCluster(onChange: () => void): void {
  redraw = onChange;
  let close: (() => void) | undefined;
  let timer: ReturnType<typeof setTimeout> | undefined;
  const open = () => {
    clearTimeout(timer);
    close?.();
    close = undefined;
    if (document.hidden) return;
    let isFirst = true;
    const onUpdate = (update: Update) => {
      clearTimeout(timer);
      if (store.failure !== "" && update.failure === "") store.generation++;
      // The first update has the full state. If the cluster is unreachable it has none, and the last state stays.
      if (isFirst && update.cluster) {
        Object.assign(store, emptyClusterState());
        isFirst = false;
      }
      applyUpdate(store, update);
      store.isReady = true;
      onChange();
    };
    const onFailure = (failure: string) =>
      onUpdate({ failure, health: unknownHealth(store.health, failure) });
    if (store.isReady && store.failure === "")
      timer = setTimeout(onFailure, REFRESH_MS, "Waiting for the manager");
    close = openSocket("events", onUpdate, (reason) => {
      onFailure(reason);
      timer = setTimeout(open, RECONNECT_MS);
    });
  };
  document.addEventListener("visibilitychange", open);
  open();
}

/** Sends a request to the console's server. @throws {Error} with the message of an error response. */
export async function ask(path: string, init?: RequestInit): Promise<unknown> {
  const response = await fetch(path, init);
  const text = await response.text();
  const body: unknown = /^[[{]/.test(text) ? JSON.parse(text) : undefined;
  if (response.ok) return body;
  const hasMessage = typeof body === "object" && body !== null && "message" in body;
  throw new Error(hasMessage ? String(body.message) : text || `status ${response.status}`);
}
