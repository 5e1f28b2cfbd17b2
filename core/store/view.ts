/**
 * Read-only access to the replicated state. Planners, the dispatcher and the API see the cluster only through this
 * type. It is backed by a SQLite read transaction, or by in-memory maps in the state worker and in tests. Lists are
 * sorted by ID, and the returned objects must not be modified. A method takes at most one argument (idle-cache.ts).
 */
import type { RaftIndex } from "../ids.ts";
import type { Attachment } from "../objects/attachment.ts";
import type { Certificate } from "../objects/certificate.ts";
import type { Cluster } from "../objects/cluster.ts";
import type { Network } from "../objects/network.ts";
import type { NodeObject } from "../objects/node.ts";
import type { Config, Secret } from "../objects/secret.ts";
import type { Service } from "../objects/service.ts";
import type { Stack } from "../objects/stack.ts";
import type { Task } from "../objects/task.ts";
import type { Operation } from "../objects/operation.ts";
import type { Volume } from "../objects/volume.ts";
import type { ClusterImage } from "../objects/image.ts";
import type { Destination, Silence } from "../objects/notification.ts";

export type ClusterView = {
  /** Index of the last applied entry that this view contains. */
  readonly index: RaftIndex;
  cluster(): Cluster | undefined;
  node(id: string): NodeObject | undefined;
  nodes(): readonly NodeObject[];
  network(id: string): Network | undefined;
  networkByName(name: string): Network | undefined;
  networks(): readonly Network[];
  service(id: string): Service | undefined;
  serviceByName(name: string): Service | undefined;
  services(): readonly Service[];
  task(id: string): Task | undefined;
  tasks(): readonly Task[];
  /** Returns the service's tasks, except its standby tasks (../objects/standby.ts). */
  tasksByService(serviceId: string): readonly Task[];
  standbysByService(serviceId: string): readonly Task[];
  tasksByNode(nodeId: string): readonly Task[];
  /** Returns the tasks in the states `new` and `pending`. */
  unassignedTasks(): readonly Task[];
  secret(id: string): Secret | undefined;
  secretByName(name: string): Secret | undefined;
  secrets(): readonly Secret[];
  config(id: string): Config | undefined;
  configByName(name: string): Config | undefined;
  configs(): readonly Config[];
  attachment(id: string): Attachment | undefined;
  attachments(): readonly Attachment[];
  stack(id: string): Stack | undefined;
  stackByName(name: string): Stack | undefined;
  stacks(): readonly Stack[];
  volume(id: string): Volume | undefined;
  volumes(): readonly Volume[];
  volumesByName(name: string): readonly Volume[];
  volumesByNode(nodeId: string): readonly Volume[];
  operation(id: string): Operation | undefined;
  operations(): readonly Operation[];
  image(id: string): ClusterImage | undefined;
  images(): readonly ClusterImage[];
  certificate(id: string): Certificate | undefined;
  certificates(): readonly Certificate[];
  destination(id: string): Destination | undefined;
  destinations(): readonly Destination[];
  silence(id: string): Silence | undefined;
  silences(): readonly Silence[];
};

/** The subset of the view that is needed to compute the status of a service's tasks. */
export type TaskView = Pick<ClusterView, "node" | "service" | "tasksByService">;
