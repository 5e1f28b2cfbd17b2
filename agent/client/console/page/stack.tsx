/** @jsxImportSource hono/jsx/dom */
/** A stack: its services, and the way back to an earlier revision, with what that would change. */
import { useState } from "hono/jsx/dom";
import type { StackPlan, StackRevisions } from "../messages.ts";
import { Act, ago, may, PlanLines, useAnswer } from "./parts.tsx";
import { ServiceList } from "./services.tsx";
import { ask, store } from "./store.ts";

export function StackPage({ name }: { name: string }) {
  const services = [...store.services.values()].filter(({ stack }) => stack === name);
  return (
    <section>
      <h1>{`Stack ${name}`}</h1>
      <ServiceList services={services} />
      {may("steer") ? (
        <p class="links">
          <a href={`#deploy/${encodeURIComponent(name)}`}>Change its compose file</a>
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

/** `state`: asked for again when it changes. */
function Revisions({ name, state }: { name: string; state: string }) {
  const { answer, problem } = useAnswer<StackRevisions>(
    `stacks/${encodeURIComponent(name)}`,
    state,
  );
  const revisions = answer?.revisions ?? [];
  const newest = revisions.at(-1)?.number;
  if (newest === undefined) {
    return <p class="quiet">{problem || "Only stacks of shoal stack deploy have revisions."}</p>;
  }
  return (
    <ul class="rows">
      {revisions.toReversed().map(({ number, atMs, repeats }) => (
        <li key={number}>
          <b>{number}</b>
          <span>{`${ago(atMs)} ago`}</span>
          <span class="quiet">{repeats === undefined ? "" : `as revision ${repeats}`}</span>
          {number === newest ? <span>as it is now</span> : <Back name={name} revision={number} />}
        </li>
      ))}
    </ul>
  );
}

/** Says what it would change before it can be done. */
export function Back({ name, revision }: { name: string; revision: number }) {
  const [plan, setPlan] = useState<StackPlan | undefined>(undefined);
  const [problem, setProblem] = useState("");
  const look = () => {
    ask(`stacks/${encodeURIComponent(name)}/plan/${revision}`).then(
      (found) => setPlan(found as StackPlan),
      (error: Error) => setProblem(error.message),
    );
  };
  if (!plan) {
    return (
      <span class="act">
        <button type="button" onClick={look}>
          What would change
        </button>
        {problem === "" ? null : <span class="problem">{problem}</span>}
      </span>
    );
  }
  return (
    <div class="plan">
      <PlanLines lines={plan.lines} />
      {plan.lines.length === 0 ? null : (
        <Act
          label={`Back to revision ${revision}`}
          sure="As a new revision, service by service."
          action={{ do: "stack", stack: name, revision }}
        />
      )}
    </div>
  );
}
