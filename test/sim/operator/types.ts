/** The parts of one simulation that all of its files share. See DESIGN.md. */
import type { ReportGate } from "../../../agent/manager/report-gate.ts";
import type { VolumeReporter } from "../../../agent/features/volumes/inventory/reporter.ts";
import { refusal } from "../../../core/errors.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { Marker } from "../../../core/objects/volume.ts";
import type { Random } from "../../../core/random.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Snapshot } from "../../../net/rpc/backup-schemas.ts";

/** One write, which links to the content that it was appended to. A volume's content is its last write. */
export type Token = { id: number; parent: Token | undefined; depth: number };

export type Disk = {
  content: Token | undefined;
  marker?: Marker;
  /** The attributes of a host directory. */
  marks?: Record<string, number>;
  /** True while a transfer or a restore has written only some of the files. */
  isPartial?: boolean;
  /** True if a fault has brought this content back, which makes even a partial copy merely older data. */
  isRolledBack?: boolean;
  /** Since when a connected host has written to the volume without a pause, and when it did so last. */
  streak?: { sinceMs: number; lastMs: number };
  /** The manual promises to recognize a disk from before this time as older. */
  provenMs?: number;
  /** The subvolume of the host's pool that has the files. */
  group?: string | undefined;
  /** True if the volume leads into a pool that is not mounted. */
  isDangling?: boolean;
  /** What a move or a switch has last read. */
  sent?: { content: Token | undefined };
};

export type Container = {
  task: Task;
  names: string[];
  isRunning: boolean;
  startedAtMs: number;
  /** When the container exits after a stop signal or a crash. */
  endsAtMs?: number;
  /** Since when the application answers only with errors. */
  failsAtMs?: number;
  /** True if a job's program has run to its end. */
  isComplete?: boolean;
};

export type Host = {
  id: string;
  name: string;
  engineId: string;
  isOn: boolean;
  isCutOff: boolean;
  /** The agent is not running before this time. */
  agentAtMs: number;
  /** Since when the host has had a session, or none. */
  session: { isOpen: boolean; sinceMs: number };
  volumes: Map<string, Disk>;
  /** The volumes of a disk that is not mounted, and a copy of the disk from earlier. */
  unmounted?: Map<string, Disk> | undefined;
  image?: { atMs: number; volumes: Map<string, Disk> };
  /** The markers that the agent remembers on its own disk. */
  written: Map<string, Marker>;
  tasks: Map<string, Task>;
  containers: Map<string, Container>;
  reporter?: VolumeReporter | undefined;
};

export type SavedSnapshot = Snapshot & {
  contents: Map<string, Token | undefined>;
  isPartial: boolean;
};

export type Repository = {
  exists: boolean;
  snapshots: SavedSnapshot[];
  trouble?: "missing" | "full" | "slow" | undefined;
};

export type Sim = {
  view: ClusterView;
  random: Random;
  hosts: Host[];
  reports: ReportGate;
  repository: Repository;
  /** True if the database has an HTTP route. */
  hasRoutes: boolean;
  /** True if the database may be saved as a dump, and the operator verifies snapshots. */
  hasDumps: boolean;
  /** True if all hosts will be lost. The stack then has dependencies, and a service without a backup. */
  hasDisaster: boolean;
  /** True if a stateful application is deployed with `shoal deploy` instead of `shoal stack deploy`. */
  hasProject?: boolean;
  /** True if the user changes more of the file, which may have host directories and a migration. */
  /** Set if the database's files are on shared storage. Nodes report these mounts as remote. */
  remoteTargets?: string[];
  hasEdits?: boolean;
  /** Returns false while the task's host directories keep it from starting. */
  mayStart?(host: Host, task: Task): boolean;
  /** Called before a container starts. */
  onStart?(host: Host, container: Container): void;
  /** Called for each service of a deployment or a forced rollback that has been accepted. Docker's makes no revision. */
  onNamed?(spec: ServiceSpec, isRevision: boolean, isForced?: boolean): void;
  nowMs(): number;
  /** @throws {ClusterError} if the store refuses an action. */
  propose(actions: StoreAction[]): void;
  trace(text: string): void;
  violation(checker: string, text: string): void;
  count(name: string): void;
};

/** The weight and the action of each kind of step. */
export type Steps = Record<string, [number, () => Promise<void> | void]>;

export const pick = <T>({ random }: Pick<Sim, "random">, items: readonly T[]): T | undefined =>
  items[Math.floor(random.next() * items.length)];

export const chance = ({ random }: Pick<Sim, "random">, share: number) => random.next() < share;

export const STACK = "app";
/** The prefix of those keys of `Host.volumes` that are host directories. */
export const DIRECTORY = "/srv/";
export const isDirectory = (name: string) => name.startsWith(DIRECTORY);

/** The label that names a service's part in the application, which a rename keeps. */
export const ROLE_LABEL = "role";

/** Refuses a step that is impossible now. */
export function fail(message: string): never {
  throw refusal(message);
}
