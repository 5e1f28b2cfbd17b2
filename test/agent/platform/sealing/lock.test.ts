import { afterEach, beforeAll, beforeEach, describe, expect, mock, test } from "bun:test";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ClusterError } from "../../../../core/errors.ts";
import { type Cluster, defaultClusterSpec } from "../../../../core/objects/cluster.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import { makeCluster, makeNode } from "../../../net/rpc/identities.ts";
import { clusterDraft } from "../../../core/store/objects.ts";

class Crash extends Error {}

/** The number of the rename or removal before which a crash is injected. Undefined means no crash. */
let crashAt: number | undefined;
let changes = 0;
const real = { ...fs };
const mayCrash = () => {
  if (crashAt !== undefined && changes === crashAt) throw new Crash();
  changes += 1;
};
await mock.module("node:fs", () => ({
  ...real,
  renameSync: (from: string, to: string) => {
    mayCrash();
    real.renameSync(from, to);
  },
  rmSync: (path: string, options: fs.RmOptions) => {
    // Removing a leftover temporary file before a write is not a crash point.
    if (!path.endsWith(".tmp")) mayCrash();
    real.rmSync(path, options);
  },
}));
const { openLock } = await import("../../../../agent/platform/sealing/lock.ts");
const { autolockController } = await import("../../../../agent/manager/autolock.ts");
const { runController } = await import("../../manager/run-controller.ts");
const { openVault } = await import("../../../../agent/platform/sealing/vault.ts");
const { removeManagerData } = await import("../../../../agent/node/lifecycle/demote.ts");
const { loadStorageKey } = await import("../../../../agent/platform/sealing/storage-key.ts");
const { sealUnlockKey } = await import("../../../../agent/platform/sealing/cluster-secrets.ts");
const { makeUnlockKey, parseUnlockKey } = await import(
  "../../../../agent/platform/sealing/unlock-key.ts"
);
const { loadPki, pkiPaths, savePki } = await import("../../../../net/pki/store.ts");

const K1 = new Uint8Array(32).fill(1);
const K2 = new Uint8Array(32).fill(2);

let identity: TlsIdentity;
let dir = "";
let dirs: string[] = [];
beforeAll(async () => {
  identity = await makeNode(await makeCluster("c1"), "manager", "n1");
});
const tempDir = () => {
  const made = fs.mkdtempSync(join(tmpdir(), "shoal-lock-"));
  dirs.push(made);
  return made;
};
beforeEach(() => {
  crashAt = undefined;
  dir = tempDir();
});
afterEach(() => {
  crashAt = undefined;
  for (const one of dirs) fs.rmSync(one, { recursive: true, force: true });
  dirs = [];
});

const lockPath = (of = dir) => join(of, "pki/lock.json");
const textOf = (path: string) => fs.readFileSync(path, "utf8");
const privateTexts = (of = dir) =>
  [pkiPaths(of).key, join(of, "pki/data-keys.json"), lockPath(of)].map(textOf).join("\n");

/** Opens a manager's files in `of`, as at startup. */
function start(of = dir, unlockKey?: Uint8Array) {
  const lock = openLock(of);
  if (lock.isLocked() && unlockKey) lock.unlock(unlockKey);
  const vault = openVault(of, lock.files, lock.isLocked());
  const reseal = () => {
    savePki(of, identity, lock.files);
    vault.save();
  };
  return { lock, vault, reseal };
}

/** Creates a manager's files in `dir`, under this unlock key. */
function manager(unlockKey?: Uint8Array) {
  const parts = start();
  parts.lock.ensureKey();
  savePki(dir, identity, parts.lock.files);
  parts.vault.createKey(1);
  parts.lock.setUnlockKey(unlockKey, parts.reseal);
  return { ...parts, keys: parts.vault.keys() };
}

/**
 * Returns the name of the key that unlocks the files, "none needed" or "no key", and checks that their content is
 * intact.
 */
function opener(of: string, keys: Record<string, Uint8Array>, dataKeys: unknown): string {
  const fits = Object.keys(keys).filter((name) => {
    const lock = openLock(of);
    if (!lock.isLocked()) return false;
    try {
      lock.unlock(keys[name] ?? K1);
      return true;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      expect(error.message).toBe("swarm could not be unlocked: invalid key provided");
      return false;
    }
  });
  const name = openLock(of).isLocked() ? (fits[0] ?? "no key") : "none needed";
  expect(fits.length).toBeLessThanOrEqual(1);
  const { lock, vault } = start(of, keys[name]);
  expect(loadPki(of, lock.files)).toEqual(identity);
  expect(vault.keys()).toEqual(dataKeys as never);
  return name;
}

