/** Reports this node's named volumes to the leader, and writes the markers that it returns. See DESIGN.md. */
import { backOffMs } from "../../../../core/back-off.ts";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import type { NodeId, RaftIndex } from "../../../../core/ids.ts";
import { type Marker, VOLUMES_PER_NODE_MAX } from "../../../../core/objects/volume.ts";
import type {
  ReportedVolume,
  ReportResult,
  VolumeReport,
} from "../../../../core/objects/volume-report.ts";
import { lossOf, refOf } from "../../../../core/volumes/loss.ts";
import { reportedVolume } from "../../../../net/rpc/volume-schemas.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import {
  AbsentDevice,
  changeMarker,
  DISK_MARKERS,
  type MarkerStore,
  usedDirectory,
  type VolumeEvent,
} from "../../../platform/engine/volume-markers.ts";
import { createBoundedReads } from "../../../platform/host/bounded-reads.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import { identifyHost, isEmpty } from "./host-identity.ts";
import {
  listLocalVolumes,
  listNamedVolumes,
  type LocalVolume,
  selectVolumes,
} from "./local-volumes.ts";

/** The minimum time between two listings, because every task with an anonymous volume causes engine events. */
const INTERVAL_MS = 250;
const DEBOUNCE_MS = 20;
const RETRY_MS_MAX = 10_000;
/** How often the markers advance. A disk that goes back by less than this may not be recognized as older. */
const MARKER_PERIOD_MS = 30_000;

export type SendReport = (report: VolumeReport) => Promise<ReportResult>;

export type VolumeReporter = {
  /** Call without an event if any volume may have changed. */
  volumesChanged(event?: VolumeEvent): void;
  sessionOpened(): void;
  stop(): void;
};

type Options = {
  engine: Pick<Engine, "getJson">;
  markers: MarkerStore;
  writingTasks?(): Promise<string[]>;
  pool?: { exists(): boolean; groupOf(dir: string, name: string): Promise<string | undefined> };
  /** Returns the open session with the leader, if there is one. */
  session(): { nodeId: NodeId; send: SendReport } | undefined;
  log: Logger;
};

/** The leader's last response. `settled` is the report that left the records equal to the node's volumes. */
type Known = { nodeId: NodeId; index: RaftIndex; kept: string[]; settled?: string };

function createMarkerAccess(markers: MarkerStore, log: Logger) {
  const { hung, read } = createBoundedReads();
  const onDisk = new Set<string>();
  const describe = async (volume: LocalVolume): Promise<ReportedVolume | undefined> => {
    try {
      const { marker = null, directory } = await read(volume.name, async () => ({
        marker: await markers.read(volume.location),
        directory: await usedDirectory(volume.location),
      }));
      if (directory?.isLocal) onDisk.add(volume.name);
      else onDisk.delete(volume.name);
      const last = await markers.lastWritten?.(volume.location);
      const isLost = last && lossOf(refOf(last), { marker: marker ?? undefined });
      const { name, path, hasDevice } = volume;
      const isUnused = !marker?.users[0] && !hasDevice && path !== undefined;
      const hasFiles =
        isUnused && !(await read(`${name}/files`, () => isEmpty(path)).catch(() => false));
      return {
        ...withoutPath(volume),
        marker,
        ...(hasFiles && { hasFiles }),
        ...(directory && { directory }),
        ...(isLost && { lostMarker: last }),
      };
    } catch (error) {
      if (error instanceof AbsentDevice) return undefined;
      log.warn({ volume: volume.name, err: reasonOf(error) }, "Failed to read a volume's marker");
      // A disk that fails is as good as unmounted. A network file system gives the same error for a timeout.
      const hasFailed = error instanceof Error && "code" in error && error.code === "EIO";
      return hasFailed && (!volume.hasDevice || onDisk.has(volume.name))
        ? undefined
        : withoutPath(volume);
    }
  };
  /** Returns true if the marker was written. The volume may have been replaced since the listing. */
  const write = async ({ name, location }: LocalVolume, seen: ReportedVolume, next: Marker) => {
    try {
      await changeMarker(markers, location, (found) =>
        Bun.deepEquals(found ?? null, seen.marker) ? next : undefined,
      );
      return true;
    } catch (error) {
      log.warn({ volume: name, err: reasonOf(error) }, "Failed to write a volume's marker");
      return false;
    }
  };
  /** A pooled volume's directory is a link, so one whose own disk fails or hangs is not pooled. */
  const groupOf = ({ name, location }: LocalVolume, pool: Options["pool"]) =>
    pool &&
    read(`${name}/link`, () => pool.groupOf(location.Mountpoint, name)).catch(() => undefined);
  return { describe, write, hung, groupOf };
}

