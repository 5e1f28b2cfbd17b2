/** @jsxImportSource hono/jsx/dom */
/** The list of stacks. */
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { serviceStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import type { StackRow } from "../../messages/stacks.ts";
import {
  alertOf,
  Badge,
  Card,
  Empty,
  href,
  LinkButton,
  Loading,
  may,
  Notice,
  Page,
  statusRank,
  store,
  Table,
  Time,
  useEvery,
} from "../ui/index.ts";

const RELOAD_MS = 3_000;

/** Combines the outcome of the stack's deployment with the current state of its services. */
export function stackStatus(
  services: readonly OverviewService[],
  row: StackRow | undefined,
): Status {
  if (row?.outcome === "deploying") return { level: "progress", label: "Deploying" };
  const [worst] = services
    .map((service) => serviceStatus(service, alertOf(service.id)))
    .sort((a, b) => statusRank(a) - statusRank(b));
  if (worst?.level === "critical") return { ...worst, label: "Degraded" };
  if (row?.outcome === "failed") return { level: "warning", label: "Deployment failed" };
  if (worst?.level === "warning") return { ...worst, label: "Degraded" };
  if (row?.outcome === "canary") return { level: "progress", label: "Canary waiting" };
  if (row && services.length < row.serviceCount && row.settledCount < row.serviceCount)
    return { level: "warning", label: "Services missing" };
  if (worst?.level === "healthy") return { level: "healthy", label: "Healthy" };
  return worst ?? { level: "unknown", label: "Unknown" };
}

/** Counts the tasks of the services that run continuously. */
export function taskCountText(services: readonly OverviewService[]): string {
  const counted = services.filter(({ mode }) => !mode.endsWith("job"));
  const sum = (field: "running" | "wanted") =>
    counted.reduce((total, service) => total + service[field], 0);
  return `${sum("running")} / ${sum("wanted")}`;
}

export function StacksPage() {
  const { response, problem } = useEvery<StackRow[]>("stacks", RELOAD_MS);
  const known = new Map(response?.map((row) => [row.name, row]));
  const groups = Map.groupBy(store.services.values(), ({ stack }) => stack ?? "");
  const names = new Set([...known.keys(), ...groups.keys()].filter((name) => name !== ""));
  const stacks = [...names].map((name) => {
    const [services, row] = [groups.get(name) ?? [], known.get(name)];
    return { name, services, row, status: stackStatus(services, row) };
  });
  const noRevision = <span class="quiet">{response ? "none" : "unknown"}</span>;
  return (
    <Page
      title="Stacks"
      actions={
        may("steer") ? <LinkButton label="Deploy a stack" tone="primary" to="#deploy" /> : null
      }
    >
      {problem === "" || store.failure !== "" ? null : (
        <Notice level="warning" title="Revisions are not available">
          {problem}
        </Notice>
      )}
      <Card>
        {response === undefined && problem === "" ? (
          <Loading />
        ) : (
          <Table
            label="stacks"
            rows={stacks}
            id={({ name }) => name}
            search={({ name, status }) => `${name} ${status.label}`}
            sortBy="Name"
            empty={
              <Empty title="No stacks">
                A stack is the set of services of a Compose file. Deploy one here, or with "shoal
                deploy".
              </Empty>
            }
            columns={[
              {
                title: "Name",
                value: ({ name }) => name,
                cell: ({ name }) => <a href={href("stack", name)}>{name}</a>,
              },
              {
                title: "Status",
                value: ({ status }) => statusRank(status),
                cell: ({ status }) => <Badge {...status} />,
              },
              { title: "Services", type: "number", value: ({ services }) => services.length },
              {
                title: "Tasks",
                type: "number",
                isMinor: true,
                value: ({ services }) => taskCountText(services),
              },
              {
                title: "Revision",
                type: "number",
                isMinor: true,
                value: ({ row }) => row?.revision,
                cell: ({ row }) => row?.revision ?? noRevision,
              },
              {
                title: "Updated",
                isMinor: true,
                value: ({ row }) => row?.updatedAtMs,
                cell: ({ row }) => <Time atMs={row?.updatedAtMs} />,
              },
            ]}
          />
        )}
      </Card>
    </Page>
  );
}
