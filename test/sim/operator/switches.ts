/** Checks slots that continue without a volume. The ledger misses that, because it follows each name separately. */
import { findUndecided } from "../../../core/inventory/undecided.ts";
import { replicasOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { type Container, type Host, ROLE_LABEL, type Sim, type Token } from "./types.ts";
import { writtenDataOf } from "../../../core/objects/local-data.ts";

/** The volumes that a user has named for a role. Without a role, any volume may be left. */
type Decision = {
  atMs: number;
  role?: string | undefined;
  service?: string;
  sources: string[];
  isRevision?: boolean;
  isForced?: boolean;
};
/** What a slot has written to a volume since it last came to it. */
type Use = { sinceMs: number; tip: Token | undefined };
type Slot = { role: string; host: Host; writer: Container; uses: Map<string, Use> };

/** A connected host reports a new volume within `reportMs`. */
export function createSwitches(sim: Sim, reportMs: number) {
  const slots = new Map<string, Slot>();
  const decisions: Decision[] = [];
  /** When a user last chose or deleted a copy, which may end an alert. */
  let answeredAtMs = 0;

  const checkLeft = ({ role, host, writer }: Slot, name: string, use: Use, { task }: Container) => {
    const own = decisions.filter((it) => (it.role ?? role) === role);
    const latest = own.findLast(({ atMs }) => atMs < task.createdAtMs);
    const lacks = ({ sources }: Decision) =>
      !sources.some((it) => it.replace("{{.Task.Slot}}", String(task.slot)) === name);
    if (own.some((it) => (it === latest || it.atMs >= writer.task.createdAtMs) && lacks(it)))
      return;
    // A later decision may have been about another service of that role, which runs beside this one.
    const named = decisions.findLast(({ service }) => service === task.serviceName);
    if (named && named.atMs > use.sinceMs && lacks(named)) return;
    // After a deployment without pruning, a rollback brings back one name, and the other goes on with its data.
    const other =
      writer.task.serviceId !== task.serviceId && sim.view.service(writer.task.serviceId)?.spec;
    const isBeside = other && replicasOf(other) !== 0 && writtenDataOf(other).includes(name);
    if (sim.hasEdits && isBeside) return;
    sim.count("volume left by a rollback");
    const text = `${task.serviceName}.${task.slot} continues without token ${use.tip?.id} of ${name}`;
    // An automatic rollback may leave only what the failed deployment has brought into use.
    const failed = own.findLast((it) => it.isRevision && it.atMs < task.createdAtMs);
    // A user may have given the earlier writes up, although no task has run without the volume since.
    const wasGivenUp = own.some(
      (it) => it.isForced && it.atMs > use.sinceMs && it.atMs <= (failed?.atMs ?? 0) && lacks(it),
    );
    const sinceMs = wasGivenUp ? writer.startedAtMs : use.sinceMs;
    if (failed && sinceMs < failed.atMs) return sim.violation("left-volume", text);
    const isKept = host.volumes.get(name)?.content !== undefined;
    const isReported = task.createdAtMs - use.sinceMs >= reportMs;
    if (!isKept || !isReported || answeredAtMs >= use.sinceMs) return;
    // The alert advises deploying the volume again, and that update has yet to reach this slot.
    const last = own.at(-1);
    if (last && last.atMs >= task.createdAtMs && !lacks(last)) return;
    const alerts = findUndecided(sim.view, sim.view.volumes());
    if (!alerts.some(({ service }) => service.id === task.serviceId))
      sim.violation("left-volume", `${text}, and has no alert`);
  };

  return {
    /** Call after the container has written to its volumes. */
    wrote(host: Host, writer: Container): void {
      const { task, names } = writer;
      if (task.desiredState !== "running") return;
      const role = task.serviceLabels[ROLE_LABEL] ?? "";
      const key = `${role}.${task.slot}`;
      const last = slots.get(key);
      for (const [name, use] of last?.uses ?? [])
        if (last && !names.includes(name)) checkLeft(last, name, use, writer);
      const uses = names.map((name): [string, Use] => {
        const sinceMs = last?.uses.get(name)?.sinceMs ?? sim.nowMs();
        return [name, { sinceMs, tip: host.volumes.get(name)?.content }];
      });
      slots.set(key, { role, host, writer, uses: new Map(uses) });
    },
    /** Call when the services have changed. A slot that is removed or scaled away has not switched if it returns. */
    servicesChanged(): void {
      const specs = sim.view.services().map(({ spec }) => spec);
      for (const [key, { role, writer }] of slots) {
        const has = (spec: ServiceSpec) =>
          spec.Labels?.[ROLE_LABEL] === role && writer.task.slot <= (replicasOf(spec) ?? 0);
        if (!specs.some(has)) slots.delete(key);
      }
    },
    /** Call when a deployment or a forced rollback has been accepted. */
    named(
      { Name: service, Labels, TaskTemplate }: ServiceSpec,
      isRevision: boolean,
      isForced = false,
    ): void {
      const sources = (TaskTemplate.ContainerSpec.Mounts ?? []).map((it) => String(it["Source"]));
      decisions.push({
        atMs: sim.nowMs(),
        role: Labels?.[ROLE_LABEL],
        service,
        sources,
        isRevision,
        isForced,
      });
    },
    answered: () => void (answeredAtMs = sim.nowMs()),
    /** Call when the cluster goes back to an earlier state, which has earlier specs. */
    stateLost(): void {
      slots.clear();
      decisions.push({ atMs: sim.nowMs(), sources: [] });
    },
  };
}
