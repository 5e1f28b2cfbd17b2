/** @jsxImportSource hono/jsx/dom */
/** Shows, follows and searches the log of a task or a service. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import type { LogLine } from "../../messages/logs.ts";
import { taskName } from "../ui/store.ts";

const LINES_MAX = 2_000;
/** Lines that arrive within this interval are rendered together. */
const SHOW_MS = 100;

type LogProps = { kind: "services" | "tasks"; id: string; tail: number; follow: boolean };

/** Reads the log until it ends or `signal` aborts. @throws {Error} with the cluster's error message. */
async function readLog(query: LogProps, signal: AbortSignal, onLines: (lines: LogLine[]) => void) {
  const { kind, id, tail, follow } = query;
  const response = await fetch(`logs/${kind}/${id}?tail=${tail}&follow=${follow ? 1 : 0}`, {
    signal,
  });
  if (!response.ok || !response.body) {
    const { message } = (await response.json()) as { message: string };
    throw new Error(message);
  }
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const parts = (text + value).split("\n");
    text = parts.pop() ?? "";
    for (const part of parts) onLines(JSON.parse(part) as LogLine[]);
  }
}

export function Log({ kind, id, tail, follow }: LogProps) {
  const [lines, setLines] = useState<LogLine[]>([]);
  const [problem, setProblem] = useState("");
  const [search, setSearch] = useState("");
  const box = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    const abort = new AbortController();
    let all: LogLine[] = [];
    let timer: ReturnType<typeof setTimeout> | undefined;
    const show = () => {
      timer = undefined;
      setLines(all);
    };
    setLines([]);
    setProblem("");
    readLog({ kind, id, tail, follow }, abort.signal, (more) => {
      all = [...all, ...more].slice(-LINES_MAX);
      timer ??= setTimeout(show, SHOW_MS);
    }).catch((error: unknown) => {
      if (!abort.signal.aborted) setProblem(reasonOf(error));
    });
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  }, [kind, id, tail, follow]);
  // Keep scrolling to the end unless the user has scrolled up.
  useLayoutEffect(() => {
    const { current } = box;
    if (!current) return;
    const isAtEnd = current.scrollHeight - current.scrollTop - current.clientHeight < 200;
    if (isAtEnd || lines.length <= tail) current.scrollTop = current.scrollHeight;
  }, [lines]);

  const shown = search === "" ? lines : lines.filter(({ text }) => text.includes(search));
  return (
    <section class="log">
      {follow ? (
        <input
          type="search"
          placeholder="Search the log"
          aria-label="Search the log"
          value={search}
          onInput={(event: Event) => setSearch((event.target as HTMLInputElement).value)}
        />
      ) : null}
      <pre ref={box} tabindex={0} aria-label="Log">
        {shown.map((line, index) => (
          <div key={index} class={line.isError ? "error" : ""}>
            {follow ? <time>{line.at.slice(11, 19)} </time> : null}
            {kind === "services" ? <b>{taskName(line.task)} </b> : null}
            {line.text}
          </div>
        ))}
        {shown.length === 0 ? (
          <div class="quiet">
            {problem || (lines.length > 0 ? "No matching lines" : "No lines yet")}
          </div>
        ) : null}
      </pre>
      {problem !== "" && shown.length > 0 ? <p class="problem">{problem}</p> : null}
    </section>
  );
}
