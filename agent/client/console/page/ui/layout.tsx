/** @jsxImportSource hono/jsx/dom */
/** The parts that structure a page. */
import type { Child } from "hono/jsx/dom";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { href } from "./location.ts";
import { Badge, Empty } from "./status.tsx";

export type Crumb = { title: string; to: string };

export function Page(props: {
  title: string;
  /** The pages above this page, outermost first. */
  parents?: readonly Crumb[];
  status?: Status;
  description?: Child;
  actions?: Child;
  children?: Child;
}) {
  const { title, parents = [], status, description, actions, children } = props;
  return (
    <div class="page">
      <div class="page-head">
        <div>
          {parents.length === 0 ? null : (
            <nav class="crumbs" aria-label="Breadcrumb">
              {parents.map((parent) => (
                <a key={parent.to} href={parent.to}>
                  {parent.title}
                </a>
              ))}
            </nav>
          )}
          <div class="page-title">
            <h1>{title}</h1>
            {status ? <Badge {...status} /> : null}
          </div>
          {description === undefined ? null : <p class="quiet">{description}</p>}
        </div>
        <div class="actions">{actions}</div>
      </div>
      {children}
    </div>
  );
}

/** The page of an object that does not exist, or no longer does. */
export function NotFound({ what, parent }: { what: string; parent: Crumb }) {
  return (
    <Page title={`${what} not found`} parents={[parent]}>
      <Card>
        <Empty title="Nothing to show">It was removed, or your role cannot see it.</Empty>
      </Card>
    </Page>
  );
}

export type Tab = { id: string; title: string; show: () => Child };

/** Tabs are links, so each has an address: `path` followed by its ID. The first tab is the default. */
export function Tabs(props: {
  path: readonly string[];
  current: string | undefined;
  tabs: readonly Tab[];
}) {
  const { path, current, tabs } = props;
  const selected = tabs.find(({ id }) => id === current) ?? tabs[0];
  return (
    <>
      <nav class="tabs" aria-label="Tabs">
        {tabs.map((tab) => (
          <a
            key={tab.id}
            href={href(...path, tab.id)}
            aria-current={tab === selected ? "page" : undefined}
          >
            {tab.title}
          </a>
        ))}
      </nav>
      <div class="page" key={selected?.id}>
        {selected?.show()}
      </div>
    </>
  );
}

/** A titled section. All content of a page is in cards. */
export function Card({
  title,
  actions,
  children,
}: {
  title?: string;
  actions?: Child;
  children?: Child;
}) {
  return (
    <section class="card">
      {title === undefined ? null : (
        <div class="card-head">
          <h2>{title}</h2>
          <div class="actions">{actions}</div>
        </div>
      )}
      {children}
    </section>
  );
}

/** Puts cards side by side where there is room. */
export function Columns({ children }: { children: Child }) {
  return <div class="columns">{children}</div>;
}

/** Named values in a grid. A fact whose value is undefined is left out. */
export function Facts({ facts }: { facts: readonly (readonly [string, Child])[] }) {
  return (
    <dl class="facts">
      {facts
        .filter(([, value]) => value !== undefined)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** A block of preformatted text, which can be scrolled with the keyboard. */
export function Code({ label, text }: { label: string; text: string }) {
  return (
    <pre class="code" tabindex={0} role="region" aria-label={label}>
      {text}
    </pre>
  );
}
