/** @jsxImportSource hono/jsx/dom */
/** Shows nodes and services as they were at the selected time, and the changes since. */
import type { Child } from "hono/jsx/dom";
import { plural } from "../../../../../core/text.ts";
import type {
  HistoricalCluster,
  HistoricalObject,
} from "../../../../features/monitoring/event-log/history.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { nodeStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewNode } from "../../../../specs/overview.ts";
import type { StackRevisions } from "../../messages/stacks.ts";
import {
  ActionButton,
  Badge,
  Card,
  type Column,
  Empty,
  Facts,
  href,
  Loaded,
  Page,
  statusRank,
  store,
  Table,
  timeText,
  travelTo,
  useResponse,
} from "../ui/index.ts";
import { Events } from "../widgets/events.tsx";
import { RollbackButton } from "../widgets/plan.tsx";

const HOUR_MS = 3_600_000;
/** Labels of the fields to display. Other fields are hidden. */
const FIELDS = {
  image: "Image",
  replicas: "Replicas",
  state: "State",
  availability: "Availability",
  role: "Role",
};

type HistoryProps = { kind: string; id: string; atMs: number };

/** Shows a page as it was at the time `atMs`. `kind` is the first part of its address, such as `nodes` or `service`. */
export function HistoryPage(props: HistoryProps) {
  const { kind, id, atMs } = props;
  const result = useResponse<HistoricalCluster>(`past/${atMs / 1_000}`);
  const { nodes = [], services = [], beginMs } = result.response ?? {};
  const isRecorded = beginMs !== undefined && beginMs <= atMs;
  const object = (kind === "node" ? nodes : services).find((each) => each.id === id);
  const current = store.services.get(id) ?? store.nodes.get(id);
  const title = { nodes: "Nodes", services: "Services" }[kind] ?? (object ?? current)?.name ?? id;
  const content = () => {
    if (!isRecorded) return <NotRecorded beginMs={beginMs} />;
    if (kind === "nodes") return <PastNodes nodes={nodes} />;
    if (kind === "services") return <PastServices services={services} />;
    if (kind === "stack") return <PastStack services={services} name={id} atMs={atMs} />;
    return <PastObject object={object} id={id} atMs={atMs} />;
  };
  const canRestore = isRecorded && object !== undefined && store.services.has(id);
  return (
    <Page
      title={title}
      status={{ level: "progress", label: `As of ${timeText(atMs)}` }}
      actions={canRestore ? <RestoreButtons service={object} /> : null}
    >
      <Loaded result={result} show={content} />
    </Page>
  );
}

function NotRecorded({ beginMs }: { beginMs: number | undefined }) {
  return (
    <Card>
      <Empty title="No data for that time">
        {beginMs === undefined
          ? "This manager's event log is empty."
          : `This manager's event log begins at ${timeText(beginMs)}.`}
      </Empty>
    </Card>
  );
}

function nameColumn(page: "node" | "service"): Column<HistoricalObject> {
  return {
    title: "Name",
    value: ({ name }) => name,
    cell: ({ id, name }) => <a href={href(page, id)}>{name}</a>,
  };
}

function fieldColumn(field: keyof typeof FIELDS): Column<HistoricalObject> {
  return { title: FIELDS[field], value: ({ was }) => valueOf(field, was) ?? "unknown" };
}

const SINCE_COLUMN: Column<HistoricalObject> = {
  title: "Since then",
  type: "text",
  value: (object) => sinceText(object) || undefined,
};

function searchText(object: HistoricalObject): string {
  return [object.name, ...Object.values(object.was), sinceText(object)].join(" ");
}

function PastNodes({ nodes }: { nodes: readonly HistoricalObject[] }) {
  return (
    <Card>
      <Table
        label="nodes"
        rows={nodes}
        id={({ id }) => id}
        search={searchText}
        sortBy="Name"
        empty={<Empty title="No nodes existed at that time" />}
        columns={[
          nameColumn("node"),
          {
            title: "Status",
            value: (node) => statusRank(statusThen(node)),
            cell: (node) => <Badge {...statusThen(node)} />,
          },
          { ...fieldColumn("role"), isMinor: true },
          { ...fieldColumn("availability"), isMinor: true },
          SINCE_COLUMN,
        ]}
      />
      <small>Task history is not stored. Resource usage is stored for eight hours.</small>
    </Card>
  );
}

function ServicesThen({ services }: { services: readonly HistoricalObject[] }) {
  return (
    <Card>
      <Table
        label="services"
        rows={services}
        id={({ id }) => id}
        search={searchText}
        sortBy="Name"
        empty={<Empty title="No services existed at that time" />}
        columns={[
          nameColumn("service"),
          {
            title: FIELDS.replicas,
            type: "number",
            value: ({ was }) => (was["replicas"] ? Number(was["replicas"]) : undefined),
          },
          { ...fieldColumn("image"), type: "code" },
          {
            title: "Failure in the preceding hour",
            type: "text",
            value: ({ failure }) => failure?.atMs,
            cell: ({ failure }) =>
              failure ? (
                <span class="problem">{`${failure.name} ${failure.text}, at ${timeText(failure.atMs)}`}</span>
              ) : null,
          },
          SINCE_COLUMN,
        ]}
      />
      <small>The number of running tasks is not stored.</small>
    </Card>
  );
}

