import { afterEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  openSigningCa,
  openTokens,
  openUnlockKey,
  sealSecretFields,
  sealInitialProposal,
  sealRotation,
  sealTokens,
  sealUnlockKey,
  unlockKeyOf,
} from "../../../../agent/platform/sealing/cluster-secrets.ts";
import { makeUnlockKey } from "../../../../agent/platform/sealing/unlock-key.ts";
import { openVault, type Vault } from "../../../../agent/platform/sealing/vault.ts";
import { planRootRotation } from "../../../../core/ca/root-rotation.ts";
import { type Cluster, defaultClusterSpec } from "../../../../core/objects/cluster.ts";
import { applyOrThrow, clusterDraft, create } from "../../../core/store/objects.ts";
import { createMemoryRows } from "../../../../core/store/memory-rows.ts";
import { seededRandom } from "../../../fixtures/random.ts";

const dirs: string[] = [];
afterEach(() => {
  for (const dir of dirs.splice(0)) rmSync(dir, { recursive: true, force: true });
});
function aVault(): Vault {
  const dir = mkdtempSync(join(tmpdir(), "shoal-cluster-secrets-"));
  dirs.push(dir);
  const vault = openVault(dir);
  vault.createKey(1);
  return vault;
}
const ROTATION = {
  certificatePem: "NEW",
  keyPem: "NEW KEY",
  issuerPublicKey: "spki",
  joinTokens: { worker: "w2", manager: "m2" },
  isSigning: true,
};
function aCluster(set: Partial<Cluster> = {}): Cluster {
  const rows = createMemoryRows();
  applyOrThrow(rows, create("cluster", clusterDraft(set)));
  const found = rows.cluster();
  if (!found) throw new Error("no cluster");
  return found;
}
const locked = () => ({
  ...defaultClusterSpec(),
  EncryptionConfig: { AutoLockManagers: true },
});

describe("plaintext secrets in the cluster object", () => {
  test("are usable as they are, and can all be encrypted later", () => {
    const vault = aVault();
    const unlockKey = makeUnlockKey();
    const clear = aCluster({ caRotation: ROTATION, unlockKey, spec: locked() });
    expect(openSigningCa(vault, clear)).toEqual({ certificatePem: "NEW", keyPem: "NEW KEY" });
    expect(openTokens(vault, clear)).toEqual(clear.joinTokens);
    const set = sealSecretFields(vault, clear);
    const sealed: Cluster = { ...clear, ...set };
    const text = JSON.stringify(sealed);
    for (const word of ['KEY"', unlockKey, '"w2"', '"m2"', '"w"', '"m"']) {
      expect(text).not.toContain(word);
    }
    expect(sealSecretFields(vault, sealed)).toBeUndefined();
    expect(openSigningCa(vault, sealed).keyPem).toBe("NEW KEY");
    expect(
      openSigningCa(vault, { ...sealed, caRotation: { ...ROTATION, isSigning: false } }),
    ).toEqual(clear.rootCa);
    expect(openTokens(vault, sealed)).toEqual(clear.joinTokens);
    expect(openUnlockKey(vault, sealed)).toBe(unlockKey);
    expect(unlockKeyOf(vault, sealed)).toHaveLength(32);
  });

  test("are encrypted in a new cluster's first proposal", () => {
    const vault = aVault();
    const object = clusterDraft();
    const proposal = {
      id: "p1",
      atMs: 1,
      mode: "all" as const,
      actions: [create("cluster", object)],
    };
    const sealed = JSON.stringify(sealInitialProposal(vault, proposal));
    expect(sealed).toContain("sealed:");
    expect(sealed).not.toContain(`"${object.rootCa.keyPem}"`);
  });
});

test("an encrypted root and its tokens stay usable when a rotation moves them into place", () => {
  const vault = aVault();
  const rows = createMemoryRows();
  applyOrThrow(rows, create("cluster", clusterDraft()));
  const set = { caRotation: sealRotation(vault, ROTATION) };
  const id = rows.cluster()?.id ?? "";
  applyOrThrow(rows, { type: "update", table: "cluster", id, set });
  for (let step = 0; step < 4; step++) {
    const { actions } = planRootRotation({ view: rows, nowMs: 1, random: seededRandom(1) });
    for (const action of actions) applyOrThrow(rows, action);
  }
  const cluster = rows.cluster();
  if (!cluster) throw new Error("no cluster");
  expect(cluster.caRotation).toBeUndefined();
  expect(openSigningCa(vault, cluster)).toEqual({ certificatePem: "NEW", keyPem: "NEW KEY" });
  expect(openTokens(vault, cluster)).toEqual(ROTATION.joinTokens);
});

test("join tokens cannot be swapped, or decrypted without their key", () => {
  const vault = aVault();
  const tokens = sealTokens(vault, { worker: "w", manager: "m" });
  const swapped = { worker: tokens.manager, manager: tokens.worker };
  expect(() => openTokens(vault, aCluster({ joinTokens: swapped }))).toThrow("Failed to decrypt");
  expect(() => openTokens(aVault(), aCluster({ joinTokens: tokens }))).toThrow(
    "does not have encryption key",
  );
});

test("while autolock is off there is no unlock key", () => {
  const vault = aVault();
  const unlockKey = sealUnlockKey(vault, makeUnlockKey());
  expect(openUnlockKey(vault, aCluster({ unlockKey }))).toBeUndefined();
  expect(unlockKeyOf(vault, aCluster({ spec: locked() }))).toBeUndefined();
});
