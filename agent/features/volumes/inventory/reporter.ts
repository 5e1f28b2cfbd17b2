/** Reports this node's named volumes to the leader when they change, and in each new session. See DESIGN.md. */
import { backOffMs } from "../../../../core/back-off.ts";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import type { NodeId, RaftIndex } from "../../../../core/ids.ts";
import type { ReportedVolume, VolumeReport } from "../../../../core/volumes/reports.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import { identifyHost } from "./host-identity.ts";
import { listLocalVolumes, type LocalVolume, selectVolumes } from "./local-volumes.ts";

/** The minimum time between two listings, because every task with an anonymous volume causes engine events. */
const INTERVAL_MS = 250;
const DEBOUNCE_MS = 20;
const RETRY_MS_MAX = 10_000;

export type SendReport = (report: VolumeReport) => Promise<{ index: RaftIndex; kept: string[] }>;

export type VolumeReporter = {
  /** Call when a volume may have been created or removed. */
  volumesChanged(): void;
  sessionOpened(): void;
  stop(): void;
};

type Options = {
  engine: Pick<Engine, "getJson">;
  /** Returns the open session with the leader, if there is one. */
  session(): { nodeId: NodeId; send: SendReport } | undefined;
  log: Logger;
};

/** The leader's last response. `settled` is the report that left the records equal to the node's volumes. */
type Known = { nodeId: NodeId; index: RaftIndex; kept: string[]; settled?: string };

export function startVolumeReporter({ engine, session, log }: Options): VolumeReporter {
  let known: Known | undefined;
  let timer: Timer | undefined;
  let startedAtMs = Number.NEGATIVE_INFINITY;
  let retries = 0;
  let sessionCount = 0;
  let state: "idle" | "reporting" | "due-again" | "stopped" = "idle";

  /** Returns false if the leader still has a record of a volume that is gone. */
  const report = async (): Promise<boolean> => {
    const current = session();
    if (!current) return true;
    const { nodeId } = current;
    const previous = known?.nodeId === nodeId ? known : undefined;
    const prefix = `${sessionCount}:`;
    const all = await listLocalVolumes(engine);
    const names = new Set(all.map(({ name }) => name));
    const selected = await selectVolumes(engine, all);
    const volumes = selected.map(withoutPath);
    const absent = (previous?.kept ?? []).filter((name) => !names.has(name));
    const content = { volumes, ...(volumes.length < all.length ? { truncated: { absent } } : {}) };
    const digest = `${prefix}${Bun.hash(JSON.stringify(content))}`;
    if (digest === previous?.settled) return true;
    // If the response is lost, the leader may or may not have applied this report.
    delete previous?.settled;
    const host = previous ? {} : { host: await identifyHost(engine, selected) };
    const listedAfter = previous?.index ?? 0;
    const { index, kept } = await current.send({ ...content, ...host, listedAfter });
    const isSettled = kept.every((name) => names.has(name));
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

  return {
    volumesChanged: request,
    sessionOpened: () => {
      sessionCount += 1;
      request();
    },
    stop: () => {
      state = "stopped";
      clearTimeout(timer);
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
  return {
    volumes: selected.map(withoutPath),
    listedAfter: 0,
    ...(selected.length < all.length ? { truncated: { absent: [] } } : {}),
    host: await identifyHost(engine, selected),
  };
}

function withoutPath({ name, stack }: LocalVolume): ReportedVolume {
  return stack === undefined ? { name } : { name, stack };
}
