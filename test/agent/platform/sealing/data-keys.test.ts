import { afterEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import * as fc from "fast-check";
import {
  openSigningCa,
  openTokens,
  sealInitialProposal,
} from "../../../../agent/platform/sealing/cluster-secrets.ts";
import {
  planActivation,
  planKeyAcknowledgement,
  planReseal,
  planRotation,
  vaultStatus,
} from "../../../../agent/platform/sealing/data-keys.ts";
import {
  openRegistryAuth,
  openSecret,
  openVault,
  sealRegistryAuth,
  sealSecret,
  type Vault,
} from "../../../../agent/platform/sealing/vault.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { rollbackSpecOf, type ServiceSpec } from "../../../../core/objects/service.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { createMemoryRows } from "../../../../core/store/memory-rows.ts";
import {
  applyOrThrow,
  clusterDraft,
  create,
  nodeDraft,
  secretDraft,
  serviceDraft,
  taskDraft,
} from "../../../core/store/objects.ts";

const dirs: string[] = [];
afterEach(() => {
  for (const dir of dirs.splice(0)) rmSync(dir, { recursive: true, force: true });
});
const fail = (error: ClusterError) => {
  throw error;
};

const MANAGERS = [0, 1, 2] as const;
type Name = (typeof MANAGERS)[number];

/** Creates three managers that share one state, each with its own key file. */
function cluster() {
  const rows = createMemoryRows();
  const apply = (actions: StoreAction[]) => {
    if (actions.length > 0) applyOrThrow(rows, ...actions);
  };
  const homes = MANAGERS.map(() => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-keys-"));
    dirs.push(dir);
    return dir;
  });
  const vaults: Vault[] = homes.map((dir) => openVault(dir));
  const isUp = [true, true, true];
  const vaultOf = (name: Name): Vault => vaults[name]!;
  vaultOf(0).createKey(1);
  for (const name of [1, 2] as const) vaultOf(name).addKeys(vaultOf(0).keys());
  const founding = { id: "p", atMs: 0, mode: "all" as const, actions: [] };
  apply(
    sealInitialProposal(vaultOf(0), { ...founding, actions: [create("cluster", clusterDraft())] })
      .actions,
  );
  apply(
    MANAGERS.map((name) =>
      create("node", nodeDraft(`m${name}`, name + 1, { role: "manager", managerAddr: `m${name}` })),
    ),
  );
  let count = 0;
  const follow = () => {
    for (const name of MANAGERS) vaultOf(name).setKeyIds(rows.cluster()?.dataKeys);
  };
  const steps = {
    rotate: (name: Name) => {
      apply(planRotation(rows.cluster()!, vaultOf(name).createNextKey(++count)));
    },
    learn: (name: Name) => {
      if (!vaultOf(name).isMissingKeys()) return;
      for (const other of MANAGERS) {
        if (isUp[other]) vaultOf(name).addKeys(vaultOf(other).keys());
      }
    },
    say: (name: Name) => apply(planKeyAcknowledgement(rows, vaultOf(name), `m${name}`)),
    activate: () => apply(planActivation(rows)),
    reseal: (name: Name) => apply(planReseal(rows, vaultOf(name), () => {}, 2)),
    makeSecret: (name: Name) => {
      const id = `s${++count}`;
      const draft = secretDraft(id);
      const Data = Buffer.from(id).toString("base64");
      const spec = sealSecret(vaultOf(name), id, { ...draft.spec, Data });
      apply([create("secret", { ...draft, spec })]);
    },
    stop: (name: Name) => {
      isUp[name] = false;
      const status = { state: "down" as const, message: "", addr: "" };
      apply([{ type: "update", table: "node", id: `m${name}`, set: { status } }]);
    },
    start: (name: Name) => {
      isUp[name] = true;
      vaults[name] = openVault(homes[name]!);
      const status = { state: "ready" as const, message: "", addr: "" };
      apply([{ type: "update", table: "node", id: `m${name}`, set: { status } }]);
    },
  };
  return { rows, apply, vaultOf, isUp, steps, follow };
}

/** Returns the values in the state that this manager cannot decrypt. */
function failuresOf(rows: ReturnType<typeof cluster>["rows"], vault: Vault): string[] {
  const failures: string[] = [];
  const attempt = (run: () => unknown) => {
    try {
      run();
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      failures.push(error.message);
    }
  };
  attempt(() => openSigningCa(vault, rows.cluster()!));
  attempt(() => openTokens(vault, rows.cluster()!));
  for (const { id, spec } of rows.secrets()) {
    attempt(() =>
      expect(openSecret(vault, id, spec).Data).toBe(Buffer.from(id).toString("base64")),
    );
  }
  return failures;
}

