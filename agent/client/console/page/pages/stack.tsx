/** @jsxImportSource hono/jsx/dom */
/** The page of one stack: its services, and its revisions with a preview of each rollback. */
import { useState } from "hono/jsx/dom";
import type { StackPlan, StackRevisions } from "../../messages/stacks.ts";
import { ActionButton, ago, may, PlanLines, useResponse } from "../ui/parts.tsx";
import { ServiceTable } from "../widgets/service-table.tsx";
import { ask, store } from "../ui/store.ts";

export function StackPage({ name }: { name: string }) {
  const services = [...store.services.values()].filter(({ stack }) => stack === name);
  return (
    <section>
      <h1>{`Stack ${name}`}</h1>
      <ServiceTable services={services} />
      {may("steer") ? (
        <p class="links">
          <a href={`#deploy/${encodeURIComponent(name)}`}>Edit Compose file</a>
        </p>
      ) : null}
      <h2>Revisions</h2>
      <Revisions
        name={name}
        state={services.map(({ image, wanted }) => image + wanted).join(" ")}
      />
    </section>
  );
}

/** Lists the stack's revisions, and reloads them whenever `state` changes. */
function Revisions({ name, state }: { name: string; state: string }) {
  const { response, problem } = useResponse<StackRevisions>(
    `stacks/${encodeURIComponent(name)}`,
    state,
  );
  const revisions = response?.revisions ?? [];
  const newest = revisions.at(-1)?.number;
  if (newest === undefined) {
    return (
      <p class="quiet">
        {problem || 'Only stacks deployed with "shoal stack deploy" have revisions.'}
      </p>
    );
  }
  return (
    <ul class="rows">
      {revisions.toReversed().map(({ number, atMs, repeats }) => (
        <li key={number}>
          <b>{number}</b>
          <span>{`${ago(atMs)} ago`}</span>
          <span class="quiet">{repeats === undefined ? "" : `same as revision ${repeats}`}</span>
          {number === newest ? (
            <span>current</span>
          ) : (
            <RollbackButton name={name} revision={number} />
          )}
        </li>
      ))}
    </ul>
  );
}

/** A rollback button that previews the changes first. */
export function RollbackButton({ name, revision }: { name: string; revision: number }) {
  const [plan, setPlan] = useState<StackPlan | undefined>(undefined);
  const [problem, setProblem] = useState("");
  const preview = () => {
    ask(`stacks/${encodeURIComponent(name)}/plan/${revision}`).then(
      (response) => setPlan(response as StackPlan),
      (error: Error) => setProblem(error.message),
    );
  };
  if (!plan) {
    return (
      <span class="act">
        <button type="button" onClick={preview}>
          Preview changes
        </button>
        {problem === "" ? null : <span class="problem">{problem}</span>}
      </span>
    );
  }
  return (
    <div class="plan">
      <PlanLines lines={plan.lines} />
      {plan.lines.length === 0 ? null : (
        <ActionButton
          label={`Roll back to revision ${revision}`}
          confirmation="Deploy this revision again, as a new revision?"
          action={{ do: "stack", stack: name, revision }}
        />
      )}
    </div>
  );
}
