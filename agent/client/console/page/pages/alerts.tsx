/** @jsxImportSource hono/jsx/dom */
/** The page that lists all alerts, and the checks that could not run. */
import type { UnknownCheck } from "../../../../features/monitoring/health/alert.ts";
import { Card, Empty, href, LinkButton, Page, store, Table } from "../ui/index.ts";
import { AlertList, subjectHref } from "../widgets/alerts.tsx";

const EXPANDED = 2;

/** True if the console is connected and every check has run. */
export function isHealthKnown(): boolean {
  return store.failure === "" && store.health?.unknown.length === 0;
}

export function AlertsPage() {
  const { alerts = [], unknown = [] } = store.health ?? {};
  return (
    <Page
      title="Alerts"
      description="Root causes come first, with their consequences under them."
      actions={<LinkButton label="Notifications and silences" to={href("notifications")} />}
    >
      {alerts.length > 0 ? (
        <AlertList alerts={alerts} expanded={EXPANDED} />
      ) : (
        <Card>
          {isHealthKnown() ? (
            <Empty title="No alerts">
              Nodes, services, jobs, backups, disks and certificates passed their checks.
            </Empty>
          ) : (
            <Empty title="No known alerts">
              Some checks could not run, so there may be problems that are not shown.
            </Empty>
          )}
        </Card>
      )}
      {unknown.length === 0 ? null : <UnknownChecks checks={unknown} />}
    </Page>
  );
}

function UnknownChecks({ checks }: { checks: readonly UnknownCheck[] }) {
  return (
    <Card title="Checks that could not run">
      <Table
        label="unknown checks"
        rows={checks}
        id={({ kinds, subject, reason }) => `${subject?.id} ${kinds.join()} ${reason}`}
        pageSize={10}
        columns={[
          {
            title: "Subject",
            value: ({ subject }) => subject?.name ?? "Cluster",
            cell: ({ subject }) =>
              subject ? <a href={subjectHref(subject)}>{subject.name}</a> : "Cluster",
          },
          { title: "Reason", type: "text", value: ({ reason }) => reason },
          { title: "Checks", type: "text", isMinor: true, value: ({ kinds }) => kinds.join(", ") },
        ]}
      />
    </Card>
  );
}