test("after any interruptions, managers with the keys can decrypt everything and the rotation completes", async () => {
  const step = fc.record({
    what: fc.constantFrom(
      ...(["rotate", "learn", "say", "activate", "reseal", "makeSecret", "stop", "start"] as const),
    ),
    who: fc.constantFrom(...MANAGERS),
  });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 60 }), (sequence) => {
      const { rows, vaultOf, isUp, steps, follow } = cluster();
      for (const { what, who } of sequence) {
        follow();
        if (what === "stop" && isUp.filter(Boolean).length < 3) continue;
        if (what !== "start" && !isUp[who]) continue;
        if (what === "start" && isUp[who]) continue;
        if (what === "makeSecret" && vaultOf(who).isMissingKeys()) continue;
        if (what === "reseal" && vaultOf(who).isMissingKeys()) continue;
        steps[what](who);
        follow();
        const sealing = rows.cluster()?.dataKeys?.sealingId;
        for (const name of MANAGERS) {
          if (sealing !== undefined && !vaultOf(name).has(sealing)) continue;
          expect(failuresOf(rows, vaultOf(name))).toEqual([]);
        }
        // A majority has the active key.
        if (sealing !== undefined) {
          const holders = MANAGERS.filter((name) => vaultOf(name).has(sealing));
          expect(holders.length).toBeGreaterThanOrEqual(2);
        }
      }
      for (const name of MANAGERS) if (!isUp[name]) steps.start(name);
      for (let round = 0; round < 60; round++) {
        follow();
        for (const name of MANAGERS) {
          steps.learn(name);
          steps.say(name);
        }
        steps.activate();
        follow();
        steps.reseal(0);
      }
      const status = vaultStatus(rows, vaultOf(0));
      expect([status.nextKeyId, status.lateManagers, status.staleCount]).toEqual([
        undefined,
        [],
        rows.cluster()?.dataKeys ? 0 : status.staleCount,
      ]);
      for (const name of MANAGERS) expect(failuresOf(rows, vaultOf(name))).toEqual([]);
    }),
    { numRuns: 150 },
  );
});

test("the next key is not used until a majority, and every manager that is up, has it", () => {
  const { rows, vaultOf, steps, follow } = cluster();
  const before = vaultOf(0).keys()[0]!.id;
  steps.rotate(0);
  follow();
  const nextId = rows.cluster()!.dataKeys!.nextId!;
  expect(nextId).not.toBe(before);
  expect([vaultOf(0).isMissingKeys(), vaultOf(1).isMissingKeys()]).toEqual([false, true]);
  expect(vaultOf(0).seal("a", new Uint8Array(1))).toStartWith(`${before}.`);
  steps.say(0);
  steps.activate();
  steps.learn(1);
  steps.say(1);
  steps.activate();
  expect(vaultStatus(rows, vaultOf(0)).lateManagers).toEqual(["m2"]);
  expect(rows.cluster()!.dataKeys).toEqual({ nextId });
  steps.stop(2);
  steps.activate();
  expect(rows.cluster()!.dataKeys).toEqual({ sealingId: nextId });
  follow();
  expect(vaultOf(0).seal("a", new Uint8Array(1))).toStartWith(`${nextId}.`);
  // A manager that was offline encrypts nothing until it has the key.
  steps.start(2);
  follow();
  expect(() => vaultOf(2).seal("a", new Uint8Array(1))).toThrow("has not received the key");
  steps.learn(2);
  expect(vaultOf(2).seal("a", new Uint8Array(1))).toStartWith(`${nextId}.`);
});

test("re-encryption replaces no task and keeps the spec version", () => {
  const { rows, apply, vaultOf, steps, follow } = cluster();
  const vault = vaultOf(0);
  const service = serviceDraft("svc");
  const withAuth = (auth: string) => {
    const { ContainerSpec } = service.spec.TaskTemplate;
    const PullOptions = { RegistryAuth: sealRegistryAuth(vault, auth) };
    const TaskTemplate = {
      ...service.spec.TaskTemplate,
      ContainerSpec: { ...ContainerSpec, PullOptions },
    };
    return { ...service.spec, TaskTemplate };
  };
  const spec = withAuth("auth");
  const lastConverged = { specVersion: 1, spec: withAuth("converged") };
  apply([create("service", { ...service, spec, previousSpec: withAuth("before"), lastConverged })]);
  const { specVersion } = rows.service("svc")!;
  apply([create("task", taskDraft("t1", "svc", { spec: spec.TaskTemplate, specVersion }))]);
  const sealedBefore = JSON.stringify([rows.service("svc"), rows.task("t1")]);
  steps.rotate(0);
  for (const name of MANAGERS) {
    follow();
    steps.learn(name);
    steps.say(name);
  }
  steps.activate();
  follow();
  while (planReseal(rows, vault, fail).length > 0) steps.reseal(0);
  const after = rows.service("svc")!;
  expect(after.specVersion).toBe(specVersion);
  const authOf = (of: ServiceSpec | undefined) =>
    openRegistryAuth(vault, of!.TaskTemplate.ContainerSpec.PullOptions!.RegistryAuth);
  expect([authOf(after.spec), authOf(after.previousSpec)]).toEqual(["auth", "before"]);
  expect(authOf(rollbackSpecOf(after))).toBe("converged");
  const task = rows.task("t1")!;
  expect(openRegistryAuth(vault, task.spec.ContainerSpec.PullOptions!.RegistryAuth)).toBe("auth");
  expect(JSON.stringify([after, task])).not.toContain(vault.keys()[0]!.id);
  expect(sealedBefore).toContain(vault.keys()[0]!.id);
});

test("an object that cannot be decrypted is reported and does not block the others", () => {
  const { rows, apply, vaultOf, steps, follow } = cluster();
  steps.makeSecret(0);
  const draft = secretDraft("broken");
  const { Data: _, ...spec } = draft.spec;
  apply([create("secret", { ...draft, spec: { ...spec, Sealed: "gone.AAAA" } })]);
  steps.rotate(0);
  for (const name of MANAGERS) {
    follow();
    steps.learn(name);
    steps.say(name);
  }
  steps.activate();
  follow();
  const told: string[] = [];
  const plan = () => planReseal(rows, vaultOf(0), (error) => void told.push(error.message), 2);
  for (let actions = plan(); actions.length > 0; actions = plan()) apply(actions);
  expect(told.at(-1)).toContain('Failed to decrypt "secret broken');
  expect(failuresOf(rows, vaultOf(0))).toHaveLength(1);
});