/** Runs the change with a crash before each step in turn. Returns the distinct results of `check`, in order. */
function crashEverywhere(
  change: (of: string) => void,
  check: (of: string) => string,
  repeat: (of: string) => void,
): string[] {
  const seen: string[] = [];
  for (let step = 0; ; step++) {
    const of = tempDir();
    fs.cpSync(dir, of, { recursive: true });
    changes = 0;
    crashAt = step;
    let hasCrashed = false;
    try {
      change(of);
    } catch (error) {
      if (!(error instanceof Crash)) throw error;
      hasCrashed = true;
    }
    crashAt = undefined;
    const found = check(of);
    if (seen.at(-1) !== found) seen.push(found);
    if (!hasCrashed) {
      expect(step).toBeGreaterThan(0);
      return seen;
    }
    repeat(of);
  }
}

describe("a manager's files", () => {
  test("are encrypted even with autolock off, and readable without an unlock key", () => {
    const { keys } = manager();
    expect(privateTexts()).not.toContain("PRIVATE KEY");
    expect(privateTexts()).not.toContain(keys[0]?.key ?? "?");
    expect(fs.statSync(lockPath()).mode & 0o777).toBe(0o600);
    expect(opener(dir, {}, keys)).toBe("none needed");
  });

  test("in plaintext from an older version are read, and encrypted at the next start", () => {
    savePki(dir, identity);
    const old = openVault(dir);
    old.createKey(1);
    const seen = crashEverywhere(
      (of) => {
        const { lock, reseal } = start(of);
        lock.finishKeyChange(reseal);
      },
      (of) => opener(of, {}, old.keys()),
      (of) => {
        const { lock, reseal } = start(of);
        lock.finishKeyChange(reseal);
        expect(privateTexts(of)).not.toContain("PRIVATE KEY");
      },
    );
    expect(seen).toEqual(["none needed"]);
  });

  test("cannot be decrypted from the disk alone once autolock is on", () => {
    const { lock } = manager();
    const before = textOf(lockPath());
    const parts = start();
    parts.lock.setUnlockKey(K1, parts.reseal);
    expect(lock.isLocked()).toBe(false);
    expect(openLock(dir).isLocked()).toBe(true);
    // The lock key that was stored in plaintext no longer decrypts anything.
    const locked = textOf(lockPath());
    fs.writeFileSync(lockPath(), before);
    expect(() => loadPki(dir, openLock(dir).files)).toThrow("Cannot load");
    expect(() => openVault(dir, openLock(dir).files)).toThrow("is missing from");
    fs.writeFileSync(lockPath(), locked);
    const waiting = start();
    expect(waiting.vault.keys()).toEqual([]);
    expect(() => loadPki(dir, waiting.lock.files)).toThrow("Cannot load");
  });

  test("do not change when the unlock key does, or when the lock is switched off", () => {
    const { lock, reseal } = manager(K1);
    const files = () => [pkiPaths(dir).key, join(dir, "pki/data-keys.json")].map(textOf);
    const before = files();
    lock.setUnlockKey(K2, reseal);
    lock.setUnlockKey(undefined, reseal);
    expect(files()).toEqual(before);
    lock.setUnlockKey(K1, reseal);
    expect(files()).not.toEqual(before);
  });
});

describe("a crash at any point", () => {
  const all = { K1, K2 };
  const change = (from: Uint8Array | undefined, to: Uint8Array | undefined) => {
    const { keys } = manager(from);
    const run = (of: string) => {
      const { lock, reseal } = start(of, from);
      if (!lock.isLocked()) lock.setUnlockKey(to, reseal);
    };
    return crashEverywhere(
      run,
      (of) => opener(of, all, keys),
      (of) => {
        const name = opener(of, all, keys);
        const { lock, reseal } = start(of, all[name as keyof typeof all]);
        lock.finishKeyChange(reseal);
        lock.setUnlockKey(to, reseal);
        expect(lock.usesUnlockKey(to)).toBe(true);
        opener(of, all, keys);
      },
    );
  };

  test("while enabling autolock leaves files that need no key, or later the unlock key", () => {
    expect(change(undefined, K1)).toEqual(["none needed", "K1"]);
  });

  test("during a rotation leaves files that open with the old key, or later the new one", () => {
    expect(change(K1, K2)).toEqual(["K1", "K2"]);
  });

  test("while disabling autolock leaves files that need the key, or later none", () => {
    expect(change(K1, undefined)).toEqual(["K1", "none needed"]);
  });

  test("during a demotion leaves a locked manager or a plaintext worker, and the next start removes the manager data", () => {
    const { keys, lock: before } = manager(K1);
    loadStorageKey(dir, before.files);
    fs.mkdirSync(join(dir, "raft"));
    fs.writeFileSync(join(dir, "raft/raft.db"), "the log");
    const secrets = ["raft", "pki/data-keys.json", "pki/storage-key", "pki/lock.json"];
    const demote = (of: string) => removeManagerData(of, start(of, K1));
    const seen = crashEverywhere(
      demote,
      (of) => {
        const lock = openLock(of);
        if (lock.isLocked()) {
          const { vault } = start(of, K1);
          return opener(of, all, vault.keys().length === 0 ? [] : keys);
        }
        expect(fs.existsSync(lockPath(of))).toBe(false);
        expect(loadPki(of)).toEqual(identity);
        return "a worker";
      },
      (of) => {
        demote(of);
        expect(secrets.filter((name) => fs.existsSync(join(of, name)))).toEqual([]);
        expect(loadPki(of)).toEqual(identity);
      },
    );
    expect(seen).toEqual(["K1", "a worker"]);
  });
});

