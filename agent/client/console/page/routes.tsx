/** @jsxImportSource hono/jsx/dom */
/** Maps addresses to pages. */
import type { Child } from "hono/jsx/dom";
import { AlertsPage } from "./pages/alerts.tsx";
import { NotificationsPage } from "./pages/notifications.tsx";
import { OverviewPage } from "./pages/overview.tsx";

import { EventsPage } from "./pages/events.tsx";
import { HistoryPage } from "./pages/history.tsx";
import { ManagersPage } from "./pages/managers.tsx";
import { NodePage } from "./pages/node.tsx";
import { NodesPage } from "./pages/nodes.tsx";
import { Timeline } from "./pages/timeline.tsx";

import { JobsPage } from "./pages/jobs.tsx";
import { ServicePage } from "./pages/service.tsx";
import { ServicesPage } from "./pages/services.tsx";
import { TaskPage } from "./pages/task.tsx";

import { DeployPage } from "./pages/deploy.tsx";
import { StackPage } from "./pages/stack.tsx";
import { StacksPage } from "./pages/stacks.tsx";

import { BackupsPage, ServiceBackupsPage } from "./pages/backups.tsx";
import { ConfigPage, DataPage } from "./pages/data.tsx";
import { RoutesPage } from "./pages/ingress.tsx";
import { NetworkPage } from "./pages/network.tsx";
import { VolumePage, VolumesPage } from "./pages/volumes.tsx";

import { Button, Card, Empty, NotFound, Page, store, travelTo } from "./ui/index.ts";

type Route = {
  /** The navigation entry that the page belongs to, if it is not the page's own. */
  section?: string;
  /** True if the page can show the state at an earlier time. */
  hasHistory?: true;
  /** `id` and `tab` are the second and third part of the address, or empty. */
  show(id: string, tab: string): Child;
};

const ROUTES = new Map<string, Route>(
  Object.entries({
    "": { show: () => <OverviewPage /> },
    alerts: { show: () => <AlertsPage /> },
    notifications: { show: () => <NotificationsPage /> },

    // Cluster
    nodes: { hasHistory: true, show: () => <NodesPage /> },
    node: { section: "nodes", hasHistory: true, show: (id, tab) => <NodePage id={id} tab={tab} /> },
    managers: { show: () => <ManagersPage /> },
    events: { show: () => <EventsPage /> },

    // Services
    services: { hasHistory: true, show: () => <ServicesPage /> },
    service: {
      section: "services",
      hasHistory: true,
      show: (id, tab) => <ServicePage id={id} tab={tab} />,
    },
    task: { section: "services", show: (id, tab) => <TaskPage id={id} tab={tab} /> },
    jobs: { show: () => <JobsPage /> },

    // Stacks
    stacks: { show: () => <StacksPage /> },
    stack: {
      section: "stacks",
      hasHistory: true,
      show: (name, tab) => <StackPage name={name} tab={tab} />,
    },
    deploy: { section: "stacks", show: (name) => <DeployPage name={name} /> },

    // Resources
    volumes: { show: () => <VolumesPage /> },
    volume: { section: "volumes", show: (name) => <VolumePage name={name} /> },
    backups: {
      show: (name) => (name === "" ? <BackupsPage /> : <ServiceBackupsPage name={name} />),
    },
    secrets: { show: () => <DataPage kind="secret" /> },
    configs: { show: (id) => (id === "" ? <DataPage kind="config" /> : <ConfigPage id={id} />) },
    routes: { show: (tab) => <RoutesPage tab={tab} /> },
    network: { show: () => <NetworkPage /> },
  } satisfies Record<string, Route>),
);

export function sectionOf([kind = ""]: readonly string[]): string {
  return ROUTES.get(kind)?.section ?? kind;
}

export function CurrentPage({ path: [kind = "", id = "", tab = ""] }: { path: readonly string[] }) {
  const route = ROUTES.get(kind);
  if (!route) return <NotFound what="Page" parent={{ title: "Overview", to: "#" }} />;
  const { atMs } = store;
  let page: Child;
  if (atMs === undefined || kind === "events") page = route.show(id, tab);
  else if (route.hasHistory)
    page = <HistoryPage key={String(atMs)} kind={kind} id={id} atMs={atMs} />;
  else page = <NoHistory />;
  return (
    <>
      {atMs === undefined || kind === "events" ? null : <Timeline />}
      <div key={`${kind}/${id}`}>{page}</div>
    </>
  );
}

function NoHistory() {
  return (
    <Page title="No history">
      <Card>
        <Empty title="This page shows only the present">
          <Button label="Show the present" onClick={() => travelTo(undefined)} />
        </Empty>
      </Card>
    </Page>
  );
}
