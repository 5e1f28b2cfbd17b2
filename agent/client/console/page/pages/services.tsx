/** @jsxImportSource hono/jsx/dom */
/** The page that lists all services, grouped by stack. */
import { useState } from "hono/jsx/dom";
import type { OverviewService } from "../../../../specs/overview.ts";
import { serviceSeverity } from "../../severity.ts";
import { Mark, may, Running, useFirst } from "../ui/parts.tsx";
import { store } from "../ui/store.ts";

const SERVICES_SHOWN = 300;

export function ServicesPage() {
  const [search, setSearch] = useState("");
  const matches = [...store.services.values()]
    .filter(({ name, image, stack }) => `${name} ${image} ${stack ?? ""}`.includes(search))
    .toSorted((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }));
  const [shown, more] = useFirst(matches, SERVICES_SHOWN);
  const stacks = Map.groupBy(shown, ({ stack }) => stack ?? "");
  return (
    <section>
      <h1>Services</h1>
      <input
        type="search"
        id="search"
        placeholder="Search (press /)"
        aria-label="Search services"
        value={search}
        onInput={(event: Event) => setSearch((event.target as HTMLInputElement).value)}
      />
      {may("steer") ? (
        <p class="links">
          <a href="#deploy">Deploy a stack</a>
        </p>
      ) : null}
      {[...stacks]
        .toSorted(([a], [b]) => a.localeCompare(b))
        .map(([stack, services]) => (
          <div key={stack}>
            {stack === "" ? null : (
              <h2>
                <a href={`#stack/${encodeURIComponent(stack)}`}>{`Stack ${stack}`}</a>
              </h2>
            )}
            <ServiceList services={services} />
          </div>
        ))}
      {more}
      {matches.length === 0 ? <p class="quiet">No services found.</p> : null}
    </section>
  );
}

export function ServiceList({ services }: { services: readonly OverviewService[] }) {
  return (
    <ul class="rows services">
      {services.map((service) => (
        <li key={service.id}>
          <Mark severity={serviceSeverity(service)} />
          <a href={`#service/${service.id}`}>{service.name}</a>
          <Running service={service} />
          <span class="quiet">{service.image}</span>
          <span class="quiet">{updateText(service) || service.ports.join(" ")}</span>
        </li>
      ))}
    </ul>
  );
}

/** Describes the progress of an update. Empty if there is none or it has completed. */
export function updateText({ update }: OverviewService): string {
  if (!update || update.state === "completed") return "";
  const labels: Record<string, string> = {
    updating: "update",
    paused: "update paused",
    rollback_started: "rolling back",
    rollback_paused: "rollback paused",
    rollback_completed: "rolled back",
  };
  return `${labels[update.state] ?? update.state}: ${update.updated} of ${update.total}`;
}
