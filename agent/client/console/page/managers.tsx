/** @jsxImportSource hono/jsx/dom */
/** The managers: who leads, how many may fail, what each says of itself, and how old the last backup is. */
import type { ClusterState, ManagersAnswer } from "../messages.ts";
import { sparesOf } from "../alerts.ts";
import type { Severity } from "../severity.ts";
import { ago, Facts, Mark, useAnswer } from "./parts.tsx";
import { store } from "./store.ts";

/** How long before its end the API's certificate is worth a look: nobody renews it by themselves. */
const END_NEAR_MS = 30 * 86_400_000;

/** `state`: asked again when it changes. */
export function ManagersPage({ state }: { state: string }) {
  const { answer, problem } = useAnswer<ManagersAnswer>("managers", state);
  const { cluster } = store;
  if (!cluster) return <p>Nothing is known of the managers.</p>;
  const told = new Map(answer?.managers.map((manager) => [manager.nodeId, manager]));
  const backup = answer?.backedUpAtMs;
  return (
    <section>
      <h1>Managers</h1>
      <p>{sparesText(cluster)}</p>
      <Facts
        facts={[
          ["Last backup", backup === undefined ? "none is known" : `${ago(backup)} ago`],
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
              <span>{isLeader ? "leads" : isReachable ? "follows" : "cannot be reached"}</span>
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
      {answer && backup === undefined ? <p class="fix">Make a backup: shoal help trouble</p> : null}
      {cluster.managers.length < 3 ? (
        <p class="fix">With three managers one may fail: make another host a manager.</p>
      ) : null}
    </section>
  );
}

function sparesText(cluster: ClusterState): string {
  const spares = sparesOf(cluster);
  if (spares < 0)
    return "Too few can be reached: nothing can be changed. What runs goes on running.";
  if (spares === 0) return "None may fail now: with one less nothing could be changed.";
  return `${spares === 1 ? "One" : spares} of them may fail now.`;
}

type Told = ManagersAnswer["managers"][number] | undefined;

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
    atMs === undefined ? [] : [`${what} until ${new Date(atMs).toLocaleDateString()}`];
  return [
    ...(error === undefined ? [] : [error]),
    version,
    ...(disk ? [`${(disk.freeBytes / 1e9).toFixed(1)} GB free`] : []),
    ...until("certificate", certificateEndMs),
    ...until("API certificate", apiCertificateEndMs),
  ];
}

/** Each once: while hosts are upgraded there are several. */
function versionsOf(answer: ManagersAnswer | undefined): string {
  const versions = answer?.managers.flatMap(({ status }) => status?.version ?? []) ?? [];
  return [...new Set(versions)].map((version) => `shoal ${version}`).join(", ");
}
