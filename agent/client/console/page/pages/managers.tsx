/** @jsxImportSource hono/jsx/dom */
/** The managers page: the leader, the fault tolerance, each manager's status and the age of the last backup. */
import type { ClusterState } from "../../messages/cluster.ts";
import type { ManagersResponse } from "../../messages/nodes.ts";
import { toleratedFailures } from "../../alerts.ts";
import type { Severity } from "../../severity.ts";
import { ago, Facts, Mark, useResponse } from "../ui/parts.tsx";
import { store } from "../ui/store.ts";

/**
 * The page shows a warning this long before the API certificate expires, because that certificate is not renewed
 * automatically.
 */
const EXPIRY_WARNING_MS = 30 * 86_400_000;

/** Shows the managers. Their details are reloaded whenever `state` changes. */
export function ManagersPage({ state }: { state: string }) {
  const { response, problem } = useResponse<ManagersResponse>("managers", state);
  const { cluster } = store;
  if (!cluster) return <p>No information about the managers.</p>;
  const reports = new Map(response?.managers.map((manager) => [manager.nodeId, manager]));
  const backup = response?.backedUpAtMs;
  return (
    <section>
      <h1>Managers</h1>
      <p>{faultToleranceText(cluster)}</p>
      <Facts
        facts={[
          ["Last backup", backup === undefined ? "none recorded" : `${ago(backup)} ago`],
          ["Versions", versionsOf(response) || `shoal ${cluster.version}`],
        ]}
      />
      <ul class="rows">
        {cluster.managers.map(({ nodeId, isLeader, isReachable }) => {
          const report = reports.get(nodeId);
          return (
            <li key={nodeId}>
              <Mark severity={isReachable ? severityOf(report) : "bad"} />
              <a href={`#host/${nodeId}`}>{store.nodes.get(nodeId)?.name ?? nodeId}</a>
              <span>{isLeader ? "leader" : isReachable ? "follower" : "unreachable"}</span>
              {detailTexts(report).map((text) => (
                <span key={text} class="quiet">
                  {text}
                </span>
              ))}
            </li>
          );
        })}
      </ul>
      {problem === "" ? null : <p class="problem">{problem}</p>}
      {response && backup === undefined ? (
        <p class="fix">Create a backup with "shoal backup".</p>
      ) : null}
      {cluster.managers.length < 3 ? (
        <p class="fix">
          Three managers tolerate one failure. Promote more nodes for high availability.
        </p>
      ) : null}
    </section>
  );
}

function faultToleranceText(cluster: ClusterState): string {
  const tolerated = toleratedFailures(cluster);
  if (tolerated < 0)
    return "Quorum is lost: the cluster cannot be changed. Running tasks are not affected.";
  if (tolerated === 0) return "The cluster loses quorum if one manager fails.";
  return `${tolerated} ${tolerated === 1 ? "manager" : "managers"} can fail without losing quorum.`;
}

type ManagerReport = ManagersResponse["managers"][number] | undefined;

function severityOf(report: ManagerReport): Severity {
  const { disk, certificateEndMs, apiCertificateEndMs, error } = report?.status ?? {};
  const isWithin = (atMs: number | undefined, ms: number) =>
    atMs !== undefined && atMs - Date.now() < ms;
  if (disk?.state === "critical" || isWithin(certificateEndMs, 0)) return "bad";
  const isNear = isWithin(apiCertificateEndMs, EXPIRY_WARNING_MS);
  return disk?.state === "low" || isNear || error !== undefined ? "warning" : "good";
}

function detailTexts(report: ManagerReport): string[] {
  if (!report?.status) return report?.problem === undefined ? [] : [report.problem];
  const { version, disk, certificateEndMs, apiCertificateEndMs, error } = report.status;
  const until = (label: string, atMs: number | undefined) =>
    atMs === undefined ? [] : [`${label} expires ${new Date(atMs).toLocaleDateString()}`];
  return [
    ...(error === undefined ? [] : [error]),
    version,
    ...(disk ? [`${(disk.freeBytes / 1e9).toFixed(1)} GB free`] : []),
    ...until("certificate", certificateEndMs),
    ...until("API certificate", apiCertificateEndMs),
  ];
}

/** Lists the managers' distinct versions. There are several during an upgrade. */
function versionsOf(response: ManagersResponse | undefined): string {
  const versions = response?.managers.flatMap(({ status }) => status?.version ?? []) ?? [];
  return [...new Set(versions)].map((version) => `shoal ${version}`).join(", ");
}
