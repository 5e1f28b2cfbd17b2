/** @jsxImportSource hono/jsx/dom */
/** The page that shows all hosts, one cell per host. */
import { useMemo, useState } from "hono/jsx/dom";
import { count } from "../../cluster-state.ts";
import { nodeSeverity, stateOf } from "../../severity.ts";
import type { NodeUsage } from "../../../../../net/rpc/methods.ts";
import type { ClusterUsage } from "../../messages/nodes.ts";
import { percentText, sharesOf } from "../../usage.ts";
import { useEvery } from "../ui/parts.tsx";
import { store } from "../ui/store.ts";

/** Above this number of hosts, cells are shown without names. */
export const NAMED_MAX = 100;

const USAGE_PERIOD_MS = 5_000;
const LEGEND = "A stronger colour means higher CPU or memory usage.";
/** The number of colour shades that indicate a host's load. */
const STEPS = 5;

type Load = { cpu: number; memory: number; text: string; step: number };

/** Returns the load of each host that reported its usage. */
function loadsOf(nodes: readonly NodeUsage[]): Map<string, Load> {
  const loads = new Map<string, Load>();
  for (const { nodeId, host } of nodes) {
    const node = store.nodes.get(nodeId);
    if (!host || !node) continue;
    const { cpu, memory } = sharesOf(host, node.cpus, node.memoryBytes);
    const step = Math.min(STEPS - 1, Math.floor(Math.max(cpu, memory) * STEPS));
    const text = `CPU ${percentText(cpu)}, memory ${percentText(memory)}`;
    loads.set(nodeId, { cpu, memory, step, text });
  }
  return loads;
}

function Bar({ name, share }: { name: string; share: number | undefined }) {
  return (
    <span class="bar">
      <span>{name}</span>
      <b>{share === undefined ? "no data" : percentText(share)}</b>
      {share === undefined ? null : <progress max={1} value={share} aria-hidden="true" />}
    </span>
  );
}

export function HostsPage() {
  const [label, setLabel] = useState("");
  const nodes = [...store.nodes.values()].toSorted((a, b) =>
    a.name.localeCompare(b.name, undefined, { numeric: true }),
  );
  const byNode = Map.groupBy(store.tasks.values(), (task) => task.nodeId);
  const labels = [...new Set(nodes.flatMap((node) => Object.keys(node.labels)))].toSorted();
  const rest = `without ${label}`;
  const groups = [
    ...Map.groupBy(nodes, (node) => (label === "" ? "" : (node.labels[label] ?? rest))),
  ].toSorted(
    ([a], [b]) =>
      Number(a === rest) - Number(b === rest) || a.localeCompare(b, undefined, { numeric: true }),
  );
  const isSmall = nodes.length > NAMED_MAX;
  const { response, problem } = useEvery<ClusterUsage>("use", USAGE_PERIOD_MS);
  // Memoized, because the page is rendered on every cluster change, but usage changes only every few seconds.
  const loads = useMemo(() => loadsOf(response?.nodes ?? []), [response]);
  return (
    <section>
      <h1>Hosts</h1>
      {labels.length === 0 ? null : (
        <label class="group">
          {"Grouped by "}
          <select onChange={(event: Event) => setLabel((event.target as HTMLSelectElement).value)}>
            <option value="">nothing</option>
            {labels.map((name) => (
              <option key={name} value={name}>
                {name}
              </option>
            ))}
          </select>
        </label>
      )}
      {problem === "" ? null : <p class="quiet">{`Metrics unavailable: ${problem}`}</p>}
      {isSmall && problem === "" ? <p class="quiet">{LEGEND}</p> : null}
      {groups.map(([group, members]) => (
        <div key={group}>
          {group === "" ? null : <h2>{group}</h2>}
          <ul class={isSmall ? "cells small" : "cells"}>
            {members.map((node) => {
              const tasks = byNode.get(node.id) ?? [];
              const severity = nodeSeverity(node, tasks, Date.now());
              const load = loads.get(node.id);
              const text = `${node.name}: ${stateOf(node)}, ${count(tasks.length, "task")}${load ? `, ${load.text}` : ""}`;
              return (
                <li key={node.id}>
                  <a
                    class={`cell ${severity} load${load?.step ?? (response ? "-unknown" : "")}`}
                    href={`#host/${node.id}`}
                    title={text}
                    aria-label={text}
                  >
                    {isSmall ? null : (
                      <>
                        <b>{node.name}</b>
                        <span>
                          {node.state === "ready" && node.availability === "active"
                            ? count(tasks.length, "task")
                            : stateOf(node)}
                        </span>
                        {response ? (
                          <>
                            <Bar name="CPU" share={load?.cpu} />
                            <Bar name="Memory" share={load?.memory} />
                          </>
                        ) : null}
                      </>
                    )}
                  </a>
                </li>
              );
            })}
          </ul>
        </div>
      ))}
    </section>
  );
}
