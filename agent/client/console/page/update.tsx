/** @jsxImportSource hono/jsx/dom */
/** An update that is not over: what it has begun together, batch by batch, and why some of it does not run. */
import { count } from "../cluster-state.ts";
import type { PictureBatch, PictureUpdate } from "../../../specs/overview.ts";
import { taskSeverity } from "../severity.ts";
import { ago, Mark } from "./parts.tsx";

export function Batches({ update }: { update: PictureUpdate | undefined }) {
  const batches = update?.batches ?? [];
  if (batches.length === 0) return null;
  return (
    <>
      <h2>{update?.state.startsWith("rollback") ? "The way back" : "The update"}</h2>
      <p>{update?.message}</p>
      <ul class="rows batches">
        {batches.map((batch) => (
          <Batch key={String(batch.atMs)} batch={batch} />
        ))}
      </ul>
    </>
  );
}

function Batch({ batch: { atMs, count: all, tasks } }: { batch: PictureBatch }) {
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
  return state === "running" ? `running, after one that ended: ${error}` : `${state}: ${error}`;
}
