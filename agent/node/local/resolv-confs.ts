/**
 * The resolv.conf files that are mounted into standalone containers, one per overlay network attachment. They are kept
 * in the data directory so that they survive a reboot. Docker needs them then, because it restarts these containers
 * even if the agent is not running.
 */
import { chmodSync, existsSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { writeAtomically } from "../../../net/pki/atomic-file.ts";

export type ResolvConfs = {
  /** Writes the file and returns its path. */
  write(attachmentId: string, text: string): string;
  /** Returns true if the path is inside the directory of these resolv.conf files, even if the file no longer exists. */
  isOwn(path: string): boolean;
  remove(attachmentId: string): void;
  /** Removes the files for which `isUsed` is false. */
  sweep(isUsed: (file: { attachmentId: string; path: string }) => boolean): void;
};

export function createResolvConfs(dir: string): ResolvConfs {
  const remove = (id: string) => rmSync(join(dir, id), { force: true });
  return {
    write: (id, text) => {
      // The directory can be private, because the engine runs as root and containers see only their own mount.
      mkdirSync(dir, { recursive: true, mode: 0o700 });
      const path = join(dir, id);
      // Write atomically, because an empty file after a power failure would break the container's DNS.
      writeAtomically(path, text, 0o644);
      // Override the agent's umask, so that any user in the container can read the file.
      chmodSync(path, 0o644);
      return path;
    },
    isOwn: (path) => dirname(path) === dir,
    remove,
    sweep: (isUsed) => {
      if (!existsSync(dir)) return;
      for (const id of readdirSync(dir)) {
        if (!isUsed({ attachmentId: id, path: join(dir, id) })) remove(id);
      }
    },
  };
}
