/** @jsxImportSource hono/jsx/dom */
/** The sidebar, which names the cluster and the user. On narrow screens it is a bar with a menu. */
import { useLayoutEffect, useState } from "hono/jsx/dom";
import { ROLE_DESCRIPTIONS, roleName } from "../../../specs/access.ts";
import { href, session, store, travelTo } from "./ui/index.ts";

const GROUPS: readonly (readonly [title: string, entries: Record<string, string>])[] = [
  ["", { "": "Overview", alerts: "Alerts" }],
  ["Workloads", { stacks: "Stacks", services: "Services", jobs: "Jobs" }],
  ["Data", { volumes: "Volumes", backups: "Backups", secrets: "Secrets", configs: "Configs" }],
  ["Traffic", { routes: "Routes", network: "Network" }],
  [
    "Cluster",
    { nodes: "Nodes", managers: "Managers", events: "Events", notifications: "Notifications" },
  ],
];

/** The pages of the keys 1 to 6. */
export const SHORTCUTS = ["alerts", "nodes", "services", "managers", "events", "network"];

/** Opens the overview and the alerts in the present, because they have no history. */
export function leaveHistoryFor(section: string): void {
  if (section === "" || section === "alerts") travelTo(undefined);
}

function AlertCount() {
  const alerts = store.health?.alerts ?? [];
  if (alerts.length === 0) return null;
  const isCritical = alerts.some(({ severity }) => severity === "critical");
  return <span class={isCritical ? "count critical" : "count warning"}>{alerts.length}</span>;
}

export function Navigation({ section }: { section: string }) {
  const [isOpen, setOpen] = useState(false);
  useLayoutEffect(() => setOpen(false), [section]);
  const { cluster, endpoint, name, access, stacks, isReadOnly } = session;
  return (
    <header class={isOpen ? "sidebar open" : "sidebar"}>
      <div class="identity">
        <svg viewBox="0 0 16 16" aria-hidden="true">
          <path d="M1 4h8l3 3 3-3v8l-3-3-3 3H1l3-4z" />
        </svg>
        <div title={endpoint}>
          <strong>{cluster}</strong>
          <small>{`shoal ${store.cluster?.version ?? ""}`}</small>
        </div>
        <button
          type="button"
          class="button menu"
          aria-expanded={isOpen}
          onClick={() => setOpen(!isOpen)}
        >
          Menu
          <AlertCount />
        </button>
      </div>
      <nav aria-label="Pages">
        {GROUPS.map(([title, entries]) => (
          <div key={title}>
            {title === "" ? null : <small>{title}</small>}
            {Object.entries(entries).map(([to, text]) => (
              <a
                key={to}
                href={href(to)}
                aria-current={section === to ? "page" : undefined}
                onClick={() => {
                  leaveHistoryFor(to);
                  setOpen(false);
                }}
              >
                {text}
                {to === "alerts" ? <AlertCount /> : null}
              </a>
            ))}
          </div>
        ))}
      </nav>
      <div class="user" title={`This role can ${ROLE_DESCRIPTIONS[access]}.`}>
        <strong>{name}</strong>
        <small>{`Role: ${roleName(access)}${isReadOnly ? " (read-only)" : ""}`}</small>
        {stacks ? <small>{`Stacks: ${stacks.join(", ")}`}</small> : null}
      </div>
    </header>
  );
}
