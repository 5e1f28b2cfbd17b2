/** @jsxImportSource hono/jsx/dom */
/** The managers page: the leader, the fault tolerance, each manager's status and the age of the last backup. */
import { plural, sizeText } from "../../../../../core/text.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import type { ManagerState } from "../../messages/cluster.ts";
import type { ManagersResponse } from "../../messages/nodes.ts";
import { toleratedFailures } from "../../model/node-changes.ts";
import {
  alertOf,
  Badge,
  Card,
  type Column,
  Empty,
  Facts,
  href,
  Notice,
  Page,
  statusRank,
  store,
  Table,
  Time,
  useEvery,
} from "../ui/index.ts";
import { AlertList } from "../widgets/alerts.tsx";

const PERIOD_MS = 10_000;

type Manager = ManagerState & Partial<ManagersResponse["managers"][number]>;

export function ManagersPage() {
  const { response, problem } = useEvery<ManagersResponse>("managers", PERIOD_MS);
  const voters = store.cluster?.managers ?? [];
  const reports = new Map(response?.managers.map((report) => [report.nodeId, report]));
  const voterIds = new Set(voters.map(({ nodeId }) => nodeId));
  // The cluster state is newer than the reports, so it decides the leader and the reachability.
  const managers: Manager[] = [
    ...voters.map((voter) => ({ ...reports.get(voter.nodeId), ...voter })),
    ...[...reports.values()].filter(({ nodeId, isLearner }) => isLearner && !voterIds.has(nodeId)),
  ];
  if (voters.length === 0) {
    return (
      <Page title="Managers">
        <Card>
          <Empty title="No information about the managers">{problem}</Empty>
        </Card>
      </Page>
    );
  }
  const leader = voters.find(({ isLeader }) => isLeader);
  const tolerated = toleratedFailures(voters);
  const reachable = voters.filter(({ isReachable }) => isReachable).length;
  const alerts = store.health?.alerts.filter(({ subject }) => subject.type === "cluster") ?? [];
  const backupMs = response?.backedUpAtMs;
  const noBackup = response ? "None recorded" : "Unknown";
  const versions = new Set(managers.flatMap(({ status }) => status?.version ?? []));
  return (
    <Page title="Managers" description="The managers replicate the cluster's state with Raft.">
      {alerts.length > 0 ? (
        <AlertList alerts={alerts} expanded={0} />
      ) : (
        <QuorumNotice voters={voters} />
      )}
      {problem === "" ? null : (
        <Notice level="warning" title="Failed to load the managers' details">
          {problem}
        </Notice>
      )}
      <Card>
        <Facts
          facts={[
            ["Leader", leader ? nodeLink(leader) : "None"],
            ["Reachable", `${reachable} of ${voters.length}`],
            ["Tolerated failures", tolerated < 0 ? "Quorum lost" : plural(tolerated, "manager")],
            ["Last cluster backup", backupMs === undefined ? noBackup : <Time atMs={backupMs} />],
            ["Version", [...versions].join(", ") || store.cluster?.version],
          ]}
        />
        {response && backupMs === undefined ? (
          <small>
            Back up the cluster's state with <code>shoal backup</code>.
          </small>
        ) : null}
      </Card>
      <Card>
        <Table
          label="managers"
          rows={managers}
          columns={COLUMNS.filter(({ value }) =>
            managers.some((each) => value?.(each) !== undefined),
          )}
          id={({ nodeId }) => nodeId}
          sortBy="Name"
        />
      </Card>
    </Page>
  );
}

function QuorumNotice({ voters }: { voters: readonly ManagerState[] }) {
  const tolerated = toleratedFailures(voters);
  if (tolerated < 0 || !voters.some(({ isLeader }) => isLeader)) {
    return (
      <Notice level="critical" title={tolerated < 0 ? "Quorum is lost" : "There is no leader"}>
        The cluster cannot be changed. Running tasks are not affected.
      </Notice>
    );
  }
  if (tolerated > 0) return null;
  const isComplete = voters.every(({ isReachable }) => isReachable);
  return (
    <Notice
      level={isComplete ? "info" : "warning"}
      title="The cluster loses its quorum if one manager fails"
    >
      {isComplete
        ? "Three managers tolerate one failure. Promote more nodes for high availability."
        : "Repair the unreachable managers, or demote them and promote other nodes."}
    </Notice>
  );
}

function nameOf({ nodeId, name }: Manager): string {
  return store.nodes.get(nodeId)?.name ?? name ?? nodeId;
}

function nodeLink(manager: Manager) {
  return <a href={href("node", manager.nodeId)}>{nameOf(manager)}</a>;
}

function statusOf({ nodeId, isReachable, status }: Manager): Status {
  if (!isReachable) return { level: "critical", label: "Unreachable" };
  if (status?.disk?.state === "critical") return { level: "critical", label: "Disk full" };
  if (status?.disk?.state === "low") return { level: "warning", label: "Disk low" };
  const alert = alertOf(nodeId);
  if (alert || status?.error !== undefined)
    return { level: alert?.severity ?? "warning", label: "Degraded" };
  return { level: status ? "healthy" : "unknown", label: "Reachable" };
}

function expiryColumn(
  title: string,
  field: "certificateEndMs" | "apiCertificateEndMs",
): Column<Manager> {
  return {
    title,
    value: ({ status }) => status?.[field],
    cell: ({ status }) => <Time atMs={status?.[field]} />,
  };
}

/** A column is shown only if some manager has a value for it. */
const COLUMNS: Column<Manager>[] = [
  { title: "Name", value: nameOf, cell: nodeLink },
  {
    title: "Status",
    value: (manager) => statusRank(statusOf(manager)),
    cell: (manager) => <Badge {...statusOf(manager)} />,
  },
  {
    title: "Raft role",
    isMinor: true,
    value: ({ isLeader, isLearner }) => (isLeader ? "Leader" : isLearner ? "Learner" : "Follower"),
  },
  { title: "Address", value: ({ nodeId }) => store.nodes.get(nodeId)?.addr, isMinor: true },
  { title: "Version", value: ({ status }) => status?.version, isMinor: true },
  {
    title: "Free disk",
    type: "number",
    value: ({ status }) => status?.disk?.freeBytes,
    cell: ({ status }) => (status?.disk ? sizeText(status.disk.freeBytes) : null),
  },
  expiryColumn("Certificate expiry", "certificateEndMs"),
  expiryColumn("API certificate expiry", "apiCertificateEndMs"),
  {
    title: "Problem",
    type: "text",
    value: ({ nodeId, status, problem }) => status?.error ?? problem ?? alertOf(nodeId)?.title,
  },
];
