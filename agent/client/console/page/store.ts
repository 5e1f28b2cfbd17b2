/** What the page knows of the cluster, and how it is told. */
import { type Known, nothingKnown, takeUpdate } from "../cluster-state.ts";
import type { Update } from "../messages.ts";

/** What the page knows of the cluster. `isReady`: the first update has come. */
export const store: Known & {
  isReady: boolean;
  /** The time that pages show; absent: now. */
  atMs?: number;
} = { ...nothingKnown(), isReady: false };

let redraw = (): void => undefined;

/** Hosts, services and events are shown as they were then; without a time as they are. */
export function travelTo(atMs: number | undefined): void {
  if (atMs === undefined) delete store.atMs;
  else store.atMs = Math.round(atMs / 1_000) * 1_000;
  redraw();
}

/** `web.2`, also of a task that has failed lately. */
export function taskName(id: string): string {
  const known = store.tasks.get(id)?.name;
  if (known !== undefined) return known;
  for (const { failures } of store.services.values()) {
    const failed = failures.find(({ taskId }) => taskId === id);
    if (failed) return failed.name;
  }
  return id.slice(0, 8);
}

/** Follows the cluster while the page can be seen. */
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
      takeUpdate(store, update);
      store.isReady ||= store.cluster !== undefined || store.failure !== "";
      onChange();
    });
    source.addEventListener("error", () => {
      // The browser opens it again by itself, and is then told everything.
      isFirst = true;
      store.failure = 'The console has no answer: does "shoal ui" still run?';
      onChange();
    });
  };
  document.addEventListener("visibilitychange", open);
  open();
}

/** @throws {Error} with the sentence of the refusal. */
export async function ask(path: string, init?: RequestInit): Promise<unknown> {
  const answer = await fetch(path, init);
  const text = await answer.text();
  const body: unknown = text.startsWith("{") ? JSON.parse(text) : undefined;
  if (answer.ok) return body;
  const isTold = typeof body === "object" && body !== null && "message" in body;
  throw new Error(isTold ? String(body.message) : text || `status ${answer.status}`);
}
