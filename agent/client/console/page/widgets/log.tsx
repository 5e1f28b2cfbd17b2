/** @jsxImportSource hono/jsx/dom */
/** Shows, follows and searches the log of a task, a service or a stack. */
import { useMemo, useState } from "hono/jsx/dom";
import { plural } from "../../../../../core/text.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { LOG_LINES_MAX } from "../../logs/buffer.ts";
import type { LogStatus } from "../../logs/follower.ts";
import { localTime } from "../../logs/time.ts";
import type { LogLine, LogQuery } from "../../messages/logs.ts";
import {
  Badge,
  Button,
  Checkbox,
  Empty,
  Loading,
  Notice,
  SelectField,
  store,
} from "../ui/index.ts";
import { LogLines, searchPattern } from "./log-lines.tsx";
import { type LogSource, useLog } from "./use-log.ts";
import { compareNames } from "../../model/name-order.ts";

type LogProps = Omit<LogQuery, "since">;

/** With `follow={false}`, the log is an excerpt: its last `tail` lines, without a toolbar. */
export function Log(props: LogProps) {
  const View = props.follow ? Viewer : Excerpt;
  return (
    <section class="log">
      <View key={`${props.kind}/${props.id}`} {...props} />
    </section>
  );
}

function Excerpt(query: LogProps) {
  const log = useLog(query);
  const { status, lines } = log;
  return (
    <div class="log-parts excerpt">
      <Problem log={log} />
      {lines.length > 0 ? (
        <LogLines
          lines={lines}
          labelOf={query.kind === "tasks" ? undefined : log.labelOf}
          isWrapped
        />
      ) : status.state === "ended" ? (
        <p class="quiet">{status.reason || "The log is empty."}</p>
      ) : status.state === "failed" ? null : (
        <Loading />
      )}
    </div>
  );
}

function Viewer({ kind, id, tail: firstTail }: LogProps) {
  const [tail, setTail] = useState(firstTail);
  const [search, setSearch] = useState("");
  const [task, setTask] = useState("");
  const [isWrapped, setWrapped] = useState(true);
  /** The lines stay as they are while the user reads further up. */
  const [paused, setPaused] = useState<readonly LogLine[] | undefined>(undefined);
  const log = useLog({ kind, id, tail, follow: true });
  const labelOf = kind === "tasks" ? undefined : log.labelOf;
  const lines = paused ?? log.lines;
  const pattern = useMemo(() => searchPattern(search), [search]);
  const shown = useMemo(
    () =>
      lines.filter(
        (line) =>
          (task === "" || line.task === task) && (!pattern || line.text.search(pattern) >= 0),
      ),
    [lines, task, pattern],
  );
  const tasks = [...new Set([...lines.map((line) => line.task), task])]
    .filter((one) => one !== "")
    .map((one) => [one, log.labelOf(one)] as const)
    .sort(([, a], [, b]) => compareNames(a, b));
  const tails = [...new Set([firstTail, 1_000, LOG_LINES_MAX])].sort((a, b) => a - b);
  const badge = badgeOf(log.status, paused !== undefined);
  return (
    <div class="log-parts">
      <div class="toolbar">
        <input
          type="search"
          placeholder="Search the log"
          aria-label="Search the log"
          value={search}
          onInput={(event: Event) => setSearch((event.target as HTMLInputElement).value)}
        />
        {labelOf ? (
          <SelectField
            label="Task"
            value={task}
            options={[["", "All tasks"], ...tasks]}
            onChange={setTask}
          />
        ) : null}
        <SelectField
          label="History"
          value={String(tail)}
          options={tails.map((one) => [
            String(one),
            `${plural(one, "line")}${labelOf ? " per task" : ""}`,
          ])}
          onChange={(value) => {
            setTail(Number(value));
            setPaused(undefined);
          }}
        />
        <Checkbox
          label="Follow"
          isChecked={!paused}
          onChange={(isOn) => setPaused(isOn ? undefined : log.lines)}
        />
        <Checkbox label="Wrap" isChecked={isWrapped} onChange={setWrapped} />
        <Button
          label="Download"
          isDisabled={shown.length === 0}
          onClick={() =>
            download(
              kind === "stacks" ? id : (store.services.get(id)?.name ?? log.labelOf(id)),
              shown,
              labelOf,
            )
          }
        />
      </div>
      <Problem log={log} />
      <div class="log-window">
        <LogLines
          lines={shown}
          labelOf={labelOf}
          pattern={pattern}
          isWrapped={isWrapped}
          hasTimes
          isFollowing={!paused}
          onFollow={(isOn) => setPaused(isOn ? undefined : lines)}
        />
        {shown.length > 0 ? null : <NoLines status={log.status} isFiltered={lines.length > 0} />}
        {paused && paused !== log.lines ? (
          <Button label="Show new lines" tone="primary" onClick={() => setPaused(undefined)} />
        ) : null}
      </div>
      <div class="log-foot">
        <Badge {...badge} />
        <small>
          {[
            (shown.length === lines.length ? "" : `${shown.length} of `) +
              plural(lines.length, "line"),
            ...(log.isTruncated ? ["older lines were dropped"] : []),
            ...(log.status.state === "ended" ? [log.status.reason] : []),
          ].join(" · ")}
        </small>
        <small>{`Local time (${timeZone()})`}</small>
      </div>
    </div>
  );
}

let zone: string | undefined;
const timeZone = () => (zone ??= new Intl.DateTimeFormat().resolvedOptions().timeZone);

function badgeOf({ state }: LogStatus, isPaused: boolean): Status {
  if (state === "ended") return { level: "inactive", label: "Ended" };
  if (state === "failed") return { level: "critical", label: "Unavailable" };
  if (state === "connecting") return { level: "progress", label: "Connecting" };
  if (state === "reconnecting") return { level: "warning", label: "Reconnecting" };
  if (store.failure !== "") return { level: "unknown", label: "Disconnected" };
  return isPaused ? { level: "inactive", label: "Paused" } : { level: "healthy", label: "Live" };
}

function Problem({ log: { status, retry } }: { log: LogSource }) {
  if (status.state !== "reconnecting" && status.state !== "failed") return null;
  const isRetrying = status.state === "reconnecting";
  return (
    <div role="status">
      <Notice
        level="warning"
        title={isRetrying ? "Reconnecting to the log" : "The log is not available"}
      >
        <span>{status.reason}</span>
        <Button label="Retry now" onClick={retry} />
      </Notice>
    </div>
  );
}

function NoLines({ status, isFiltered }: { status: LogStatus; isFiltered: boolean }) {
  if (isFiltered)
    return <Empty title="No matching lines">Change the search, or load more history.</Empty>;
  if (status.state === "connecting") return <Loading />;
  if (status.state !== "live") return <Empty title="No lines" />;
  return <Empty title="No lines yet">Output on stdout and stderr appears here.</Empty>;
}

function download(
  name: string,
  lines: readonly LogLine[],
  labelOf: ((task: string) => string) | undefined,
): void {
  const texts = lines.map(({ at, task, text }) => {
    const { date, time, ms, offset } = localTime(at);
    const label = labelOf && task !== "" ? `${labelOf(task)} ` : "";
    return `${date}T${time}.${ms}${offset} ${label}${text}\n`;
  });
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(texts, { type: "text/plain" }));
  link.download = `${name}.log`;
  link.click();
  URL.revokeObjectURL(link.href);
}
