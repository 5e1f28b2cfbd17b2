/**
 * Stores each task's secrets, configs and resolv.conf in a tmpfs directory, from which they are bind-mounted read-only.
 *
 * The files are written before the container is created, and again before it starts, because a reboot empties the
 * tmpfs. On removal, the files are deleted first. If the removal is interrupted, the container still exists, so the
 * reconciler retries and no files are left behind.
 */
import {
  chmodSync,
  chownSync,
  mkdirSync,
  rmSync,
  statfsSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { assert } from "../../../core/assert.ts";
import { refusal } from "../../../core/errors.ts";
import { START_PERMIT, type TaskFile } from "./container-spec.ts";

export type TaskFiles = {
  /** Returns the directory of a task's files. */
  dirOf(taskId: string): string;
  /** Writes the files, or throws if any write fails. */
  write(taskId: string, files: TaskFile[]): void;
  /** Runs `start` while the task has its `START_PERMIT`. */
  permit(taskId: string, start: () => Promise<void>): Promise<void>;
  remove(taskId: string): void;
};

/** The file system type of tmpfs. Source: statfs(2), f_type. */
const TMPFS_MAGIC = 0x0102_1994;
/** The size limit for the files of all tasks. A secret has at most 500 KB, and a config 1000 KB. */
const TMPFS_SIZE = "256m";

/**
 * Creates the store for the tasks' files.
 * @param root the parent directory of all task directories. It is created if missing. A tmpfs is mounted on it, unless
 * it is already on one.
 */
export function createTaskFiles(root: string): TaskFiles {
  const dirOf = (taskId: string) => {
    assert(/^[A-Za-z0-9_-]+$/.test(taskId), `Task ID "${taskId}" must be a plain file name`);
    return join(root, taskId);
  };
  const makeDir = (taskId: string) => {
    ensureTmpfs(root);
    // Only root needs the directory. Containers access the files through their bind mounts.
    mkdirSync(dirOf(taskId), { recursive: true, mode: 0o700 });
    return dirOf(taskId);
  };
  return {
    dirOf,
    write: (taskId, files) => {
      if (files.length === 0) return;
      const dir = makeDir(taskId);
      for (const file of files) {
        const path = join(dir, file.name);
        // Write in place, because a running container's bind mount refers to the inode.
        writeFileSync(path, file.content, { mode: 0o600 });
        chownSync(path, file.uid, file.gid);
        chmodSync(path, file.mode);
      }
    },
    permit: (taskId, start) => {
      const path = join(makeDir(taskId), START_PERMIT);
      const revoke = () => rmSync(path, { force: true });
      revoke();
      symlinkSync("/dev/null", path);
      return start().finally(revoke);
    },
    remove: (taskId) => rmSync(dirOf(taskId), { recursive: true, force: true }),
  };
}

function ensureTmpfs(root: string): void {
  mkdirSync(root, { recursive: true, mode: 0o700 });
  if (statfsSync(root).type === TMPFS_MAGIC) return;
  const options = `nodev,nosuid,noexec,mode=0700,size=${TMPFS_SIZE}`;
  const { exitCode, stderr } = Bun.spawnSync([
    "mount",
    "-t",
    "tmpfs",
    "-o",
    options,
    "shoal-tasks",
    root,
  ]);
  if (exitCode !== 0) {
    throw refusal(`Cannot mount a tmpfs on ${root} for secrets: ${stderr.toString().trim()}`);
  }
}
