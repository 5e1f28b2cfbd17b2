/** The host's side of an upgrade: receives a new binary, verifies it, and replaces the agent process with it. */
import { linkSync, rmSync, writeFileSync } from "node:fs";
import { open, statfs } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { type BlobChunk, sha256OfFile } from "../../platform/blobs/store.ts";
import { DEFAULT_SOCKET } from "../../platform/host/default-paths.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { removeStandby } from "../../platform/host/standby-socket.ts";
import { updateUnits } from "../../platform/host/units.ts";
import { createPatchStore } from "./staging.ts";
import {
  architectureOf,
  readBinaryVersion,
  RUNNING_BINARY,
  ownArchitecture,
  ownVersion,
  installedBinaryPath,
  type BinaryVersion,
  trialBinaryPath,
} from "./binary.ts";
import {
  beginTrial,
  findTrial,
  forgetTrial,
  followTrial,
  readTrial,
  type Trial,
  type TrialFiles,
} from "./trial.ts";

export const BINARY_BYTES_MAX = 512 * 1024 * 1024;
/** The disk space that must remain free after unpacking. */
const RESERVE_BYTES = 64 * 1024 * 1024;
/** The feature level of the first version that can replace the standby socket. */
const STANDBY_LEVEL = 3;

/** A host's report on its running binary and its upgrade state. */
export type BinaryReport = BinaryVersion & {
  sha256: string;
  architecture: string;
  /** How many bytes of the queried upgrade patch this host has received. */
  received: number;
  /**
   * The current attempt to run a new binary, or the last attempt that failed. Its `failure` field is absent while the
   * health check is still running.
   */
  trial?: Trial;
};

/** A request to build a binary from an uploaded patch and activate it. */
export type ActivateRequest = {
  /** The SHA-256 of the uploaded patch. The next field, `sha256`, is the hash of the binary that the patch produces. */
  id: string;
  sha256: string;
  /** The SHA-256 of the binary that the patch applies to. Absent if the patch contains the whole binary. */
  base?: string;
  /** The cluster's feature level. A binary that supports only a lower level is rejected. */
  level: number;
};

export type HostUpgrade = {
  /**
   * Returns a report on this host's shoal binary. If `id` is given, the report includes the upload status of the binary
   * patch with that ID.
   */
  report(id?: string): Promise<BinaryReport>;
  putChunk(part: BlobChunk): Promise<number>;
  /**
   * Verifies the new binary, and resolves just before the agent restarts with it.
   * @throws {ClusterError} with code `invalid-argument` or `failed-precondition` if the binary is rejected. The agent
   * then keeps running.
   */
  activate(wish: ActivateRequest): Promise<void>;
  /**
   * Starts the post-upgrade health check, if this process runs a new binary whose upgrade is not committed yet. Once
   * the binary is the installed one, updates its systemd units. `missing` returns why the agent is not healthy.
   */
  start(missing: () => string | undefined): void;
};

