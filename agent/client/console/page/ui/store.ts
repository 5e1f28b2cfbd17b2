/** The browser's copy of the cluster state, and the event stream that updates it. */
import { type ClusterCopyState, emptyClusterState, applyUpdate } from "../../cluster-state.ts";
import type { Alert, HealthReport } from "../../../../health/alert.ts";
import { alertsBySubject } from "../../../../health/status.ts";
import type { Update } from "../../messages/cluster.ts";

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

/** Returns a task's name, such as `web.2`. Searches both the current tasks and the services' recently failed tasks. */
export function taskName(id: string): string {
  const name = store.tasks.get(id)?.name;
  if (name !== undefined) return name;
  for (const { failures } of store.services.values()) {
    const failed = failures.find(({ taskId }) => taskId === id);
    if (failed) return failed.name;
  }
  return id.slice(0, 8);
}

/** Subscribes to cluster updates while the page is visible. */
export function followCluster(onChange: () => void): void {
  redraw = onChange;
  let source: EventSource | undefined;
  const open = () => {
    source?.close();
    source = undefined;
    if (document.hidden) return;
    source = new EventSource("events");
    let isFirst = true;
    source.addEventListener("message", ({ data }: MessageEvent<string>) => {
      const update = JSON.parse(data) as Update;
      if (isFirst) {
        store.nodes.clear();
        store.services.clear();
        store.tasks.clear();
      }
      isFirst = false;
      if (store.failure !== "" && update.failure === "") store.generation++;
      applyUpdate(store, update);
      store.isReady ||= store.cluster !== undefined || store.failure !== "";
      onChange();
    });
    source.addEventListener("error", () => {
      // The browser reconnects automatically, and the server then sends the full state.
      isFirst = true;
      store.failure = 'The console\'s server is not responding. Is "shoal ui" still running?';
      onChange();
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
