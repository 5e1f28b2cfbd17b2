/** Describes the standby copies for the lists of volumes and slots, `shoal why` and the metrics. */
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { type StandbySet, standbySets, statefulUsersOf } from "../../../../core/standby/sets.ts";
import type { StandbyStatus } from "../../../../core/objects/standby-status.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { failoverHint } from "../../../../core/standby/advice.ts";
import type { SlotStandby, StandbyInfo } from "../../../specs/volumes.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { currentCaller } from "../../request/caller.ts";
import type { ApiContext } from "../common/context.ts";
import { foreignNames, redact } from "../common/response-filter.ts";

const QUERY_TIMEOUT_MS = 2_000;

export type Standbys = {
  /** By the ID of the volume's record. */
  volumes: Map<string, StandbyInfo>;
  /** Only those that the caller may see. `note` says what is wrong. */
  slots: (SlotStandby & { serviceId: string; note?: string })[];
};

/** Reads the local state, so that it works without a leader. The states are then `unknown`. */
export async function readStandbys(
  deps: ApiContext["deps"],
  serviceId?: string,
): Promise<Standbys> {
  const isWanted = (id: string) => (serviceId ?? id) === id;
  const sets = deps.logs
    .readLocal((view) => standbySets(view))
    .filter((set) => statefulUsersOf(set).some(({ service }) => isWanted(service.id)));
  const result: Standbys = { volumes: new Map(), slots: [] };
  if (sets.length === 0) return result;
  let statuses: StandbyStatus[] = [];
  let problem = "it has not examined this copy yet";
  try {
    statuses = (await deps.callLeader("standbys", {}, { timeoutMs: QUERY_TIMEOUT_MS })).standbys;
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    problem = error.message;
  }
  return deps.logs.readLocal((view) => {
    const hidden = currentCaller()?.stacks ? foreignNames(view) : new Set<string>();
    const visible = scopedView(view);
    for (const set of sets) {
      const status = statuses.find(
        ({ sourceId, volumes }) => sourceId === set.sourceId && volumes[0] === set.names[0],
      );
      const info = describe(view, set, status, problem);
      if (info.Reason !== undefined) info.Reason = redact(info.Reason, hidden);
      for (const { id } of set.records) result.volumes.set(id, info);
      for (const { service, slot } of statefulUsersOf(set)) {
        if (!isWanted(service.id) || !visible.service(service.id)) continue;
        const user = { serviceName: service.spec.Name, slot };
        const hint = status ? undefined : failoverHint(view, set.records, user);
        const note = hint ?? noteOf(`${user.serviceName}.${slot}`, info);
        result.slots.push({ ...user, serviceId: service.id, info, ...(note && { note }) });
      }
    }
    return result;
  });
}

function noteOf(name: string, { State, Reason }: StandbyInfo): string | undefined {
  if (State === "needed") return `${name}: ${Reason}`;
  return State === "current" ? undefined : `The standby copy of ${name} is ${State}: ${Reason}`;
}

function describe(
  view: ClusterView,
  { standby }: StandbySet,
  status: StandbyStatus | undefined,
  problem: string,
): StandbyInfo {
  const nodeOf = (id: NodeId | undefined) =>
    id !== undefined && { Node: { ID: id, Hostname: hostnameOf(view, id) } };
  if (!status) {
    const Reason = `the leader has not reported it (${problem})`;
    return { State: "unknown", ...nodeOf(standby?.nodeId), Reason };
  }
  const { state, nodeId, ageMs, reason, pass } = status;
  return {
    State: state,
    ...nodeOf(nodeId),
    ...(ageMs !== undefined && { AgeSeconds: ageMs / 1_000 }),
    ...(reason !== undefined && { Reason: reason }),
    ...(pass && {
      LastPass: { DurationSeconds: pass.durationMs / 1_000, SentBytes: pass.sentBytes },
    }),
  };
}
