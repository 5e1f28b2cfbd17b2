/** A node's encrypted copy of its proxy's certificates, with one file for each. A lost file is fetched again. */
import { randomBytes } from "node:crypto";
import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { ClusterError, isSystemError } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { ProxySecret } from "../../../../core/objects/ingress.ts";
import { syncDirectory } from "../../../../net/pki/atomic-file.ts";
import { openSealed, SEAL_KEY_BYTES, sealBytes } from "../../../../net/pki/seal.ts";
import { cacheDirOf } from "./node-deps.ts";

export type NodeCache = {
  /** Returns the readable certificates, or undefined if there is no cache. */
  load(): Promise<{ certificates: ProxySecret[]; isIntact: boolean } | undefined>;
  /** Writes the missing certificates, and then deletes all others. */
  save(certificates: ReadonlyMap<string, ProxySecret>): Promise<void>;
  remove(): Promise<void>;
};

const WRITE = { mode: 0o600, flush: true };

/** The methods must not run concurrently. They throw the file system's errors. */
export function createNodeCache(dataDir: string): NodeCache {
  const dir = cacheDirOf(dataDir);
  const keyPath = join(dataDir, "pki", "ingress.key");
  let key: Uint8Array | undefined;
  /** The files in `dir`, and whether each is intact. */
  const files = new Map<string, boolean>();

  const read = async (id: string) => {
    try {
      const sealed = await readFile(join(dir, id), "utf8");
      const json =
        key && Buffer.from(openSealed(key, SEAL_CONTEXTS.proxyCertificate(id), sealed)).toString();
      // The content is authenticated and was written by this module, so it needs no validation.
      return json === undefined ? undefined : (JSON.parse(json) as ProxySecret);
    } catch (error) {
      if (error instanceof ClusterError || isSystemError(error)) return undefined;
      throw error;
    }
  };
  const createKey = async () => {
    const created = randomBytes(SEAL_KEY_BYTES);
    await mkdir(join(dataDir, "pki"), { recursive: true, mode: 0o700 });
    await writeFile(keyPath, created, WRITE);
    return created;
  };

  return {
    load: async () => {
      const ids = await readdir(dir).catch(() => undefined);
      if (!ids) return undefined;
      const stored = await readFile(keyPath).catch(() => undefined);
      key = stored?.length === SEAL_KEY_BYTES ? stored : undefined;
      const certificates: ProxySecret[] = [];
      for (const id of ids) {
        const certificate = await read(id);
        files.set(id, certificate !== undefined);
        if (certificate) certificates.push(certificate);
      }
      return { certificates, isIntact: certificates.length === ids.length };
    },
    save: async (certificates) => {
      await mkdir(dir, { recursive: true, mode: 0o700 });
      for (const [id, certificate] of certificates) {
        if (files.get(id) === true) continue;
        key ??= await createKey();
        const sealed = sealBytes(
          key,
          SEAL_CONTEXTS.proxyCertificate(id),
          Buffer.from(JSON.stringify(certificate)),
        );
        files.set(id, false);
        await writeFile(join(dir, id), sealed, WRITE);
        files.set(id, true);
      }
      syncDirectory(dir);
      for (const id of files.keys()) {
        if (certificates.has(id)) continue;
        await rm(join(dir, id), { recursive: true, force: true });
        files.delete(id);
      }
    },
    remove: async () => {
      key = undefined;
      files.clear();
      await rm(keyPath, { force: true });
      await rm(dir, { recursive: true, force: true });
    },
  };
}
