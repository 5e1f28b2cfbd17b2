/** @jsxImportSource hono/jsx/dom */
/** The page of one stack: its services and deployment, logs, revisions, files and events. */
import { useState } from "hono/jsx/dom";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { isAtLeast } from "../../../../specs/access.ts";
import type { IngressStatus } from "../../../../specs/ingress.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import type {
  Outcome,
  Revision,
  SourceDiff,
  StackRevisions,
  StackRow,
  StackSource,
} from "../../messages/stacks.ts";
import {
  ActionButton,
  Badge,
  Button,
  Card,
  Columns,
  Dialog,
  Empty,
  Facts,
  href,
  LinkButton,
  Loaded,
  Loading,
  may,
  navigate,
  NotFound,
  Notice,
  Page,
  session,
  store,
  type Tab,
  Table,
  Tabs,
  Time,
  useEvery,
  useResponse,
} from "../ui/index.ts";
import { FileEditor } from "../widgets/editor.tsx";
import { EventTable, useEvents } from "../widgets/events.tsx";
import { Log } from "../widgets/log.tsx";
import { PromoteButton, RollbackButton, SourceChanges, stackUrl } from "../widgets/plan.tsx";
import { ServiceTable } from "../widgets/service-table.tsx";
import { composeTabs, isYaml, REFERENCE_KINDS } from "./stack-draft.ts";
import { stackStatus, taskCountText } from "./stacks.tsx";

const RELOAD_MS = 2_000;
const ROUTES_RELOAD_MS = 10_000;
const LOG_LINES = 100;
const PENDING_SHOWN_MAX = 10;
const STACKS = { title: "Stacks", to: "#stacks" };
const OUTCOMES: Record<Outcome | "unknown", Status> = {
  deploying: { level: "progress", label: "Deploying" },
  canary: { level: "progress", label: "Canary waiting" },
  converged: { level: "healthy", label: "Succeeded" },
  failed: { level: "critical", label: "Failed" },
  superseded: { level: "inactive", label: "Superseded" },
  unknown: { level: "unknown", label: "Unknown", detail: "Deployed by an older version" },
};

export function StackPage({ name, tab }: { name: string; tab: string }) {
  const mayRead = isAtLeast(session.access, "steer");
  const rows = useEvery<StackRow[]>("stacks", RELOAD_MS);
  const row = rows.response?.find((stack) => stack.name === name);
  const details = useEvery<StackRevisions>(mayRead && row ? stackUrl(name) : undefined, RELOAD_MS);
  const services = [...store.services.values()].filter(({ stack }) => stack === name);
  const ingress = useEvery<IngressStatus>("ingress", ROUTES_RELOAD_MS).response;
  const routes = (ingress?.Enabled ? ingress.Routes : []).filter(
    ({ IsActive, Service }) => IsActive && services.some((it) => it.name === Service),
  );
  if (!rows.response && rows.problem === "") return <Loading />;
  if (rows.response && !row && services.length === 0)
    return <NotFound what="Stack" parent={STACKS} />;
  const current = details.response?.revisions.at(-1);
  const ifReadable = (...tabs: Tab[]) => (mayRead && row ? tabs : []);
  const overview = () => (
    <>
      <Card>
        <Facts
          facts={[
            ["Revision", row?.revision],
            ["Commit", row?.version || undefined],
            ["Last deployment", row && <Badge {...OUTCOMES[row.outcome ?? "unknown"]} />],
            ["Deployed", current && <Time atMs={current.atMs} />],
            ["Author", current && authorOf(current)],
            ["Running tasks", taskCountText(services)],
            ["URLs", routes.length > 0 ? routes.map(routeLink) : undefined],
          ]}
        />
      </Card>
      <Card title="Services">
        <ServiceTable services={services} hide="stack" />
      </Card>
    </>
  );
  const events = () => (
    <Card title="Events">
      <StackEvents name={name} services={services} state={String(row?.updatedAtMs)} />
    </Card>
  );
  return (
    <Page
      title={name}
      parents={[STACKS]}
      status={stackStatus(services, row)}
      actions={
        <>
          {may("steer") ? <LinkButton label="Edit" to={href("deploy", name)} /> : null}
          {row ? <RemoveButton name={name} services={services} /> : null}
        </>
      }
    >
      {rows.problem === "" || store.failure !== "" ? null : (
        <Notice level="warning" title="Revisions are not available">
          {rows.problem}
        </Notice>
      )}
      {row ? <Deployment row={row} details={details.response} /> : null}
      {row || !rows.response ? null : (
        <Notice title="This stack has no revisions">
          {`Another client, such as "docker stack deploy", created it, so the cluster does not have its Compose files. Deploy them here or with "shoal stack deploy" to get revisions and rollback. To remove the stack, run "docker stack rm ${name}".`}
        </Notice>
      )}
      <Tabs
        path={["stack", name]}
        current={tab}
        tabs={[
          { id: "overview", title: "Overview", show: overview },
          {
            id: "logs",
            title: "Logs",
            show: () => <Log kind="stacks" id={name} tail={LOG_LINES} follow={true} />,
          },
          ...ifReadable(
            {
              id: "revisions",
              title: "Revisions",
              show: () => (
                <Card>
                  <Loaded
                    result={details}
                    show={({ revisions }) => <Revisions name={name} revisions={revisions} />}
                  />
                </Card>
              ),
            },
            {
              id: "files",
              title: "Files",
              show: () => <Files name={name} revision={row?.revision ?? 0} />,
            },
          ),
          { id: "events", title: "Events", show: events },
        ]}
      />
    </Page>
  );
}

