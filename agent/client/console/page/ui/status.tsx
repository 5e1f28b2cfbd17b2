/** @jsxImportSource hono/jsx/dom */
/** Components that show a state: badges, tags, meters, notices, and the empty and loading states. */
import type { Child } from "hono/jsx/dom";
import type { Status, StatusLevel } from "../../../../features/monitoring/health/alert.ts";
import type { Result } from "./hooks.ts";
import { store } from "./store.ts";

const LEVELS: readonly StatusLevel[] = [
  "critical",
  "warning",
  "unknown",
  "progress",
  "healthy",
  "inactive",
];

/** A sort key that puts the most urgent status first. */
export function statusRank({ level }: Pick<Status, "level">): number {
  return LEVELS.indexOf(level);
}

/** While the console is disconnected, every badge loses its colour, because the state may have changed. */
export function Badge({ level, label, detail }: Status) {
  return (
    <span class={`badge ${store.failure === "" ? level : "unknown"}`} title={detail}>
      {label}
    </span>
  );
}

/** A neutral label, such as `site=north`. */
export function Tag({ children }: { children: Child }) {
  return <span class="tag">{children}</span>;
}

/** A bar with its value as text. `share` is from 0 to 1, or undefined if it is unknown. */
export function Meter(props: {
  share: number | undefined;
  text: string;
  /** True if a full bar is no reason for concern. */
  isProgress?: boolean;
}) {
  const { share, text, isProgress = false } = props;
  if (share === undefined) return <span class="quiet">No data</span>;
  return (
    <span class={share >= 0.9 && !isProgress ? "meter high" : "meter"}>
      <progress max={1} value={share} aria-hidden="true" />
      <span>{text}</span>
    </span>
  );
}

export function Notice({
  level = "info",
  title,
  children,
}: {
  level?: "info" | "healthy" | "warning" | "critical";
  title?: string;
  children?: Child;
}) {
  return (
    <div class={`notice ${level}`} role={level === "critical" ? "alert" : undefined}>
      {title === undefined ? null : <strong>{title}</strong>}
      <div>{children}</div>
    </div>
  );
}

/** Says that a list is empty. The children say how to add the first item. */
export function Empty({ title, children }: { title: string; children?: Child }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      <div>{children}</div>
    </div>
  );
}

export function Loading() {
  return (
    <div class="loading" role="status">
      Loading…
    </div>
  );
}

/** Renders a response, or the loading state, or the error. An outdated response stays visible under the error. */
export function Loaded<T>({ result, show }: { result: Result<T>; show: (response: T) => Child }) {
  const { response, problem } = result;
  if (response === undefined) {
    return problem === "" ? (
      <Loading />
    ) : (
      <Notice level="warning" title="Not available">
        {problem}
      </Notice>
    );
  }
  return (
    <>
      {problem === "" || store.failure !== "" ? null : (
        <Notice level="warning" title="This may be out of date">
          {problem}
        </Notice>
      )}
      {show(response)}
    </>
  );
}
