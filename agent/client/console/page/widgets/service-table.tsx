/** @jsxImportSource hono/jsx/dom */
/** Lists services. */
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { serviceStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import { alertOf, Badge, type Column, href, statusRank, Table } from "../ui/index.ts";
import { StackLink } from "./resource-links.tsx";
import { updateStatus } from "./update.tsx";

export function isJob({ mode }: OverviewService): boolean {
  return mode.endsWith("job");
}

export function statusOfService(service: OverviewService): Status {
  return serviceStatus(service, alertOf(service.id));
}

/** Shortens an image digest, which would otherwise be wider than the rest of a table. */
export function shortImage(image: string): string {
  return image.replace(/(sha256:[0-9a-f]{12})[0-9a-f]{52}$/, "$1…");
}

export const SERVICE_COLUMNS = {
  name: {
    title: "Name",
    value: ({ name }) => name,
    cell: ({ id, name }) => <a href={href("service", id)}>{name}</a>,
  },
  status: {
    title: "Status",
    value: (service) => statusRank(statusOfService(service)),
    cell: (service) => <Badge {...statusOfService(service)} />,
  },
  stack: {
    title: "Stack",
    isMinor: true,
    value: ({ stack }) => stack,
    cell: ({ stack }) => <StackLink name={stack} />,
  },
} satisfies Record<string, Column<OverviewService>>;

const COLUMNS: Column<OverviewService>[] = [
  ...Object.values(SERVICE_COLUMNS),
  {
    title: "Replicas",
    value: (service) => (isJob(service) ? undefined : service.wanted),
    cell: (service) =>
      isJob(service) ? (
        <span class="quiet">Job</span>
      ) : (
        `${service.running} / ${service.wanted}${service.mode === "global" ? " (global)" : ""}`
      ),
  },
  { title: "Image", type: "code", isMinor: true, value: ({ image }) => image },
  { title: "Ports", type: "code", isMinor: true, cell: ({ ports }) => portsText(ports) },
  {
    title: "Update",
    isMinor: true,
    value: (service) => updateStatus(service)?.label,
    cell: (service) => {
      const status = updateStatus(service);
      const isRepeated = status?.label === statusOfService(service).label;
      return status && !isRepeated ? <Badge {...status} /> : null;
    },
  },
];

/** A published range can have hundreds of ports. */
function portsText(ports: readonly string[]): string {
  return ports.length > 4 ? `${ports.slice(0, 3).join(" ")} +${ports.length - 3}` : ports.join(" ");
}

export function serviceSearchText(service: OverviewService): string {
  const { name, stack = "", image, mode, ports } = service;
  return `${name} ${stack} ${image} ${mode} ${ports.join(" ")} ${statusOfService(service).label}`;
}

/** `hide` omits the column that is the same in every row. */
export function ServiceTable(props: { services: readonly OverviewService[]; hide?: "stack" }) {
  return (
    <Table
      label="services"
      rows={props.services}
      columns={COLUMNS.filter((column) => !props.hide || column !== SERVICE_COLUMNS.stack)}
      id={({ id }) => id}
      search={serviceSearchText}
      sortBy="Name"
    />
  );
}
