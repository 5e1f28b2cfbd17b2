/**
 * Changes a directory that containers can change at the same time. Each path is resolved one name at a time, from an
 * open directory and without following links, so that no link can lead the agent out of the tree.
 */
import { constants } from "node:fs";
import {
  type FileHandle,
  lchown,
  lstat,
  mkdir,
  open,
  readdir,
  readlink,
  rename,
  rmdir,
  symlink,
  unlink,
} from "node:fs/promises";
import { type Entry, type Owner, parentOf } from "../../specs/images/bundle.ts";

const { O_CREAT, O_DIRECTORY, O_EXCL, O_NOFOLLOW, O_NONBLOCK, O_RDONLY, O_WRONLY } = constants;
const TEMPORARY = ".shoal-files.tmp";
const READ_BYTES = 256 * 1024;

export type Attributes = Owner & { mode: number };
/** `other` includes a path whose parent is no directory. */
export type Present = Attributes & {
  type: Entry["type"] | "other";
  size: number;
  target?: string;
};
type Chunks = AsyncIterable<Uint8Array> | Iterable<Uint8Array>;

export type Tree = ReturnType<typeof openTree>;

const hasCode = (error: unknown, ...codes: string[]) =>
  error instanceof Error && "code" in error && codes.includes(String(error.code));
const ignoring =
  (...codes: string[]) =>
  (error: unknown) => {
    if (!hasCode(error, ...codes)) throw error;
    return undefined;
  };

async function fillFile(handle: FileHandle, chunks: Chunks): Promise<void> {
  for await (const chunk of chunks)
    for (let done = 0; done < chunk.length;) done += (await handle.write(chunk, done)).bytesWritten;
}

/** Call one method at a time, and `close` at the end. */
export function openTree(root: string) {
  /** The directories that lead to the last path, because the next one is usually beside it. */
  const chain: { name: string; handle: FileHandle }[] = [];
  const trim = async (length: number) => {
    for (const { handle } of chain.splice(length)) await handle.close();
  };
  const inLast = (name: string) => `/proc/self/fd/${chain.at(-1)?.handle.fd}/${name}`;
  /** Returns a path that is safe to use until the next call, as long as its last name is not followed. */
  const at = async (path: string) => {
    const parent = parentOf(path);
    const names = [root, ...(parent === "" ? [] : parent.split("/"))];
    const same = names.findIndex((name, depth) => chain[depth]?.name !== name);
    await trim(same < 0 ? names.length : same);
    for (const name of names.slice(chain.length)) {
      const next = chain.length === 0 ? root : inLast(name);
      chain.push({ name, handle: await open(next, O_RDONLY | O_DIRECTORY | O_NOFOLLOW) });
    }
    return inLast(path.split("/").at(-1) || ".");
  };
  const withFile = async <T>(path: string, flags: number, use: (it: FileHandle) => Promise<T>) => {
    const handle = await open(path, flags | O_NOFOLLOW | O_NONBLOCK, 0o600);
    try {
      return await use(handle);
    } finally {
      await handle.close();
    }
  };
  const apply = async (handle: FileHandle, { uid, gid, mode }: Attributes) => {
    await handle.chown(uid, gid);
    await handle.chmod(mode);
  };
  /** Yields at most the size that the file has now, and nothing unless it is a regular one. */
  async function* contentOf(handle: FileHandle): AsyncGenerator<Uint8Array> {
    const stats = await handle.stat();
    for (let left = stats.isFile() ? stats.size : 0; left > 0;) {
      const { buffer, bytesRead } = await handle.read(
        Buffer.allocUnsafe(Math.min(left, READ_BYTES)),
      );
      if (bytesRead === 0) return;
      left -= bytesRead;
      yield buffer.subarray(0, bytesRead);
    }
  }
  const replace = async (path: string, create: (temporary: string) => Promise<void>) => {
    const target = await at(path);
    const temporary = inLast(TEMPORARY);
    await unlink(temporary).catch(ignoring("ENOENT"));
    try {
      await create(temporary);
      await rename(temporary, target);
    } catch (error) {
      await unlink(temporary).catch(() => undefined);
      throw error;
    }
  };

  return {
    async stat(path: string): Promise<Present | undefined> {
      try {
        const safe = await at(path);
        const stats = await lstat(safe);
        const { uid, gid, size } = stats;
        const common = { uid, gid, size, mode: stats.mode & 0o7777 };
        if (stats.isSymbolicLink())
          return { ...common, type: "link", target: await readlink(safe) };
        return {
          ...common,
          type: stats.isFile() ? "file" : stats.isDirectory() ? "directory" : "other",
        };
      } catch (error) {
        if (!hasCode(error, "ENOTDIR", "ELOOP")) return ignoring("ENOENT")(error);
        return { type: "other", uid: 0, gid: 0, size: 0, mode: 0 };
      }
    },
    sha256: async (path: string) =>
      withFile(await at(path), O_RDONLY, async (handle) => {
        const hash = new Bun.CryptoHasher("sha256");
        for await (const chunk of contentOf(handle)) hash.update(chunk);
        return hash.digest("hex");
      }),
    text: async (path: string) =>
      withFile(await at(path), O_RDONLY, async (handle) =>
        Buffer.concat(await Array.fromAsync(contentOf(handle))).toString(),
      ),
    /** Returns the names in a directory. */
    list: async (path: string) =>
      withFile(await at(path), O_RDONLY | O_DIRECTORY, ({ fd }) => readdir(`/proc/self/fd/${fd}`)),
    /** Replaces the file in one step. With `isDurable`, it reaches the disk first. */
    write: (path: string, attributes: Attributes, chunks: Chunks, isDurable = false) =>
      replace(path, (temporary) =>
        withFile(temporary, O_WRONLY | O_CREAT | O_EXCL, async (handle) => {
          await fillFile(handle, chunks);
          await apply(handle, attributes);
          if (isDurable) await handle.sync();
        }),
      ),
    /** Writes into the existing file. `read` runs twice, so that a failure of it comes before any change. */
    async overwrite(path: string, attributes: Attributes, read: () => Chunks) {
      for await (const _ of read());
      await withFile(await at(path), O_WRONLY, async (handle) => {
        if (!(await handle.stat()).isFile()) return;
        await handle.truncate(0);
        await fillFile(handle, read());
        await apply(handle, attributes);
      });
    },
    link: (path: string, { uid, gid }: Owner, target: string) =>
      replace(path, async (temporary) => {
        await symlink(target, temporary);
        await lchown(temporary, uid, gid);
      }),
    async makeDirectory(path: string, attributes: Attributes) {
      await mkdir(await at(path), 0o700);
      await withFile(await at(path), O_RDONLY | O_DIRECTORY, (it) => apply(it, attributes));
    },
    async setAttributes(path: string, { type }: Present, attributes: Attributes) {
      if (type === "link") await lchown(await at(path), attributes.uid, attributes.gid);
      else await withFile(await at(path), O_RDONLY, (handle) => apply(handle, attributes));
    },
    /** Leaves a directory that is not empty. */
    async remove(path: string, { type }: Present) {
      const remove = type === "directory" ? rmdir : unlink;
      await remove(await at(path)).catch(ignoring("ENOENT", "ENOTEMPTY"));
    },
    close: () => trim(0),
  };
}