/** Lists the events of the stack, and those of its services that are among the cluster's latest events. */
function StackEvents(props: { name: string; services: readonly OverviewService[]; state: string }) {
  const { name, services, state } = props;
  const own = useEvents({ about: name, state });
  const all = useEvents({ about: "", state });
  const ids = new Set(services.map(({ id }) => id));
  return (
    <Loaded
      result={{ ...own, problem: own.problem || all.problem }}
      show={({ entries }) => (
        <EventTable
          entries={[
            ...entries.filter(({ type }) => type === "stack"),
            ...(all.response?.entries.filter(({ id }) => ids.has(id)) ?? []),
          ].toSorted((a, b) => a.atMs - b.atMs)}
          pageSize={25}
          empty={<Empty title="No events in the last day" />}
        />
      )}
    />
  );
}

function routeLink({ URL, Host }: IngressStatus["Routes"][number]) {
  return (
    <div key={URL}>
      {Host.startsWith("*") ? (
        URL
      ) : (
        <a href={URL} target="_blank" rel="noreferrer">
          {URL}
        </a>
      )}
    </div>
  );
}

function authorOf({ author, user, rollbackOf }: Revision): string {
  if (author !== undefined && user !== undefined && user !== author) return `${author} (${user})`;
  return author ?? (rollbackOf === undefined ? "unknown" : "automatic");
}

/** Shows a deployment that is running, waits for promotion or has failed. `details` needs the deployer role. */
function Deployment({ row, details }: { row: StackRow; details: StackRevisions | undefined }) {
  const { name, revision, outcome, rollbackOf, settledCount, serviceCount } = row;
  const { revisions = [], pending = [] } = details ?? {};
  const good = revisions.findLast(
    (one) => one.number < revision && (one.outcome ?? "converged") === "converged",
  );
  const rollback = good && <RollbackButton name={name} revision={good.number} />;
  const failureOf = (number: number) => {
    const { failure } = revisions.find((one) => one.number === number) ?? {};
    if (!failure) return null;
    const { message, taskId, rollbackError } = failure;
    return (
      <p>
        {`${message}${rollbackError === undefined ? "" : `\nNot rolled back: ${rollbackError}`} `}
        {taskId === undefined ? null : <a href={href("task", taskId)}>Show the task</a>}
      </p>
    );
  };
  const progress = (
    <ul>
      {pending.slice(0, PENDING_SHOWN_MAX).map((service) => (
        <li key={service.name}>
          {`${service.name}: ${service.state}, ${service.running} of ${service.desired} tasks running`}
          {service.reason === "" ? "" : ` (${service.reason})`}
        </li>
      ))}
    </ul>
  );
  return (
    <>
      {rollbackOf === undefined ? null : (
        <Notice
          level={outcome === "converged" ? "info" : "warning"}
          title={`Revision ${rollbackOf} failed, and was rolled back`}
        >
          {failureOf(rollbackOf)}
        </Notice>
      )}
      {outcome === "deploying" ? (
        <Notice title={`Deploying revision ${revision}`}>
          {settledCount < serviceCount
            ? `${settledCount} of ${serviceCount} services are ready.`
            : "All services are ready. The deployment succeeds if their tasks keep running."}
          {progress}
        </Notice>
      ) : null}
      {outcome === "canary" ? (
        <Notice title={`The canary of revision ${revision} is waiting for promotion`}>
          The other tasks still run the previous version.
          {progress}
          <div class="actions">
            <PromoteButton stack={name} />
            {rollback}
          </div>
        </Notice>
      ) : null}
      {outcome === "failed" ? (
        <Notice level="critical" title={`Revision ${revision} failed`}>
          {failureOf(revision)}
          <div class="actions">{rollback}</div>
        </Notice>
      ) : null}
    </>
  );
}

