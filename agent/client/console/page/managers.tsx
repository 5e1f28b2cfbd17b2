/** @jsxImportSource hono/jsx/dom */
/** The managers page: the leader, the fault tolerance, each manager's status and the age of the last backup. */
import type { ClusterState, ManagersResponse } from "../messages.ts";
import { toleratedFailures } from "../alerts.ts";
import type { Severity } from "../severity.ts";
import { ago, Facts, Mark, useResponse } from "./parts.tsx";
import { store } from "./store.ts";

/** Warn this long before the API certificate expires, because it is not renewed automatically. */
const END_NEAR_MS = 30 * 86_400_000;

/** Shows the managers. Their details are reloaded whenever `state` changes. */
export function ManagersPage({ state }: { state: string }) {
  const { answer, problem } = useResponse<ManagersResponse>("managers", state);
  const { cluster } = store;
  if (!cluster) return <p>No information about the managers.</p>;
  const told = new Map(answer?.managers.map((manager) => [manager.nodeId, manager]));
  const backup = answer?.backedUpAtMs;
  return (
    <section>
      <h1>Managers</h1>
      <p>{sparesText(cluster)}</p>
      <Facts
        facts={[
          ["Last backup", backup === undefined ? "none recorded" : `${ago(backup)} ago`],
          ["Versions", versionsOf(answer) || `shoal ${cluster.version}`],
        ]}
      />
      <ul class="rows">
        {cluster.managers.map(({ nodeId, isLeader, isReachable }) => {
          const one = told.get(nodeId);
          return (
            <li key={nodeId}>
              <Mark severity={isReachable ? severityOf(one) : "bad"} />
              <a href={`#host/${nodeId}`}>{store.nodes.get(nodeId)?.name ?? nodeId}</a>
              <span>{isLeader ? "leader" : isReachable ? "follower" : "unreachable"}</span>
              {partsOf(one).map((text) => (
                <span key={text} class="quiet">
                  {text}
                </span>
              ))}
            </li>
          );
        })}
      </ul>
      {problem === "" ? null : <p class="problem">{problem}</p>}
      {answer && backup === undefined ? (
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

function sparesText(cluster: ClusterState): string {
  const spares = toleratedFailures(cluster);
  if (spares < 0)
    return "Quorum is lost: the cluster cannot be changed. Running tasks are not affected.";
  if (spares === 0) return "The cluster loses quorum if one manager fails.";
  return `${spares} ${spares === 1 ? "manager" : "managers"} can fail without losing quorum.`;
}

type Told = ManagersResponse["managers"][number] | undefined;

function severityOf(one: Told): Severity {
  const { disk, certificateEndMs, apiCertificateEndMs, error } = one?.status ?? {};
  const isWithin = (atMs: number | undefined, ms: number) =>
    atMs !== undefined && atMs - Date.now() < ms;
  if (disk?.state === "critical" || isWithin(certificateEndMs, 0)) return "bad";
  const isNear = isWithin(apiCertificateEndMs, END_NEAR_MS);
  return disk?.state === "low" || isNear || error !== undefined ? "warning" : "good";
}

function partsOf(one: Told): string[] {
  if (!one?.status) return one?.problem === undefined ? [] : [one.problem];
  const { version, disk, certificateEndMs, apiCertificateEndMs, error } = one.status;
  const until = (what: string, atMs: number | undefined) =>
    atMs === undefined ? [] : [`${what} expires ${new Date(atMs).toLocaleDateString()}`];
  return [
    ...(error === undefined ? [] : [error]),
    version,
    ...(disk ? [`${(disk.freeBytes / 1e9).toFixed(1)} GB free`] : []),
    ...until("certificate", certificateEndMs),
    ...until("API certificate", apiCertificateEndMs),
  ];
}

/** Lists the managers' distinct versions. There are several during an upgrade. */
function versionsOf(answer: ManagersResponse | undefined): string {
  const versions = answer?.managers.flatMap(({ status }) => status?.version ?? []) ?? [];
  return [...new Set(versions)].map((version) => `shoal ${version}`).join(", ");
}
