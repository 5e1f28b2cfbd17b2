/**
 * Checks the data of the services with volumes:
 *
 * 1. A slot never has two writers, on the same copy or on different copies.
 * 2. Every write goes to a copy that holds all of the slot's earlier writes.
 *
 * A plain service may fail over to another copy, so the rules end for it with the scheduler's first notice. They begin
 * once the managers know that it has started, because a task that never reported anything has no known data.
 */
import { isStateful } from "../../../../core/objects/stateful.ts";
import { staysOnDisconnect } from "../../../../core/objects/when-silent.ts";
import type { Report } from "../../checkers/report.ts";
import type { SimContainer } from "../engine.ts";
import type { Step } from "../history.ts";
import type { SimHost } from "../host.ts";
import { ensureVolume, volumeNamesOf } from "../volumes.ts";

export function volumeData(report: Report): {
  step(step: Step): void;
  /** Makes every running container append a row to its volumes. */
  write(hosts: readonly SimHost[]): void;
} {
  /** Each volume name belongs to one slot. This maps the name to the last row that the slot wrote. */
  const lastRows = new Map<string, number>();
  const checkedServices = new Set<string>();
  const excusedServices = new Set<string>();
  let nextRow = 1;

  const append = (host: SimHost, container: SimContainer, writers: Map<string, string>) => {
    const serviceId = container.labels["com.docker.swarm.service.id"] ?? "";
    const writer = `${container.name} on ${host.name}`;
    if (!checkedServices.has(serviceId) || excusedServices.has(serviceId)) return;
    for (const name of volumeNamesOf(container)) {
      const { rows } = ensureVolume(host, name);
      const other = writers.get(name);
      if (other) report("volume-data", `${name} has two writers: ${writer} and ${other}`);
      else if (rows.at(-1) !== lastRows.get(name)) {
        report(
          "volume-data",
          `${writer} finds row ${rows.at(-1)} instead of ${lastRows.get(name)}`,
        );
      }
      writers.set(name, writer);
      lastRows.set(name, nextRow);
      rows.push(nextRow++);
    }
  };

  return {
    step: ({ change: { table, object } }) => {
      if (table === "service" && isStateful(object.spec)) checkedServices.add(object.id);
      if (table !== "task") return;
      if (object.status.state === "running") checkedServices.add(object.serviceId);
      if (object.dataNotice === undefined) return;
      const mayMove =
        !object.serviceLabels["shoal.stateful"] && !staysOnDisconnect(object.serviceLabels);
      if (mayMove) excusedServices.add(object.serviceId);
    },
    write: (hosts) => {
      const writers = new Map<string, string>();
      for (const host of hosts) {
        for (const container of host.engine.containers.values()) {
          if (container.state === "running") append(host, container, writers);
        }
      }
    },
  };
}
