/** @jsxImportSource hono/jsx/dom */
/** Shows the progress of a rolling update, batch by batch, with the errors of tasks that are not running. */
import { count } from "../../cluster-state.ts";
import type { OverviewBatch, OverviewUpdate } from "../../../../specs/overview.ts";
import { taskSeverity } from "../../severity.ts";
import { ago, Mark } from "../ui/parts.tsx";

export function Batches({ update }: { update: OverviewUpdate | undefined }) {
  const batches = update?.batches ?? [];
  if (batches.length === 0) return null;
  return (
    <>
      <h2>{update?.state.startsWith("rollback") ? "Rollback progress" : "Update progress"}</h2>
      <p>{update?.message}</p>
      <ul class="rows batches">
        {batches.map((batch) => (
          <Batch key={String(batch.atMs)} batch={batch} />
        ))}
      </ul>
    </>
  );
}

function Batch({ batch: { atMs, count: all, tasks } }: { batch: OverviewBatch }) {
  return (
    <li>
      <time class="quiet">{`${ago(atMs)} ago`}</time>
      <ul>
        {tasks.map(({ id, name, state, error }) => (
          <li key={id}>
            <Mark severity={taskSeverity({ state })} /> <a href={`#task/${id}`}>{name}</a>{" "}
            {textOf(state, error)}
          </li>
        ))}
        {all > tasks.length ? (
          <li class="quiet">{`and ${count(all - tasks.length, "task")} more`}</li>
        ) : null}
      </ul>
    </li>
  );
}

function textOf(state: string, error: string | undefined): string {
  if (error === undefined) return state;
  return state === "running"
    ? `running; the previous task stopped: ${error}`
    : `${state}: ${error}`;
}
