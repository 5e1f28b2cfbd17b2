/**
 * The cluster in few words: what somebody who looks at all of it is shown, by the console and by anybody's own. Types
 * alone, without imports, since pages in a browser read them too.
 */
export type Picture = {
  /** Of the state that it shows; the same index is the same picture. */
  index: number;
  nodes: PictureNode[];
  services: PictureService[];
  /** Those that are wanted, or still there. */
  tasks: PictureTask[];
};

export type PictureNode = {
  id: string;
  name: string;
  role: "manager" | "worker";
  state: "ready" | "unknown" | "disconnected" | "down";
  message: string;
  availability: "active" | "pause" | "drain";
  addr: string;
  engine: string;
  /** Present while the node is connected and its Docker Engine is down. */
  isEngineDown?: true;
  cpus: number;
  memoryBytes: number;
  labels: Record<string, string>;
};

export type PictureService = {
  id: string;
  name: string;
  mode: "replicated" | "global" | "replicated-job" | "global-job";
  /** Without its digest. */
  image: string;
  stack?: string;
  running: number;
  wanted: number;
  completed: number;
  /** `8080:80/tcp` */
  ports: string[];
  update?: PictureUpdate;
  /** Whose data are on the hosts of its tasks alone; absent where there are none. */
  localVolumes?: string[];
  /** Its slots keep their hosts. */
  isStateful?: true;
  /** There is an earlier spec. */
  canUndo: boolean;
  /** Of the tasks that are remembered, the newest first. */
  failures: PictureFailure[];
};

/** How far an update is: `updated` of `total` tasks are of the new spec, and run. */
export type PictureUpdate = {
  state: string;
  message: string;
  startedAtMs: number;
  updated: number;
  total: number;
  /** As long as it is not over: those that have begun, the newest first. Absent in what older versions tell. */
  batches?: PictureBatch[];
};

/** Slots that an update has begun together. */
export type PictureBatch = {
  atMs: number;
  count: number;
  /** Not all of a large batch: first those that do not run. */
  tasks: PictureBatchTask[];
};

/** The newest task of its slot; `error`: of the last one there that failed, or why this one waits. */
export type PictureBatchTask = { id: string; name: string; state: string; error?: string };

export type PictureFailure = {
  taskId: string;
  /** `web.2` */
  name: string;
  node: string;
  atMs: number;
  error: string;
  exitCode?: number;
};

export type PictureTask = {
  id: string;
  serviceId: string;
  /** `web.2` */
  name: string;
  nodeId?: string;
  state: string;
  desired: string;
  sinceMs: number;
  message: string;
  container?: string;
};
