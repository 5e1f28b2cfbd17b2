/** @jsxImportSource hono/jsx/dom */
/** The backups of all services and of the cluster state, and the page of one service's backups. */
import type { Child } from "hono/jsx/dom";
import type { Alert, Status } from "../../../../features/monitoring/health/alert.ts";
import type {
  ClusterBackupInfo,
  OperationInfo,
  ServiceBackupInfo,
} from "../../../../specs/volumes.ts";
import { retentionText } from "../../../volume-text.ts";
import type { ClusterBackup } from "../../messages/resources.ts";
import {
  ActionButton,
  Badge,
  Card,
  Empty,
  Facts,
  href,
  Loaded,
  NotFound,
  Page,
  session,
  statusRank,
  store,
  Table,
  useResponse,
  useTicks,
} from "../ui/index.ts";
import { AlertList, isBackupAlert } from "../widgets/alerts.tsx";
import {
  type Operations,
  OperationsCard,
  RecentOutcome,
  RunningOperations,
  useOperations,
} from "../widgets/operations.tsx";
import { ApiTime, Links, None, ServiceWithStatus, StackLink } from "../widgets/resource-links.tsx";
import { BackUpButton, hasFailed, SnapshotsCard } from "../widgets/snapshots.tsx";

const POLL_MS = 10_000;
const PARENT = { title: "Backups", to: href("backups") };

const MODES: Record<ServiceBackupInfo["Mode"], string> = {
  live: "Files, while the task runs",
  snapshot: "Files, from a snapshot of the pool",
  stop: "Files, while the task is stopped",
  dump: "Output of the dump command",
};

const backupAlerts = () =>
  (store.health?.alerts ?? [])
    .flatMap(({ consequences, ...alert }) => [alert, ...consequences])
    .filter(isBackupAlert);

const isFailedCheck = ({ kind, id }: Alert, repository: string) =>
  kind === "repository-check" && id.endsWith(`/${repository}`);

/** Returns the IDs of the services whose backups have an alert, so that this page agrees with the alerts page. */
function overdueIds(): Set<string> {
  return new Set(
    backupAlerts()
      .filter(({ kind }) => kind === "backup-overdue")
      .map(({ subject }) => subject.id),
  );
}

function backupStatus(backup: ServiceBackupInfo, overdue: ReadonlySet<string>): Status {
  const { ServiceID, LastFailure, LastSuccess } = backup;
  if (hasFailed(backup))
    return { level: "warning", label: "Failed", detail: LastFailure?.Message ?? "" };
  const check = backupAlerts().find((alert) => isFailedCheck(alert, backup.Repository));
  if (check) return { level: "warning", label: "Check failed", detail: check.reason };
  if (overdue.has(ServiceID)) return { level: "warning", label: "Overdue" };
  return LastSuccess === undefined
    ? { level: "warning", label: "No backup yet" }
    : { level: "healthy", label: "Backed up" };
}

function scheduleOf({
  Schedule,
  Timezone,
}: Pick<ClusterBackupInfo, "Schedule" | "Timezone">): Child {
  if (Schedule === undefined) return <None text="On request" />;
  return (
    <span>
      <code>{Schedule}</code> {Timezone}
    </span>
  );
}

function useBackups(operations: Operations) {
  return useResponse<ServiceBackupInfo[]>(
    "backups",
    `${useTicks(POLL_MS)} ${operations.lastEnded}`,
  );
}

export function BackupsPage() {
  const operations = useOperations();
  const result = useBackups(operations);
  const isSupported = result.response !== undefined || result.problem === "";
  return (
    <Page title="Backups" description="Snapshots of the services' volumes, taken with restic.">
      <RunningOperations operations={operations} />
      <Card title="Services">
        <Loaded result={result} show={(rows) => <BackupTable rows={rows} />} />
      </Card>
      {isSupported && session.access === "all" ? <ClusterCard operations={operations} /> : null}
      {isSupported ? <OperationsCard operations={operations} /> : null}
    </Page>
  );
}

function BackupTable({ rows }: { rows: ServiceBackupInfo[] }) {
  const overdue = overdueIds();
  return (
    <Table
      label="backups"
      rows={rows}
      id={({ ServiceID }) => ServiceID}
      search={(row) =>
        `${row.Service} ${row.Repository} ${backupStatus(row, overdue).label} ${row.Volumes.join(" ")}`
      }
      sortBy="Service"
      empty={
        <Empty title="No service is backed up">
          Add the <code>shoal.backup.*</code> labels to a service that has a volume. See{" "}
          <code>shoal help backups</code>.
        </Empty>
      }
      columns={[
        {
          title: "Service",
          value: ({ Service }) => Service,
          cell: ({ Service }) => <a href={href("backups", Service)}>{Service}</a>,
        },
        {
          title: "Status",
          value: (row) => statusRank(backupStatus(row, overdue)),
          cell: (row) => <Badge {...backupStatus(row, overdue)} />,
        },
        {
          title: "Last success",
          isMinor: true,
          value: ({ LastSuccess }) => LastSuccess,
          cell: ({ LastSuccess }) => <ApiTime time={LastSuccess} none="Never" />,
        },
        {
          title: "Last failure",
          isMinor: true,
          value: ({ LastFailure }) => LastFailure?.Time,
          cell: ({ LastFailure }) => <ApiTime time={LastFailure?.Time} />,
        },
        { title: "Schedule", isMinor: true, cell: scheduleOf },
        {
          title: "Next run",
          isMinor: true,
          value: ({ NextRun }) => NextRun,
          cell: ({ NextRun }) => <ApiTime time={NextRun} />,
        },
        { title: "Repository", type: "text", isMinor: true, value: ({ Repository }) => Repository },
        {
          title: "Actions",
          type: "actions",
          isMinor: true,
          cell: (row) => <BackUpButton name={row.Service} subject={row.Service} backup={row} />,
        },
      ]}
    />
  );
}

