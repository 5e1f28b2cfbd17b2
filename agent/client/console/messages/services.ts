/** Messages of the service, task and job pages. */
import type { JobRun } from "../../../../core/objects/job-run.ts";
import type { PortConfig, ServiceSpec } from "../../../../core/objects/service.ts";
import type { OverviewTask } from "../../../specs/overview.ts";
import type { UsageResponse } from "./nodes.ts";

/** `version` is the version of the service that the user saw. The action fails if the spec has changed since. */
export type ServiceAction =
  | { do: "scale"; service: string; replicas: number; force?: boolean }
  | { do: "restart"; service: string }
  | { do: "image"; service: string; image: string }
  | { do: "environment"; service: string; version: number; variables: string[] }
  | { do: "undo"; service: string; version?: number }
  | { do: "remove-service"; service: string };

/** The result of an action that updates a service. */
export type UpdateResult = { warnings?: string[] };

type ChangedValue = { text: string; masked: string };
export type SpecChange = { field: string; before?: ChangedValue; after?: ChangedValue };

/** The response of `services/ID`. */
export type ServiceDetails = {
  version: number;
  createdAtMs: number;
  updatedAtMs: number;
  spec: ServiceSpec;
  /** `spec` with the defaults filled in. */
  effectiveSpec: ServiceSpec;
  /** The differences from the previous spec. Absent if there is no previous spec. */
  changes?: SpecChange[];
  /** The allocated ports. */
  ports: PortConfig[];
  /** The names of the networks by ID. A network that the user cannot read is absent. */
  networkNames: Record<string, string>;
};

export type ServiceRoute = { url: string; port: number; isActive: boolean; problems: string[] };
/** The response of `services/ID/routes`. */
export type ServiceRoutes = { isEnabled: boolean; routes: ServiceRoute[] };

/** A task that may have ended. `slot` is absent for the tasks of global services. */
export type TaskRecord = Omit<OverviewTask, "name"> & {
  slot?: number;
  image: string;
  createdAtMs: number;
  /** Present if the task's container has exited. */
  exitCode?: number;
  addresses: { network: string; address: string }[];
};
/** The response of `services/ID/tasks`: the newest of `total` ended tasks. */
export type EndedTasks = { tasks: TaskRecord[]; total: number };

/** The response of `services/ID/runs`, newest first. `runs` is absent if the managers are too old to record them. */
export type JobRuns = { runs?: JobRun[] };

/** The response of `use/history?task=ID&task=ID`, by task ID. */
export type TaskHistories = Record<string, UsageResponse>;
