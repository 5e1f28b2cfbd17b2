/** @jsxImportSource hono/jsx/dom */
/** Hosts and services as they were at the time that is chosen, and what is another way since. */
import type { Child } from "hono/jsx/dom";
import type { PastCluster, PastObject } from "../../../event-log/history.ts";
import type { Severity } from "../severity.ts";
import { stateOf } from "../severity.ts";
import { Events, Then } from "./events.tsx";
import { NAMED_MAX } from "./hosts.tsx";
import { count } from "../cluster-state.ts";
import { Act, Facts, timeText, useAnswer } from "./parts.tsx";
import { store, travelTo } from "./store.ts";

const HOUR_MS = 3_600_000;
/** Names of facts for people; the others are not shown. */
const NAMES: Record<string, string> = {
  image: "Image",
  replicas: "Tasks wanted",
  state: "State",
  availability: "Availability",
  role: "Role",
};

/** `kind`: of the page that is shown otherwise. */
export function PastPage({ kind, id, atMs }: { kind: string; id: string; atMs: number }) {
  const { answer, problem } = useAnswer<PastCluster>(`past/${atMs / 1_000}`, "");
  if (!answer) return <p class="quiet">{problem || "Reading the journal…"}</p>;
  const { nodes, services, beginMs } = answer;
  const limit =
    beginMs === undefined || atMs < beginMs
      ? `The journal of this manager begins ${beginMs === undefined ? "now" : `at ${timeText(beginMs)}`}: of the time before nothing is known.`
      : undefined;
  if (limit !== undefined) return <p class="fix">{limit}</p>;
  switch (kind) {
    case "hosts":
      return <PastHosts nodes={nodes} />;
    case "services":
      return <PastServices title="Services" services={services} />;
    case "stack": {
      const name = decodeURIComponent(id);
      const own = services.filter((one) => store.services.get(one.id)?.stack === name);
      return (
        <>
          <PastServices title={`Stack ${name}`} services={own} />
          <Then name={name} sinceMs={atMs} state="" />
        </>
      );
    }
    default: {
      const all = kind === "host" ? nodes : services;
      return <PastOne object={all.find((one) => one.id === id)} id={id} atMs={atMs} />;
    }
  }
}

function PastHosts({ nodes }: { nodes: readonly PastObject[] }) {
  const sorted = inOrder(nodes);
  const isSmall = nodes.length > NAMED_MAX;
  return (
    <section>
      <h1>Hosts</h1>
      <ul class={isSmall ? "cells small" : "cells"}>
        {sorted.map((node) => {
          const texts = [node.name, stateThen(node), sinceText(node)];
          const all = texts.filter((text) => text !== "").join(", ");
          return (
            <li key={node.id}>
              <a
                class={`cell ${severityThen(node)}`}
                href={`#host/${node.id}`}
                title={all}
                aria-label={all}
              >
                {isSmall ? null : (
                  <>
                    <b>{texts[0]}</b>
                    <span>{texts[1]}</span>
                    <span>{texts[2]}</span>
                  </>
                )}
              </a>
            </li>
          );
        })}
      </ul>
      <Unkept what="Tasks, and what hosts used more than eight hours ago, are not kept." />
    </section>
  );
}

function PastServices({ title, services }: { title: string; services: readonly PastObject[] }) {
  const there = new Set(services.map(({ id }) => id));
  const made =
    title === "Services" ? [...store.services.values()].filter(({ id }) => !there.has(id)) : [];
  return (
    <section>
      <h1>{title}</h1>
      {services.length === 0 ? <p class="quiet">There were none.</p> : null}
      <ul class="rows">
        {inOrder(services).map((service) => {
          const { id, name, was, failure } = service;
          return (
            <li key={id}>
              <a href={`#service/${id}`}>{name}</a>
              <span>{was["replicas"] === undefined ? "" : `${was["replicas"]} wanted`}</span>
              <span class="quiet">{valueOf("image", was) ?? "its image is not known"}</span>
              {failure ? (
                <span class="problem">{`${failure.name} ${failure.text}, at ${timeText(failure.atMs)}`}</span>
              ) : null}
              <span>{sinceText(service)}</span>
            </li>
          );
        })}
      </ul>
      {made.length === 0 ? null : (
        <p>{`Made since then: ${made.map(({ name }) => name).join(", ")}.`}</p>
      )}
      <Unkept what="How many tasks ran is not kept; those that failed in the hour before are named." />
    </section>
  );
}

