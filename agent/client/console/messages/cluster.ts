/** Messages between the console's server and the browser. Types only, because browser code imports this file. */
import type { Overview, OverviewChanges } from "../../../specs/overview.ts";
import type { Caller } from "../../../specs/access.ts";
import type { HealthReport } from "../../../features/monitoring/health/alert.ts";

/** Identifies the cluster and the user. The server puts it into the HTML document. */
export type Session = Caller & { cluster: string; endpoint: string; isReadOnly: boolean };

/** One manager's Raft status, as reported by the manager that the console is connected to. */
export type ManagerState = { nodeId: string; isLeader: boolean; isReachable: boolean };
export type ClusterState = {
  managers: ManagerState[];
  /** Version of the manager that the console is connected to. */
  version: string;
};

/** The changes to the cluster state since the previous update. The first update contains the full state. */
export type Update = OverviewChanges & {
  cluster?: ClusterState;
  health?: HealthReport;
  /** Why the cluster is unreachable. Empty once it is reachable again. */
  failure?: string;
};
export type Parts = Omit<Overview, "index">;
