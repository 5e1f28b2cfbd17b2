/** Acts on low disk space: delays a manager's start, and transfers its leadership. disk-space.ts does the measuring. */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { type DiskWatch, watchDiskSpace } from "./disk-space.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Manager } from "./manager.ts";

/** A leader that is low on disk space tries to hand over leadership at this interval. */
const HANDOVER_RETRY_MS = 5_000;
/** Free space that a manager needs to start, for SQLite's recovery. */
const START_BYTES_MIN = 4 * 1024 * 1024;
const START_SPACE_LOG_MS = 30_000;
const RETRY_MS = 500;

/** Reports the disk state to the manager, and transfers leadership while space is low. */
export function watchManagerDisk(options: {
  dataDir: string;
  /** Returns the running manager, or undefined until it has started. */
  manager: () => Manager | undefined;
  log: Logger;
}): DiskWatch {
  const { dataDir, log } = options;
  const raftDir = join(dataDir, "raft");
  mkdirSync(raftDir, { recursive: true, mode: 0o700 });
  let nextTransferAtMs = 0;
  const transferLeadershipIfLow = () => {
    const manager = options.manager();
    if (!manager || disk.space().state === "ok" || performance.now() < nextTransferAtMs) return;
    const { isLeader, members } = manager.status();
    if (!isLeader || members.filter((m) => !m.isLearner).length < 2) return;
    nextTransferAtMs = performance.now() + HANDOVER_RETRY_MS;
    manager.transferLeadership().then(
      () =>
        log.info(
          "Transferred leadership to another manager, because this manager is low on disk space",
        ),
      (error: unknown) =>
        log.warn(
          { err: String(error) },
          "This manager is low on disk space, but failed to transfer leadership to another manager",
        ),
    );
  };
  const disk: DiskWatch = watchDiskSpace({
    dir: dataDir,
    ballastDir: raftDir,
    onSpace: (space, wasBallastRemoved) => {
      const details = { ...space, wasBallastRemoved };
      if (space.state === "ok")
        log.info(details, "This manager has enough free disk space again and accepts changes");
      else
        log.error(details, "Disk space is low: this manager rejects changes until space is freed");
      options.manager()?.setDiskSpace(space);
    },
    onCheck: transferLeadershipIfLow,
  });
  return disk;
}

/**
 * Waits until there is enough disk space to start the manager, deleting the ballast (reserve) file if necessary.
 * Waiting instead of exiting avoids a restart loop, and containers keep running meanwhile. `onTrouble` is called with
 * the reason for the wait, and with `undefined` when the wait is over.
 */
export async function waitForDiskSpace(options: {
  dataDir: string;
  isStopping: () => boolean;
  onTrouble(text: string | undefined): void;
  log: Logger;
}): Promise<void> {
  const { dataDir, log } = options;
  let loggedAtMs = Number.NEGATIVE_INFINITY;
  const disk = watchDiskSpace({
    dir: dataDir,
    ballastDir: join(dataDir, "raft"),
    mayMakeBallast: false,
  });
  while (disk.check().freeBytes < START_BYTES_MIN && !options.isStopping()) {
    const text = `This node is waiting for disk space: ${disk.space().text}. Free up space on that file system`;
    options.onTrouble(text);
    if (performance.now() - loggedAtMs >= START_SPACE_LOG_MS) {
      loggedAtMs = performance.now();
      log.error(text);
    }
    await Bun.sleep(RETRY_MS);
  }
  disk.stop();
  options.onTrouble(undefined);
}