function PastOne({
  object,
  id,
  atMs,
}: {
  object: PastObject | undefined;
  id: string;
  atMs: number;
}) {
  const name = object?.name ?? store.services.get(id)?.name ?? store.nodes.get(id)?.name ?? id;
  return (
    <section>
      <h1>{name}</h1>
      {object ? <Facts facts={rowsOf(object)} /> : <p>It was not there then.</p>}
      {object && store.services.has(id) ? <WayBack service={object} /> : null}
      <h2>In the hour before</h2>
      <Events about={id} since={String((atMs - HOUR_MS) / 1_000)} until={atMs} state="" />
      <h2>Since then</h2>
      <Events about={id} since={String(atMs / 1_000)} state="" />
    </section>
  );
}

/** Of a service that is still there: what differs can be made as it was. */
function WayBack({ service: { id, name, was, is } }: { service: PastObject }) {
  const image = was["image"];
  const replicas = was["replicas"];
  const done = () => travelTo(undefined);
  return (
    <p class="links">
      {image === undefined || valueOf("image", was) === valueOf("image", is ?? {}) ? null : (
        <Act
          label={`Back to ${valueOf("image", was)}`}
          sure={`${name} gets the image that it had then, by its update settings.`}
          action={{ do: "image", service: id, image }}
          onDone={done}
        />
      )}
      {replicas === undefined || replicas === is?.["replicas"] ? null : (
        <Act
          label={`Back to ${count(Number(replicas), "task")}`}
          sure={`From ${is?.["replicas"] ?? "none"} to ${replicas} tasks.`}
          action={{ do: "scale", service: id, replicas: Number(replicas) }}
          onDone={done}
        />
      )}
    </p>
  );
}

function rowsOf({ was, is }: PastObject): (readonly [string, Child])[] {
  return Object.keys({ ...is, ...was }).flatMap((fact) => {
    const name = NAMES[fact];
    if (name === undefined) return [];
    const [before, since] = [valueOf(fact, was), is && valueOf(fact, is)];
    const text = is ? ` (now ${since ?? "none"})` : " (gone now)";
    return [
      [
        name,
        <>
          {before ?? "not known"}
          {before === since ? null : <span class="quiet">{text}</span>}
        </>,
      ] as const,
    ];
  });
}

function valueOf(name: string, facts: PastObject["was"]): string | undefined {
  const value = facts[name];
  return name === "image" ? value?.replace(/@sha256:[0-9a-f]+$/, "") : value;
}

/** `now 5 wanted, nginx:2`; empty when it is as it was. */
function sinceText({ was, is }: PastObject): string {
  if (!is) return "removed since";
  const others = Object.keys(NAMES)
    .filter((name) => valueOf(name, was) !== valueOf(name, is) && is[name] !== undefined)
    .map((name) => (name === "replicas" ? `${is[name]} wanted` : valueOf(name, is)));
  return others.length === 0 ? "" : `now ${others.join(", ")}`;
}

function stateThen({ was }: PastObject): string {
  const { state = "state not known", availability = "active" } = was;
  return stateOf({ state, availability } as Parameters<typeof stateOf>[0]);
}

function severityThen({ was }: PastObject): Severity {
  if (was["state"] === "down") return "bad";
  return was["state"] === "ready" && was["availability"] === "active" ? "good" : "warning";
}

function inOrder(objects: readonly PastObject[]): PastObject[] {
  return objects.toSorted((one, other) =>
    one.name.localeCompare(other.name, undefined, { numeric: true }),
  );
}

function Unkept({ what }: { what: string }) {
  return <p class="quiet">{what}</p>;
}