function RemoveButton({ name, services }: { name: string; services: readonly OverviewService[] }) {
  const volumes = [...new Set(services.flatMap(({ localVolumes = [] }) => localVolumes))];
  const count = services.length === 1 ? "Its service is" : `Its ${services.length} services are`;
  return (
    <ActionButton
      role="steer"
      label="Remove"
      tone="danger"
      title={`Remove stack ${name}`}
      confirmName={name}
      action={{ do: "remove-stack", stack: name }}
      done={`Removed stack ${name}`}
      onDone={() => navigate("stacks")}
    >
      <p>
        {`${count} stopped and removed, followed by its networks, secrets and configs. Its revisions, with their files and variables, are deleted, so you cannot roll this back.`}
      </p>
      <p>
        {`Volumes and their data are kept on their nodes${volumes.length === 0 ? "" : `: ${volumes.join(", ")}`}. Existing backups are kept, but no new ones are made.`}
      </p>
    </ActionButton>
  );
}

function noteOf({ repeats, failure }: Revision): string {
  return failure?.message ?? (repeats === undefined ? "" : `Rollback to revision ${repeats}`);
}

function Revisions({ name, revisions }: { name: string; revisions: readonly Revision[] }) {
  const [compared, setCompared] = useState<{ from: number; to: number } | undefined>(undefined);
  const current = revisions.at(-1)?.number;
  const actions = ({ number }: Revision) => {
    const from = revisions.findLast((other) => other.number < number)?.number;
    return (
      <>
        {from === undefined ? null : (
          <Button label="Changes" onClick={() => setCompared({ from, to: number })} />
        )}
        {number === current ? null : (
          <RollbackButton name={name} revision={number} label="Roll back" />
        )}
      </>
    );
  };
  return (
    <>
      <Table
        label="revisions"
        rows={revisions.toReversed()}
        id={({ number }) => String(number)}
        columns={[
          {
            title: "Revision",
            value: ({ number }) => number,
            cell: ({ number }) => (number === current ? `${number} (current)` : number),
          },
          {
            title: "Outcome",
            cell: ({ outcome }) => <Badge {...OUTCOMES[outcome ?? "unknown"]} />,
          },
          { title: "Deployed", isMinor: true, cell: ({ atMs }) => <Time atMs={atMs} /> },
          { title: "Commit", isMinor: true, value: ({ version }) => version },
          { title: "Author", isMinor: true, value: authorOf },
          { title: "Note", type: "text", isMinor: true, cell: noteOf },
          { title: "Actions", type: "actions", cell: actions },
        ]}
      />
      {compared ? (
        <Comparison name={name} {...compared} onClose={() => setCompared(undefined)} />
      ) : null}
    </>
  );
}

export function Comparison(props: { name: string; from: number; to: number; onClose: () => void }) {
  const { name, from, to, onClose } = props;
  const result = useResponse<SourceDiff>(stackUrl(name, "diff", from, to));
  const show = (diff: SourceDiff) =>
    diff.files.length + diff.variables.length > 0 ? (
      <SourceChanges diff={diff} />
    ) : (
      <Empty title="The stored files and variables are the same">
        The revisions differ in their images, or in values that they do not store.
      </Empty>
    );
  return (
    <Dialog title={`Changes from revision ${from} to ${to}`} isWide={true} onClose={onClose}>
      <Loaded result={result} show={show} />
    </Dialog>
  );
}

function Files({ name, revision }: { name: string; revision: number }) {
  const result = useResponse<StackSource>(stackUrl(name, "source"), revision);
  const [current, setCurrent] = useState("");
  const show = ({ files, references, variables, hasInputs }: StackSource) => {
    const opened = references.find((file) => file.name === current);
    const tabs = composeTabs(files);
    if (opened?.text !== undefined)
      tabs.push({ id: current, label: current, text: opened.text, isYaml: isYaml(current) });
    const view = (path: string) => {
      setCurrent(path);
      scrollTo(0, 0);
    };
    return (
      <>
        <Card title="Compose files">
          <FileEditor tabs={tabs} current={current} onSelect={setCurrent} />
        </Card>
        {hasInputs ? (
          <Columns>
            <Card title="Variables">
              <Table
                label="variables"
                rows={variables}
                id={(variable) => variable.name}
                sortBy="Name"
                columns={[
                  { title: "Name", value: (variable) => variable.name },
                  {
                    title: "Value",
                    type: "text",
                    cell: ({ value, isSecret }) =>
                      value ?? <span class="quiet">{isSecret ? "Secret" : "Not stored"}</span>,
                  },
                ]}
              />
            </Card>
            <Card title="Referenced files">
              <Table
                label="referenced files"
                rows={references}
                id={(file) => file.name}
                sortBy="Path"
                columns={[
                  { title: "Path", type: "text", value: (file) => file.name },
                  { title: "Used as", value: ({ kind }) => REFERENCE_KINDS[kind] },
                  {
                    title: "Actions",
                    type: "actions",
                    cell: (file) =>
                      file.text === undefined ? null : (
                        <Button label="View" onClick={() => view(file.name)} />
                      ),
                  },
                ]}
              />
            </Card>
          </Columns>
        ) : (
          <Notice title="This revision does not store its variables and referenced files">
            They are stored from the first deployment after all managers have been upgraded.
          </Notice>
        )}
      </>
    );
  };
  return <Loaded result={result} show={show} />;
}