export function startVolumeReporter(options: Options): VolumeReporter {
  const { engine, markers, session, log } = options;
  let known: Known | undefined;
  let timer: Timer | undefined;
  let startedAtMs = Number.NEGATIVE_INFINITY;
  let retries = 0;
  let sessionCount = 0;
  let settledPrefix = "";
  let state: "idle" | "reporting" | "due-again" | "stopped" = "idle";

  /** The volumes of the last listing. True for those that the engine has deleted since. */
  let listed = new Map<string, boolean>();
  /** Counts the reasons to advance the markers, and those that the leader has handled. */
  const due = { count: 0, handled: 0 };

  const { describe, write, hung, groupOf } = createMarkerAccess(markers, log);

  /** Returns false if the records do not match the volumes yet. */
  const report = async (): Promise<boolean> => {
    const current = session();
    if (!current) return true;
    const { nodeId } = current;
    const previous = known?.nodeId === nodeId ? known : undefined;
    const prefix = `${sessionCount}:`;
    const { local: all, remote } = await listNamedVolumes(engine);
    const names = new Set(all.map(({ name }) => name));
    const selected = await selectVolumes(engine, all);
    const dueCount = due.count;
    const volumes: ReportedVolume[] = [];
    const pool = options.pool?.exists() ? options.pool : undefined;
    for (const volume of selected) {
      const described = await describe(volume);
      const group = volume.hasDevice ? undefined : await groupOf(volume, pool);
      // The leader would reject the whole report because of one link that a user has made.
      const poolGroup = reportedVolume.shape.poolGroup.safeParse(group).data;
      if (described) volumes.push({ ...described, ...(poolGroup && { poolGroup }) });
      else names.delete(volume.name);
    }
    const absent = (previous?.kept ?? []).filter((name) => !names.has(name));
    const content = {
      volumes,
      ...(pool && { hasPool: true as const }),
      ...(selected.length < all.length ? { truncated: { absent } } : {}),
    };
    const digest = `${prefix}${Bun.hash(JSON.stringify(content))}`;
    const isDue = dueCount > due.handled && volumes.length > 0;
    if (digest === previous?.settled && !isDue) return true;
    const deleted = [...listed]
      .flatMap(([name, isDeleted]) => (isDeleted && !names.has(name) ? name : []))
      .slice(-VOLUMES_PER_NODE_MAX);
    for (const { name } of selected) if (!listed.has(name)) listed.set(name, false);
    // If the response is lost, the leader may or may not have applied this report.
    delete previous?.settled;
    const host = previous ? {} : { host: await identifyHost(engine, selected, hung) };
    const listedAfter = previous?.index ?? 0;
    const extras = { deleted, ...(remote.length > 0 && { remote }), ...(isDue ? { isDue } : {}) };
    const tasks = settledPrefix === prefix ? undefined : await options.writingTasks?.();
    const writers = tasks && { writers: tasks.slice(0, VOLUMES_PER_NODE_MAX) };
    const result = await current.send({ ...content, ...host, ...extras, ...writers, listedAfter });
    const { index, kept, markers: wanted, isUnsettled, isStillDue } = result;
    listed = new Map([...listed].filter(([name]) => names.has(name) || kept.includes(name)));
    if (isDue && !isStillDue && (!isUnsettled || wanted?.length)) due.handled = dueCount;
    let isSettled = !isUnsettled && kept.every((name) => names.has(name));
    for (const { name, marker } of wanted ?? []) {
      const volume = selected.find((it) => it.name === name);
      const seen = volumes.find((it) => it.name === name);
      if (!volume || !seen || !(await write(volume, seen, marker))) continue;
      // The leader knows a marker only once the node has reported it.
      isSettled = false;
      retries = 0;
    }
    if (isSettled) settledPrefix = prefix;
    known = { nodeId, index, kept, ...(isSettled ? { settled: digest } : {}) };
    return isSettled;
  };
  const run = async () => {
    state = "reporting";
    startedAtMs = performance.now();
    const isDone = await report().catch((error: unknown) => {
      log.debug({ err: reasonOf(error) }, "Failed to report this node's volumes to the leader");
      // An older leader lacks the method. Its successor opens a new session.
      return error instanceof ClusterError && error.code === "not-implemented";
    });
    finish(isDone);
  };
  const finish = (isDone: boolean) => {
    if (state === "stopped") return;
    const isDueAgain = state === "due-again";
    state = "idle";
    retries = isDone ? 0 : retries + 1;
    if (isDueAgain) request();
    else if (!isDone) runIn(backOffMs(retries - 1, INTERVAL_MS, RETRY_MS_MAX));
  };
  let dueAtMs = Number.POSITIVE_INFINITY;
  const runIn = (delayMs: number) => {
    if (performance.now() + delayMs >= dueAtMs) return;
    dueAtMs = performance.now() + delayMs;
    clearTimeout(timer);
    timer = setTimeout(() => {
      dueAtMs = Number.POSITIVE_INFINITY;
      void run();
    }, delayMs).unref();
  };
  const request = () => {
    if (state === "reporting") state = "due-again";
    if (state !== "idle") return;
    runIn(Math.max(DEBOUNCE_MS, startedAtMs + INTERVAL_MS - performance.now()));
  };

  const advance = () => {
    due.count += 1;
    // The retries during a move must not delay the marker that makes its target current.
    retries = 0;
    request();
  };
  // This also lets a node notice that the cluster has begun to use markers.
  const periodTimer = setInterval(() => listed.size > 0 && advance(), MARKER_PERIOD_MS).unref();

  return {
    volumesChanged: (event) => {
      if (event && listed.has(event.name) && event.action !== "use")
        listed.set(event.name, event.action === "delete");
      if (event?.action !== "use") request();
      else if (listed.has(event.name)) advance();
    },
    sessionOpened: () => {
      sessionCount += 1;
      advance();
    },
    stop: () => {
      state = "stopped";
      clearTimeout(timer);
      clearInterval(periodTimer);
    },
  };
}

/**
 * Builds the first report of a host that is joining a cluster or restoring a backup.
 * @throws {ClusterError} if the engine is unreachable or returns an error.
 */
export async function firstReport(engine: Options["engine"]): Promise<VolumeReport> {
  const all = await listLocalVolumes(engine);
  const selected = await selectVolumes(engine, all);
  const volumes: ReportedVolume[] = [];
  for (const volume of selected) {
    // The markers prove the host. A device may hang, and the session's reports deal with errors.
    const marker = volume.hasDevice
      ? undefined
      : await DISK_MARKERS.read(volume.location).catch(() => undefined);
    volumes.push({ ...withoutPath(volume), ...(marker && { marker }) });
  }
  return {
    volumes,
    listedAfter: 0,
    ...(selected.length < all.length ? { truncated: { absent: [] } } : {}),
    host: await identifyHost(engine, selected),
  };
}

function withoutPath({ path: _path, location: _location, ...volume }: LocalVolume): ReportedVolume {
  return volume;
}
