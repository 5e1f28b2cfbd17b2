/** @jsxImportSource hono/jsx/dom */
/** The console's entry point in the browser: routing, navigation and keyboard shortcuts. */
import { render, useLayoutEffect, useState } from "hono/jsx/dom";
import { DeployPage } from "./pages/deploy.tsx";
import { EventsPage } from "./pages/events.tsx";
import { HostPage } from "./pages/node.tsx";
import { HostsPage } from "./pages/nodes.tsx";
import { currentAlerts, AlertsPage } from "./pages/alerts.tsx";
import { ManagersPage } from "./pages/managers.tsx";
import { NetworkPage } from "./pages/network.tsx";
import { HistoryPage } from "./pages/history.tsx";
import { accessText } from "./ui/parts.tsx";
import { ServicePage } from "./pages/service.tsx";
import { ServicesPage } from "./pages/services.tsx";
import { StackPage } from "./pages/stack.tsx";
import { TaskPage } from "./pages/tasks.tsx";
import { followCluster, store, travelTo } from "./ui/store.ts";
import { Timeline } from "./pages/timeline.tsx";

const PAGES = [
  { at: "", name: "Alerts" },
  { at: "hosts", name: "Hosts" },
  { at: "services", name: "Services" },
  { at: "managers", name: "Managers" },
  { at: "events", name: "Events" },
  { at: "network", name: "Network" },
] as const;

/** Returns a value that changes every ten seconds. Components use it to reload data that the server does not push. */
function tenSeconds(): string {
  return String(Math.floor(Date.now() / 10_000));
}

/** Pages that can show the state at an earlier time. */
const HISTORY_PAGES = new Set(["hosts", "host", "services", "service", "stack"]);

function CurrentPage({ kind, id }: { kind: string; id: string }) {
  const { atMs } = store;
  if (atMs !== undefined && kind !== "events") {
    if (HISTORY_PAGES.has(kind))
      return <HistoryPage key={kind + id + atMs} kind={kind} id={id} atMs={atMs} />;
    return <p>This page has no history. Return to the present to see it.</p>;
  }
  switch (kind) {
    case "hosts":
      return <HostsPage />;
    case "host":
      return <HostPage key={id} id={id} />;
    case "services":
      return <ServicesPage />;
    case "service":
      return <ServicePage key={id} id={id} />;
    case "stack":
      return <StackPage key={id} name={decodeURIComponent(id)} />;
    case "deploy":
      return <DeployPage key={id} name={decodeURIComponent(id)} />;
    case "task":
      return <TaskPage key={id} id={id} />;
    case "events":
      return <EventsPage state={tenSeconds()} />;
    case "managers":
      return <ManagersPage state={tenSeconds()} />;
    case "network":
      return <NetworkPage state={tenSeconds()} />;
    default:
      return <AlertsPage />;
  }
}

function Console() {
  const [, setCount] = useState(0);
  const [at, setAt] = useState(location.hash.slice(1));
  useLayoutEffect(() => {
    followCluster(() => setCount((count) => count + 1));
    addEventListener("hashchange", () => {
      setAt(location.hash.slice(1));
      scrollTo(0, 0);
    });
    addEventListener("keydown", onKey);
  }, []);
  const [kind = "", id = ""] = at.split("/");
  const isPast = store.atMs !== undefined;
  const count = currentAlerts().length;
  document.title = count > 0 ? `(${count}) shoal` : "shoal";
  const section =
    {
      host: "hosts",
      service: "services",
      stack: "services",
      deploy: "services",
      task: "services",
    }[kind] ?? kind;
  return (
    <>
      <header>
        <nav aria-label="Pages">
          {PAGES.map(({ at: to, name }, index) => (
            <a
              key={to}
              href={`#${to}`}
              aria-current={section === to ? "page" : undefined}
              title={`Key ${index + 1}`}
              onClick={() => to === "" && isPast && travelTo(undefined)}
            >
              {name}
              {to === "" && count > 0 ? <span class="count">{count}</span> : null}
            </a>
          ))}
        </nav>
      </header>
      {store.failure === "" ? null : (
        <p class="failure" role="alert">
          {`This view may be out of date. ${store.failure}`}
        </p>
      )}
      {isPast || kind === "events" ? <Timeline state={tenSeconds()} /> : null}
      <main class={isPast ? "past" : ""}>
        {store.isReady ? <CurrentPage kind={kind} id={id} /> : <p class="quiet">Loading…</p>}
        {accessText === "" ? null : <footer class="quiet">{accessText}</footer>}
      </main>
    </>
  );
}

/**
 * Handles keyboard shortcuts:
 * - Keys 1 to 6 select a page.
 * - `/` focuses the search box.
 * - Escape leaves the focused field. If no field has the focus, it returns from a past time to the present. If the
 *   present is already shown, it goes back to the previous page.
 */
function onKey(event: KeyboardEvent): void {
  const { target, key } = event;
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  // Ignore shortcuts while the embedded terminal has the focus, because its shell needs every key.
  if (target instanceof Element && target.closest(".screen")) return;
  const isField =
    target instanceof HTMLInputElement ||
    target instanceof HTMLSelectElement ||
    target instanceof HTMLTextAreaElement;
  if (key === "Escape") {
    if (isField) target.blur();
    else if (store.atMs !== undefined) travelTo(undefined);
    else history.back();
    return;
  }
  if (isField) return;
  const page = PAGES[Number(key) - 1];
  if (page?.at === "") travelTo(undefined);
  if (page) location.hash = page.at;
  if (key !== "/") return;
  const search = document.querySelector<HTMLInputElement>("input[type=search]");
  if (!search) return;
  event.preventDefault();
  search.focus();
}

const root = document.getElementById("console");
if (root) render(<Console />, root);