function failureOf(time: string | undefined, message: string | undefined): Child {
  if (time === undefined) return <None />;
  return (
    <span>
      <ApiTime time={time} />: {message}
    </span>
  );
}

function ClusterCard({ operations }: { operations: Operations }) {
  const result = useResponse<ClusterBackup>("backups/cluster", operations.lastEnded);
  const last = (state: OperationInfo["State"]) =>
    operations.response?.find(
      ({ Kind, State, IsCancelled }) =>
        Kind === "cluster-backup" && State === state && !(IsCancelled && State === "failed"),
    );
  const repository = result.response?.settings?.Repository;
  // The alert about a repository that a service shares can have that service as its subject.
  const alerts = backupAlerts().filter(
    (alert) =>
      alert.subject.type === "cluster" ||
      (repository !== undefined && isFailedCheck(alert, repository)),
  );
  const show = ({ settings }: ClusterBackup) =>
    settings ? (
      <Facts
        facts={[
          ["Last success", <ApiTime time={last("done")?.UpdatedAt} />],
          ["Last failure", failureOf(last("failed")?.UpdatedAt, last("failed")?.Message)],
          ["Schedule", scheduleOf(settings)],
          ["Next run", <ApiTime time={settings.NextRun} />],
          ["Keep", retentionText(settings.Keep)],
          ["Repository", settings.Repository],
        ]}
      />
    ) : (
      <Empty title="The cluster state is not backed up">
        To survive the loss of all hosts, run <code>shoal cluster-backup enable</code>. See{" "}
        <code>shoal help backups</code>.
      </Empty>
    );
  const button = (
    <ActionButton
      role="all"
      label="Back up now"
      title="Back up the cluster state?"
      action={{ do: "back-up-cluster" }}
      done="Backing up the cluster state"
    >
      <p>
        The leader saves the services, stacks, networks, configs, secrets and the CA key. No task
        stops.
      </p>
    </ActionButton>
  );
  return (
    <Card title="Cluster state" actions={result.response?.settings && button}>
      <AlertList alerts={alerts} />
      <Loaded result={result} show={show} />
    </Card>
  );
}

export function ServiceBackupsPage({ name }: { name: string }) {
  const operations = useOperations(({ Service }) => Service === name);
  const result = useBackups(operations);
  const backup = result.response?.find(({ Service }) => Service === name);
  if (!backup) {
    if (result.response) return <NotFound what="Backed-up service" parent={PARENT} />;
    return (
      <Page title={name} parents={[PARENT]}>
        <Card>
          <Loaded result={result} show={() => null} />
        </Card>
      </Page>
    );
  }
  const { ServiceID, Stack, Volumes, Repository, Keep, Mode, NextRun, LastSuccess, LastFailure } =
    backup;
  const service = store.services.get(ServiceID);
  return (
    <Page
      title={name}
      parents={[PARENT]}
      status={backupStatus(backup, overdueIds())}
      actions={<BackUpButton name={name} subject={name} backup={backup} />}
    >
      <RunningOperations operations={operations} />
      <RecentOutcome operations={operations} />
      <Card>
        <Facts
          facts={[
            ["Service", service ? <ServiceWithStatus service={service} /> : name],
            ["Stack", <StackLink name={Stack} />],
            [
              "Volumes",
              <Links
                links={Volumes.map((title) => ({ title, to: href("volume", title) }))}
                max={20}
              />,
            ],
            ["Content", MODES[Mode]],
            ["Schedule", scheduleOf(backup)],
            ["Next run", NextRun && <ApiTime time={NextRun} />],
            ["Keep", retentionText(Keep)],
            ["Repository", Repository],
            ["Last success", <ApiTime time={LastSuccess} none="Never" />],
            ["Last failure", failureOf(LastFailure?.Time, LastFailure?.Message)],
          ]}
        />
      </Card>
      <SnapshotsCard name={name} subject={name} backup={backup} state={operations.lastEnded} />
      <OperationsCard operations={operations} />
    </Page>
  );
}