function PastServices({ services }: { services: readonly HistoricalObject[] }) {
  const existed = new Set(services.map(({ id }) => id));
  const created = [...store.services.values()].filter(({ id }) => !existed.has(id));
  return (
    <>
      <ServicesThen services={services} />
      {created.length === 0 ? null : (
        <Card title="Created since then">
          <Table
            label="new services"
            rows={created}
            id={({ id }) => id}
            sortBy="Name"
            pageSize={10}
            columns={[
              { title: "Name", value: ({ name }) => name },
              { title: "Current image", type: "code", value: ({ image }) => image },
            ]}
          />
        </Card>
      )}
    </>
  );
}

function PastStack(props: { services: readonly HistoricalObject[]; name: string; atMs: number }) {
  const { services, name, atMs } = props;
  return (
    <>
      <Card title="Revision at that time">
        <EarlierRevision name={name} atMs={atMs} />
      </Card>
      <ServicesThen
        services={services.filter(({ id }) => store.services.get(id)?.stack === name)}
      />
    </>
  );
}

/** Shows the revision that a stack had at `atMs`, with a button to roll back to it. */
export function EarlierRevision({ name, atMs }: { name: string; atMs: number }) {
  const { response, problem } = useResponse<StackRevisions>(`stacks/${encodeURIComponent(name)}`);
  if (!response) return <span class="quiet">{problem || "Loading…"}</span>;
  const revision = response.revisions.findLast((each) => each.atMs <= atMs);
  if (!revision) return <span class="quiet">No stored revision</span>;
  const isCurrent = revision === response.revisions.at(-1);
  return (
    <div class="actions">
      <span>{`Revision ${revision.number}${isCurrent ? ", which is still current" : ""}`}</span>
      {isCurrent ? null : (
        <RollbackButton key={String(revision.number)} name={name} revision={revision.number} />
      )}
    </div>
  );
}

function PastObject(props: { object: HistoricalObject | undefined; id: string; atMs: number }) {
  const { object, id, atMs } = props;
  return (
    <>
      <Card>
        {object ? (
          <Facts facts={factsOf(object)} />
        ) : (
          <Empty title="It did not exist at that time" />
        )}
      </Card>
      <Card title="Events in the preceding hour">
        <Events about={id} since={String((atMs - HOUR_MS) / 1_000)} untilMs={atMs} />
      </Card>
      <Card title="Events since then">
        <Events about={id} since={String(atMs / 1_000)} />
      </Card>
    </>
  );
}

/** Buttons that restore an existing service's earlier image or replica count. */
function RestoreButtons({ service: { id, name, was, is = {} } }: { service: HistoricalObject }) {
  const { image, replicas } = was;
  const leaveHistory = () => travelTo(undefined);
  return (
    <>
      {image === undefined || valueOf("image", was) === valueOf("image", is) ? null : (
        <ActionButton
          key="image"
          role="steer"
          label="Restore image"
          title={`Restore the image of ${name}?`}
          action={{ do: "image", service: id, image }}
          done={`Updating ${name}`}
          onDone={leaveHistory}
        >
          <p>{`A rolling update replaces ${valueOf("image", is) ?? "the current image"} with ${valueOf("image", was)}. The service's other settings stay as they are now.`}</p>
        </ActionButton>
      )}
      {replicas === undefined || replicas === is["replicas"] ? null : (
        <ActionButton
          key="replicas"
          role="run"
          label="Restore replica count"
          title={`Scale ${name} back?`}
          action={{ do: "scale", service: id, replicas: Number(replicas) }}
          done={`Scaling ${name} to ${plural(Number(replicas), "replica")}`}
          onDone={leaveHistory}
        >
          <p>{`The replica count changes from ${is["replicas"] ?? "none"} to ${replicas}.`}</p>
        </ActionButton>
      )}
    </>
  );
}

function factsOf({ was, is }: HistoricalObject): (readonly [string, Child])[] {
  return Object.entries(FIELDS)
    .filter(([field]) => (was[field] ?? is?.[field]) !== undefined)
    .map(([field, title]) => {
      const [before, now] = [valueOf(field, was), is && valueOf(field, is)];
      const change = is ? ` (now ${now ?? "none"})` : " (since removed)";
      return [
        title,
        <>
          {before ?? "unknown"}
          {before === now ? null : <span class="quiet">{change}</span>}
        </>,
      ];
    });
}

function valueOf(field: string, attributes: HistoricalObject["was"]): string | undefined {
  const value = attributes[field];
  return field === "image" ? value?.replace(/@sha256:[0-9a-f]+$/, "") : value;
}

/** Describes the changes since the selected time, such as `now nginx:2, 5 replicas`. Empty if there are none. */
function sinceText({ was, is }: HistoricalObject): string {
  if (!is) return "removed";
  const changes = Object.keys(FIELDS)
    .filter((field) => valueOf(field, was) !== valueOf(field, is) && is[field] !== undefined)
    .map((field) =>
      field === "replicas" ? plural(Number(is[field]), "replica") : valueOf(field, is),
    );
  return changes.length === 0 ? "" : `now ${changes.join(", ")}`;
}

function statusThen({ id, name, was }: HistoricalObject): Status {
  const { state = "unknown", availability = "active", role = "worker" } = was;
  const recorded = { state, availability, role } as Pick<
    OverviewNode,
    "state" | "availability" | "role"
  >;
  const unrecorded = { message: "", addr: "", engine: "", cpus: 0, memoryBytes: 0, labels: {} };
  return nodeStatus({ id, name, ...recorded, ...unrecorded });
}
