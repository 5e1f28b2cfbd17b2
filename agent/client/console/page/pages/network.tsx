/** @jsxImportSource hono/jsx/dom */
/** The network page: connections to published ports, free addresses, and the network diagnostics. */
import { useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import type { NetFinding, NetReport } from "../../../../../net/rpc/methods.ts";
import { count } from "../../cluster-state.ts";
import type { NetworkUsage } from "../../messages/resources.ts";
import type { Severity } from "../../severity.ts";
import { Mark, useResponse, useFirst } from "../ui/parts.tsx";
import { ask, store, taskName } from "../ui/store.ts";

const PORTS_SHOWN = 100;
const HOSTS_SHOWN = 12;
const NETWORKS_SHOWN = 100;
/**
 * A warning is shown when this fraction of a network's addresses is in use. `shoal net doctor` uses the same threshold.
 */
const FULL = 0.8;

/** Shows the network page. Its data is reloaded whenever `state` changes. */
export function NetworkPage({ state }: { state: string }) {
  const { response, problem } = useResponse<NetworkUsage>("net/use", state);
  const failedNodes = response?.nodes.filter((node) => node.problem !== undefined) ?? [];
  return (
    <section>
      <h1>Network</h1>
      {problem === "" ? null : <p class="problem">{problem}</p>}
      <h2>Published ports</h2>
      <Ports use={response} />
      {response?.problem === undefined ? null : <p class="problem">{response.problem}</p>}
      {failedNodes.length === 0 ? null : (
        <p class="quiet">
          {`Connections are not counted on these hosts: ${failedNodes
            .slice(0, HOSTS_SHOWN)
            .map((node) => `${hostName(node.nodeId)} (${node.problem})`)
            .join(", ")}${failedNodes.length > HOSTS_SHOWN ? ", …" : ""}`}
        </p>
      )}
      <h2>Free addresses</h2>
      <Networks networks={response?.networks ?? []} />
      <h2>Diagnostics</h2>
      <Doctor />
    </section>
  );
}

function hostName(id: string): string {
  return store.nodes.get(id)?.name ?? id;
}

/** Lists each published port with its service, and its open connections by host and task. */
function Ports({ use }: { use: NetworkUsage | undefined }) {
  const published = [...store.services.values()]
    .flatMap((service) => service.ports.map((port) => ({ service, port })))
    .toSorted((a, b) => Number.parseInt(a.port, 10) - Number.parseInt(b.port, 10));
  const [shown, more] = useFirst(published, PORTS_SHOWN);
  if (published.length === 0) return <p class="quiet">No published ports.</p>;
  return (
    <>
      <ul class="rows">
        {shown.map(({ service, port }) => {
          const [number, rest = ""] = port.split(":");
          const protocol = rest.split("/")[1];
          const hosts = (use?.nodes ?? []).flatMap(({ nodeId, ports }) => {
            const connections = ports.filter(
              (entry) => entry.port === Number(number) && entry.protocol === protocol,
            );
            return connections.length === 0 ? [] : [{ nodeId, here: connections }];
          });
          const open = hosts
            .flatMap(({ here: connections }) => connections)
            .reduce((sum, entry) => sum + entry.count, 0);
          return (
            <li key={port}>
              <b>{`${number}/${protocol}`}</b>
              <a href={`#service/${service.id}`}>{service.name}</a>
              <span>{use === undefined ? "" : count(open, "connection")}</span>
              {hosts.slice(0, HOSTS_SHOWN).map(({ nodeId, here: connections }) => (
                <span key={nodeId} class="quiet">
                  {`${hostName(nodeId)} → ${connections
                    .map((entry) => `${taskName(entry.taskId)} ${entry.count}`)
                    .join(", ")}`}
                </span>
              ))}
              {hosts.length > HOSTS_SHOWN ? (
                <span class="quiet">{`and ${count(hosts.length - HOSTS_SHOWN, "host")} more`}</span>
              ) : null}
            </li>
          );
        })}
      </ul>
      {more}
    </>
  );
}

function Networks({ networks }: { networks: NetworkUsage["networks"] }) {
  const [shown, more] = useFirst(
    networks.toSorted((a, b) => a.free / a.addresses - b.free / b.addresses),
    NETWORKS_SHOWN,
  );
  return (
    <>
      <ul class="rows">
        {shown.map(({ id, name, subnet, addresses, free }) => {
          const used = addresses - free;
          const severity = free <= 0 ? "bad" : used >= addresses * FULL ? "warning" : "good";
          return (
            <li key={id}>
              <Mark severity={severity} />
              <b>{name}</b>
              <span>{`${free} of ${addresses} free`}</span>
              <span class="quiet">{subnet}</span>
            </li>
          );
        })}
      </ul>
      {more}
    </>
  );
}

const SEVERITIES: Record<NetFinding["severity"], Severity> = {
  error: "bad",
  warning: "warning",
  ok: "good",
};

/** Runs the checks of `shoal net doctor` when the user clicks a button, because they take several seconds. */
function Doctor() {
  const [report, setReport] = useState<NetReport | undefined>(undefined);
  const [isChecking, setChecking] = useState(false);
  const [problem, setProblem] = useState("");
  const runChecks = async () => {
    setChecking(true);
    try {
      setReport((await ask("net/doctor")) as NetReport);
      setProblem("");
    } catch (error) {
      setProblem(reasonOf(error));
    }
    setChecking(false);
  };
  const findings = report
    ? [
        ...report.cluster.map((finding) => ({ where: "", finding })),
        ...report.nodes.flatMap(({ hostname, findings: list }) =>
          list.map((finding) => ({ where: hostname, finding })),
        ),
      ].filter(({ finding }) => finding.severity !== "ok")
    : [];
  const [shown, more] = useFirst(findings, PORTS_SHOWN);
  return (
    <>
      <p class="act">
        <button type="button" disabled={isChecking} onClick={() => void runChecks()}>
          {isChecking ? "Checking…" : "Check the network"}
        </button>
        {problem === "" ? null : <span class="problem">{problem}</span>}
      </p>
      {report ? (
        <p>{`${count(report.checks, "check")}: ${findings.length === 0 ? "no problems found." : `${count(findings.length, "finding")}.`}`}</p>
      ) : null}
      <ul class="rows">
        {shown.map(({ where, finding }, index) => (
          <li key={index}>
            <Mark severity={SEVERITIES[finding.severity]} />
            <b>{where}</b>
            <span>{`${finding.about}: ${finding.seen}`}</span>
            {finding.fix === undefined ? null : <span class="quiet">{finding.fix}</span>}
          </li>
        ))}
      </ul>
      {more}
    </>
  );
}
