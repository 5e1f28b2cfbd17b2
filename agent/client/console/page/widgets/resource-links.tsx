/** @jsxImportSource hono/jsx/dom */
/** Links from volumes, secrets, configs, routes and networks to the objects that they belong to. */
import { serviceStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import { alertOf, Badge, href, store, Time } from "../ui/index.ts";

const LINKS_SHOWN_MAX = 3;

/** A link without `to` is shown as text, because its object is gone or hidden from the user. */
export type Link = { title: string; to?: string | undefined };

export const None = ({ text = "–" }: { text?: string }) => <span class="quiet">{text}</span>;

export function Links({ links, max = LINKS_SHOWN_MAX }: { links: readonly Link[]; max?: number }) {
  if (links.length === 0) return <None />;
  return (
    <span>
      {links.slice(0, max).map(({ title, to }, index) => (
        <span key={title}>
          {index === 0 ? "" : ", "}
          {to === undefined ? title : <a href={to}>{title}</a>}
        </span>
      ))}
      {links.length > max ? ` and ${links.length - max} more` : ""}
    </span>
  );
}

export const serviceLink = ({ id, name }: { id: string; name: string }): Link => ({
  title: name,
  to: href("service", id),
});

/** Indexes the services once, and returns a function that finds a service's page by its name. */
export function serviceAddresses(): (name: string) => string | undefined {
  const addresses = new Map(
    [...store.services.values()].map(({ id, name }) => [name, href("service", id)]),
  );
  return (name) => addresses.get(name);
}

export function ServiceWithStatus({ service }: { service: OverviewService }) {
  return (
    <div>
      <a href={href("service", service.id)}>{service.name}</a>{" "}
      <Badge {...serviceStatus(service, alertOf(service.id))} />
    </div>
  );
}

export function StackLink({ name }: { name: string | undefined }) {
  return name === undefined ? <None /> : <a href={href("stack", name)}>{name}</a>;
}

export function NodeLink({ id, name }: { id: string; name: string }) {
  return store.nodes.has(id) ? <a href={href("node", id)}>{name}</a> : <span>{name}</span>;
}

/** Shows one of the API's RFC 3339 times, or `none` if there is no time. */
export function ApiTime({ time, none = "–" }: { time: string | undefined; none?: string }) {
  return time === undefined ? <None text={none} /> : <Time atMs={Date.parse(time)} />;
}
