/** @jsxImportSource hono/jsx/dom */
/** Components and hooks shared by all pages. */
import { type Child, useLayoutEffect, useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import type { Access } from "../../../../specs/access.ts";
import { may } from "./session.ts";
import type { Action } from "../../messages/action.ts";
import type { Severity } from "../../severity.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import { ask } from "./store.ts";

export { may };

const REQUIRED_ROLES: Partial<Record<Action["do"], Access>> = {
  scale: "run",
  restart: "run",
  undo: "run",
};

/** Formats an age such as `3 min`, or `now` if it is under a second. */
export function ago(atMs: number): string {
  const seconds = Math.max(0, Math.round((Date.now() - atMs) / 1_000));
  if (seconds < 1) return "now";
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7_200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3_600)} h`;
  return `${Math.round(seconds / 86_400)} days`;
}

/** Formats a time as `14:05`, with the date if it is not today. */
export function timeText(atMs: number): string {
  const at = new Date(atMs);
  const time = at.toLocaleTimeString([], {
    hour: "2-digit",
    minute: "2-digit",
    hourCycle: "h23",
  });
  return at.toDateString() === new Date().toDateString()
    ? time
    : `${at.toLocaleDateString([], { month: "short", day: "numeric" })} ${time}`;
}

const SEVERITY_LABELS: Record<Severity, string> = {
  bad: "failing",
  warning: "warning",
  good: "healthy",
};

/** A coloured status dot, with a text label for screen readers. */
export function Mark({ severity }: { severity: Severity }) {
  return (
    <span
      class={`mark ${severity}`}
      role="img"
      aria-label={SEVERITY_LABELS[severity]}
      title={SEVERITY_LABELS[severity]}
    />
  );
}

export function Running({ service }: { service: OverviewService }) {
  const { running, wanted, completed, mode } = service;
  const isJob = mode.endsWith("job");
  const text = isJob ? `${completed} completed, ${running} running` : `${running} of ${wanted}`;
  return (
    <span class="running">
      <meter
        min={0}
        max={Math.max(wanted, 1)}
        value={running}
        aria-label={isJob ? text : `${text} running`}
      />
      {text}
    </span>
  );
}

/** A button that asks for confirmation before it runs its action. */
export function ActionButton({
  label,
  confirmation,
  action,
  onDone,
}: {
  label: string;
  confirmation: Child;
  action: Action;
  onDone?: () => void;
}) {
  const [step, setStep] = useState<"idle" | "asking" | "doing">("idle");
  const [problem, setProblem] = useState("");
  if (!may(REQUIRED_ROLES[action.do] ?? "steer")) return null;
  const run = async () => {
    setStep("doing");
    try {
      await ask("do", { method: "POST", body: JSON.stringify(action) });
      setProblem("");
      onDone?.();
    } catch (error) {
      setProblem(reasonOf(error));
    }
    setStep("idle");
  };
  if (step === "idle") {
    return (
      <span class="act">
        <button type="button" onClick={() => setStep("asking")}>
          {label}
        </button>
        {problem === "" ? null : (
          <span class="problem" role="alert">
            {problem}
          </span>
        )}
      </span>
    );
  }
  return (
    <span class="act sure" role="group" aria-label={label}>
      <span>{confirmation}</span>
      <button type="button" class="do" disabled={step === "doing"} onClick={() => void run()}>
        {label}
      </button>
      <button type="button" disabled={step === "doing"} onClick={() => setStep("idle")}>
        Cancel
      </button>
    </span>
  );
}

export function Facts({ facts }: { facts: readonly (readonly [string, Child])[] }) {
  return (
    <dl class="facts">
      {facts.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function PlanLines({ lines }: { lines: readonly string[] }) {
  if (lines.length === 0) return <p>No changes.</p>;
  return (
    <ul>
      {lines.map((line) => (
        <li key={line}>{line}</li>
      ))}
    </ul>
  );
}

/**
 * Fetches `path` from the console's server. `state` is a cache key: the request is repeated whenever it changes.
 * Returns the parsed body as `response`, or an error message as `problem`.
 */
export function useResponse<T>(path: string, state: string): { response?: T; problem: string } {
  const [result, setResult] = useState<{ response?: T; problem: string }>({ problem: "" });
  useLayoutEffect(() => {
    let isUnmounted = false;
    const show = (next: typeof result) => {
      if (!isUnmounted) setResult((last) => ({ ...last, ...next }));
    };
    ask(path).then(
      (response) => show({ response: response as T, problem: "" }),
      (error: Error) => show({ problem: error.message }),
    );
    return () => {
      isUnmounted = true;
    };
  }, [path, state]);
  return result;
}

/** Returns a counter that increments every `periodMs` while the page is visible. */
export function useTicks(periodMs: number): number {
  const [tick, setTick] = useState(0);
  useLayoutEffect(() => {
    const timer = setInterval(() => {
      if (!document.hidden) setTick((last) => last + 1);
    }, periodMs);
    return () => clearInterval(timer);
  }, [periodMs]);
  return tick;
}

/** Like `useResponse`, but polls while the page is visible. */
export function useEvery<T>(path: string, periodMs: number): { response?: T; problem: string } {
  return useResponse<T>(path, String(useTicks(periodMs)));
}

/** Limits a long list to its first `count` items, and returns a button that shows the rest. */
export function useFirst<T>(all: readonly T[], count: number): [readonly T[], Child] {
  const [isAll, setAll] = useState(false);
  if (isAll || all.length <= count) return [all, null];
  const more = (
    <button type="button" class="more" onClick={() => setAll(true)}>
      {`${all.length - count} more`}
    </button>
  );
  return [all.slice(0, count), more];
}
