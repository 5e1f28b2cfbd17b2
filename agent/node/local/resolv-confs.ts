/**
 * Files that users' containers have mounted as their resolv.conf: one an attachment, below the data folder, since the
 * engine starts these containers again after a reboot, whether or not an agent runs.
 */
import { chmodSync, existsSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { writeAtomically } from "../../../net/pki/atomic-file.ts";

export type ResolvConfs = {
  /** Gives the path. */
  write(attachmentId: string, text: string): string;
  /** Whether the path is one of these files, or was. */
  isOwn(path: string): boolean;
  remove(attachmentId: string): void;
  /** Removes those that nobody uses. */
  sweep(isUsed: (file: { attachmentId: string; path: string }) => boolean): void;
};

export function createResolvConfs(dir: string): ResolvConfs {
  const remove = (id: string) => rmSync(join(dir, id), { force: true });
  return {
    write: (id, text) => {
      // The engine runs as root; users of the container reach the file only by their own mount.
      mkdirSync(dir, { recursive: true, mode: 0o700 });
      const path = join(dir, id);
      // An empty one would leave the container without names after a power cut.
      writeAtomically(path, text, 0o644);
      // The agent's umask takes rights away.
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