describe("failures", () => {
  test("a wrong key changes nothing, and may be tried again", () => {
    manager(K1);
    const lock = openLock(dir);
    for (const wrong of [K2, new Uint8Array(0), new Uint8Array(31)]) {
      expect(() => lock.unlock(wrong)).toThrow("invalid key provided");
      expect(lock.isLocked()).toBe(true);
    }
    lock.unlock(K1);
    expect(lock.isLocked()).toBe(false);
    lock.close();
    expect(lock.isLocked()).toBe(true);
  });

  test("a corrupt lock.json is named in the error", () => {
    manager();
    for (const text of ["", "{", "{}", '{"formatVersion":2,"keys":[]}', '{"formatVersion":1}']) {
      fs.writeFileSync(lockPath(), text);
      expect(() => openLock(dir)).toThrow("lock.json");
    }
  });

  test("a full disk leaves the lock usable, and the change completes once there is space", () => {
    const { lock, reseal, keys } = manager();
    const full = () => {
      throw new Error("ENOSPC");
    };
    for (let i = 0; i < 3; i++) expect(() => lock.setUnlockKey(K1, full)).toThrow("ENOSPC");
    expect(lock.usesUnlockKey(K1)).toBe(false);
    expect(opener(dir, { K1 }, keys)).toBe("K1");
    lock.setUnlockKey(K1, reseal);
    expect(lock.usesUnlockKey(K1)).toBe(true);
  });
});

describe("autolockController()", () => {
  const startLockController = (options: Parameters<typeof autolockController>[0]) => {
    const { stop, apply } = runController(autolockController(options), {
      status: () => ({ term: 1, isLeader: false, commitIndex: 1, appliedIndex: 1, members: [] }),
      readLocal: options.manager.readLocal,
    });
    // Only the table is read.
    return { stop, wake: () => apply([{ table: "cluster" } as never]) };
  };
  const clusterWith = (unlockKey: string | undefined): Cluster =>
    ({
      ...clusterDraft(),
      ...(unlockKey === undefined ? {} : { unlockKey }),
      spec: {
        ...defaultClusterSpec(),
        EncryptionConfig: { AutoLockManagers: unlockKey !== undefined },
      },
    }) as Cluster;
  const viewOf = (cluster: Cluster | undefined) => ({ cluster: () => cluster }) as ClusterView;
  const waitFor = async (condition: () => boolean) => {
    const deadlineMs = Date.now() + 5_000;
    while (!condition()) {
      if (Date.now() > deadlineMs) throw new Error("not in time");
      await Bun.sleep(5);
    }
  };

  test("follows enabling, rotating and disabling autolock, and retries failures", async () => {
    const { lock, vault, reseal } = manager();
    const [one, two] = [makeUnlockKey(), makeUnlockKey()];
    let cluster: Cluster | undefined;
    let failures = 1;
    const keeper = startLockController({
      lock,
      vault,
      manager: {
        readLocal: (read) => read(viewOf(cluster)),
        read: async (read) => {
          if (failures-- > 0) throw new ClusterError("no-quorum", "no leader");
          return read(viewOf(cluster));
        },
      },
      reseal,
      exclusive: (run) => run(),
    });
    cluster = clusterWith(sealUnlockKey(vault, one));
    keeper.wake();
    await waitFor(() => lock.usesUnlockKey(parseUnlockKey(one)));
    expect(failures).toBeLessThan(0);
    cluster = clusterWith(sealUnlockKey(vault, two));
    keeper.wake();
    await waitFor(() => lock.usesUnlockKey(parseUnlockKey(two)));
    cluster = clusterWith(undefined);
    keeper.wake();
    await waitFor(() => lock.usesUnlockKey(undefined));
    keeper.stop();
    cluster = clusterWith(sealUnlockKey(vault, one));
    keeper.wake();
    await Bun.sleep(10);
    expect(lock.usesUnlockKey(undefined)).toBe(true);
  });

  test("does not disable autolock on the basis of a stale or empty local state", async () => {
    const { lock, vault, reseal } = manager();
    const key = makeUnlockKey();
    lock.setUnlockKey(parseUnlockKey(key), reseal);
    const now = clusterWith(sealUnlockKey(vault, key));
    let local: Cluster | undefined;
    let reads = 0;
    const keeper = startLockController({
      lock,
      vault,
      manager: {
        readLocal: (read) => read(viewOf(local)),
        read: async (read) => {
          reads += 1;
          return read(viewOf(now));
        },
      },
      reseal,
      exclusive: (run) => run(),
    });
    const before = textOf(lockPath());
    await Bun.sleep(0);
    expect(reads).toBe(0);
    local = clusterWith(undefined);
    await waitFor(() => {
      keeper.wake();
      return reads > 0;
    });
    await Bun.sleep(0);
    expect(textOf(lockPath())).toBe(before);
    keeper.stop();
  });
});
