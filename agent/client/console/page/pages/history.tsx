/** @jsxImportSource hono/jsx/dom */
/** Shows hosts and services as they were at the selected time, and the changes since. */
import type { Child } from "hono/jsx/dom";
import type { HistoricalCluster, HistoricalObject } from "../../../../event-log/history.ts";
import type { Severity } from "../../severity.ts";
import { stateOf } from "../../severity.ts";
import { Events, EarlierRevision } from "./events.tsx";
import { NAMED_MAX } from "./nodes.tsx";
import { count } from "../../cluster-state.ts";
import { ActionButton, Facts, timeText, useResponse } from "../ui/parts.tsx";
import { store, travelTo } from "../ui/store.ts";

const HOUR_MS = 3_600_000;
/** Labels of the fields to display. Other fields are hidden. */
const NAMES: Record<string, string> = {
  image: "Image",
  replicas: "Desired tasks",
  state: "State",
  availability: "Availability",
  role: "Role",
};

/** Shows a page as it was at the time `atMs`. `kind` is the page's type, such as `hosts` or `service`. */
export function HistoryPage({ kind, id, atMs }: { kind: string; id: string; atMs: number }) {
  const { response, problem } = useResponse<HistoricalCluster>(`past/${atMs / 1_000}`, "");
  if (!response) return <p class="quiet">{problem || "Loading the event log…"}</p>;
  const { nodes, services, beginMs } = response;
  const limit =
    beginMs === undefined || atMs < beginMs
      ? `No data for that time: this manager's event log begins ${beginMs === undefined ? "now" : `at ${timeText(beginMs)}`}.`
      : undefined;
  if (limit !== undefined) return <p class="fix">{limit}</p>;
  switch (kind) {
    case "hosts":
      return <PastHosts nodes={nodes} />;
    case "services":
      return <PastServices title="Services" services={services} />;
    case "stack": {
      const name = decodeURIComponent(id);
      const own = services.filter((service) => store.services.get(service.id)?.stack === name);
      return (
        <>
          <PastServices title={`Stack ${name}`} services={own} />
          <EarlierRevision name={name} sinceMs={atMs} state="" />
        </>
      );
    }
    default: {
      const all = kind === "host" ? nodes : services;
      return <PastObject object={all.find((object) => object.id === id)} id={id} atMs={atMs} />;
    }
  }
}

function PastHosts({ nodes }: { nodes: readonly HistoricalObject[] }) {
  const sorted = sortedByName(nodes);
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
      <RetentionNote text="Task history is not stored. Resource usage is stored for eight hours." />
    </section>
  );
}

function PastServices({
  title,
  services,
}: {
  title: string;
  services: readonly HistoricalObject[];
}) {
  const existingIds = new Set(services.map(({ id }) => id));
  const createdSince =
    title === "Services"
      ? [...store.services.values()].filter(({ id }) => !existingIds.has(id))
      : [];
  return (
    <section>
      <h1>{title}</h1>
      {services.length === 0 ? <p class="quiet">No services existed at that time.</p> : null}
      <ul class="rows">
        {sortedByName(services).map((service) => {
          const { id, name, was, failure } = service;
          return (
            <li key={id}>
              <a href={`#service/${id}`}>{name}</a>
              <span>{was["replicas"] === undefined ? "" : `${was["replicas"]} desired`}</span>
              <span class="quiet">{valueOf("image", was) ?? "image unknown"}</span>
              {failure ? (
                <span class="problem">{`${failure.name} ${failure.text}, at ${timeText(failure.atMs)}`}</span>
              ) : null}
              <span>{sinceText(service)}</span>
            </li>
          );
        })}
      </ul>
      {createdSince.length === 0 ? null : (
        <p>{`Created since then: ${createdSince.map(({ name }) => name).join(", ")}.`}</p>
      )}
      <RetentionNote text="Running task counts are not stored. Tasks that failed in the preceding hour are shown." />
    </section>
  );
}

function PastObject({
  object,
  id,
  atMs,
}: {
  object: HistoricalObject | undefined;
  id: string;
  atMs: number;
}) {
  const name = object?.name ?? store.services.get(id)?.name ?? store.nodes.get(id)?.name ?? id;
  return (
    <section>
      <h1>{name}</h1>
      {object ? <Facts facts={rowsOf(object)} /> : <p>This object did not exist at that time.</p>}
      {object && store.services.has(id) ? <RollbackButtons service={object} /> : null}
      <h2>Events in the preceding hour</h2>
      <Events about={id} since={String((atMs - HOUR_MS) / 1_000)} until={atMs} state="" />
      <h2>Events since then</h2>
      <Events about={id} since={String(atMs / 1_000)} state="" />
    </section>
  );
}

/** Buttons that restore an existing service's earlier image or replica count. */
function RollbackButtons({ service: { id, name, was, is } }: { service: HistoricalObject }) {
  const image = was["image"];
  const replicas = was["replicas"];
  const done = () => travelTo(undefined);
  return (
    <p class="links">
      {image === undefined || valueOf("image", was) === valueOf("image", is ?? {}) ? null : (
        <ActionButton
          label={`Roll back to ${valueOf("image", was)}`}
          confirmation={`Update ${name} to the image it had then, using its update settings?`}
          action={{ do: "image", service: id, image }}
          onDone={done}
        />
      )}
      {replicas === undefined || replicas === is?.["replicas"] ? null : (
        <ActionButton
          label={`Scale back to ${count(Number(replicas), "task")}`}
          confirmation={`Scale from ${is?.["replicas"] ?? "none"} to ${replicas} tasks?`}
          action={{ do: "scale", service: id, replicas: Number(replicas) }}
          onDone={done}
        />
      )}
    </p>
  );
}

function rowsOf({ was, is }: HistoricalObject): (readonly [string, Child])[] {
  return Object.keys({ ...is, ...was }).flatMap((fact) => {
    const name = NAMES[fact];
    if (name === undefined) return [];
    const [before, since] = [valueOf(fact, was), is && valueOf(fact, is)];
    const text = is ? ` (now ${since ?? "none"})` : " (since removed)";
    return [
      [
        name,
        <>
          {before ?? "unknown"}
          {before === since ? null : <span class="quiet">{text}</span>}
        </>,
      ] as const,
    ];
  });
}

function valueOf(name: string, facts: HistoricalObject["was"]): string | undefined {
  const value = facts[name];
  return name === "image" ? value?.replace(/@sha256:[0-9a-f]+$/, "") : value;
}

/**
 * Describes how the object has changed between the selected time (`was`) and now (`is`). An example result is "now 5
 * desired, nginx:2". Returns an empty string if the object is unchanged.
 */
function sinceText({ was, is }: HistoricalObject): string {
  if (!is) return "removed since";
  const others = Object.keys(NAMES)
    .filter((name) => valueOf(name, was) !== valueOf(name, is) && is[name] !== undefined)
    .map((name) => (name === "replicas" ? `${is[name]} desired` : valueOf(name, is)));
  return others.length === 0 ? "" : `now ${others.join(", ")}`;
}

function stateThen({ was }: HistoricalObject): string {
  const { state = "state unknown", availability = "active" } = was;
  return stateOf({ state, availability } as Parameters<typeof stateOf>[0]);
}

function severityThen({ was }: HistoricalObject): Severity {
  if (was["state"] === "down") return "bad";
  return was["state"] === "ready" && was["availability"] === "active" ? "good" : "warning";
}

function sortedByName(objects: readonly HistoricalObject[]): HistoricalObject[] {
  return objects.toSorted((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }));
}

function RetentionNote({ text }: { text: string }) {
  return <p class="quiet">{text}</p>;
}