export function createHostUpgrade(options: {
  dataDir: string;
  log: Logger;
  /**
   * Returns why this node must not restart now, or undefined if it may. It is called as the last check before the
   * restart.
   */
  reasonToStay(): Promise<string | undefined>;
  /** Shuts the agent down gracefully, and calls `then` instead of exiting. */
  end(then: () => never): void;
}): HostUpgrade {
  const { log } = options;
  const dir = join(options.dataDir, "upgrade");
  const program = installedBinaryPath();
  const files: TrialFiles | undefined = program === undefined ? undefined : { dir, program };
  const patches = createPatchStore(dir);
  /** The upgrade that is being verified or is about to start. */
  let coming: Trial | undefined;
  let ownSha256: Promise<string> | undefined;
  const own = () => (ownSha256 ??= sha256OfFile(RUNNING_BINARY));
  const trial = files && findTrial(files);
  if (trial) {
    // The process would otherwise be named after its temporary file, and `pgrep -x shoal` would miss it.
    writeFileSync("/proc/self/comm", basename(files.program));
    log.info(
      { sha256: trial.sha256 },
      "Running the new binary; the upgrade is rolled back unless it passes its health check",
    );
  }

  const prepare = async ({ program: path }: TrialFiles, wish: ActivateRequest) => {
    if (!(await patches.verify(wish.id))) {
      throw refuse("the uploaded patch is missing or has the wrong SHA-256; run the upgrade again");
    }
    if (wish.base !== undefined && wish.base !== (await own())) {
      throw refuse(
        "the uploaded patch was made for a different binary than the one running on this host; run the upgrade again",
      );
    }
    await requireDiskSpace(dirname(path));
    const tried = trialBinaryPath(path, wish.sha256);
    const fresh = `${tried}.part`;
    try {
      const { applyPatch } = await import("./patch.ts");
      const made = await applyPatch({
        patch: patches.pathOf(wish.id),
        base: RUNNING_BINARY,
        to: fresh,
        bytesMax: BINARY_BYTES_MAX,
      });
      if (made !== wish.sha256)
        throw refuse("the unpacked binary has the wrong SHA-256; run the upgrade again");
      const { level } = await requireCompatible(fresh, wish.level);
      rmSync(tried, { force: true });
      linkSync(fresh, tried);
      return { path: tried, level };
    } finally {
      rmSync(fresh, { force: true });
    }
  };

  return {
    report: async (id) => {
      const last = coming ?? readTrial(dir);
      return {
        ...ownVersion(),
        sha256: await own(),
        architecture: ownArchitecture(),
        received: id === undefined ? 0 : await patches.length(id),
        ...(last ? { trial: last } : {}),
      };
    },
    putChunk: (part) =>
      patches.put(part).catch((error: unknown) => {
        throw toOperatorError(error);
      }),
    activate: async (wish) => {
      if (!files) {
        throw refuse("shoal runs from source on this host; upgrade it with npm or bun");
      }
      const last = readTrial(dir);
      if (coming !== undefined || (last && last.failure === undefined)) {
        throw new ClusterError(
          "in-use",
          "Another upgrade is in progress on this host; wait for it to finish",
        );
      }
      coming = { sha256: wish.sha256, atMs: Date.now() };
      const begun = coming;
      try {
        const { path, level } = await prepare(files, wish);
        const reason = await options.reasonToStay();
        if (reason !== undefined) throw new ClusterError("unavailable", reason);
        forgetTrial(dir);
        log.info({ sha256: wish.sha256, path }, "Restarting with the new binary");
        options.end(() => {
          if (level < STANDBY_LEVEL) removeStandby(DEFAULT_SOCKET);
          return beginTrial(files, begun);
        });
      } catch (error) {
        coming = undefined;
        throw toOperatorError(error);
      }
    },
    start: (missing) => {
      if (!files) return;
      if (!trial) {
        void refreshUnits(files.program, log);
        return;
      }
      followTrial(files, trial, {
        missing,
        settled: () => {
          log.info(
            { path: files.program },
            "Upgrade committed: the new binary passed its health check",
          );
          void refreshUnits(files.program, log);
          patches.sweep(0).catch((error: unknown) => {
            log.warn({ err: reasonOf(error) }, "Failed to remove the uploaded upgrade patch");
          });
        },
      });
    },
  };
}

async function refreshUnits(binary: string, log: Logger): Promise<void> {
  try {
    const paths = await updateUnits(binary);
    if (paths.length > 0) log.info({ paths }, "Updated shoal's systemd units");
  } catch (error) {
    log.warn(
      { err: reasonOf(error) },
      "Failed to update shoal's systemd units; other units may be unable to use shoal's socket at boot and shutdown",
    );
  }
}

function refuse(why: string): ClusterError {
  return new ClusterError("failed-precondition", `Cannot upgrade this host: ${why}`);
}

/** Reports file system errors (disk full, read-only) to the operator instead of treating them as bugs. */
function toOperatorError(error: unknown): unknown {
  const isRefusal = error instanceof Error && "syscall" in error && "code" in error;
  return isRefusal ? refuse(error.message) : error;
}

async function requireDiskSpace(dir: string): Promise<void> {
  const { bavail, bsize } = await statfs(dir);
  const { size } = Bun.file(RUNNING_BINARY);
  const neededBytes = size + RESERVE_BYTES;
  if (bavail * bsize >= neededBytes) return;
  const mb = (bytes: number) => Math.round(bytes / 1e6);
  throw refuse(
    `not enough disk space: ${dir} has ${mb(bavail * bsize)} MB free, but ${mb(neededBytes)} MB are needed`,
  );
}

/**
 * Checks that the binary can run on this node.
 * @throws {ClusterError} with code `failed-precondition` if it has the wrong architecture or its feature level is too
 * low.
 */
async function requireCompatible(path: string, level: number): Promise<BinaryVersion> {
  const file = await open(path, "r");
  const head = Buffer.alloc(64);
  await file.read(head, 0, head.length, 0);
  await file.close();
  const found = architectureOf(head);
  if (found !== ownArchitecture()) {
    throw refuse(
      `the binary is for ${found ?? "an unknown architecture"}, but this host is ${ownArchitecture()}`,
    );
  }
  const version = await readBinaryVersion(path);
  if (version.level >= level) return version;
  throw refuse(
    `shoal ${version.version} is too old for this cluster (feature level ${version.level}, required ${level}); use a newer version`,
  );
}
