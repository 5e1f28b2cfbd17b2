/** Backups of the cluster state and reads of a dump, with a modelled restic in place of its container. */
import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { BACKUP_PROOF_ROUTES } from "../../../../../agent/api/routes/volumes/backup-proofs.ts";
import { driveCheck } from "../../../../../agent/features/volumes/backups/check-driver.ts";
import {
  clusterTags,
  driveClusterBackup,
} from "../../../../../agent/features/volumes/backups/cluster-state.ts";
import type { Exec } from "../../../../../agent/features/volumes/backups/execute.ts";
import * as resticModule from "../../../../../agent/features/volumes/backups/restic.ts";
import { driveBackup } from "../../../../../agent/features/volumes/backups/backup-driver.ts";
import type { DriverDeps } from "../../../../../agent/features/volumes/backups/steps.ts";
import { beginRecovery } from "../../../../../core/backups/recovery.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import type {
  CheckDetails,
  StateBackupDetails,
  VolumeBackupDetails,
} from "../../../../../core/objects/backup.ts";
import { checkOf, checkOperation } from "../../../../../core/orchestrator/repository-checks.ts";
import type { StoreAction } from "../../../../../core/store/action.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { policyOf } from "../../../../fixtures/backups.ts";
import { START_MS } from "../../../../fixtures/cluster.ts";

const DAMAGED = "ciphertext verification failed";
const BAD_SNAPSHOT = `could not load snapshot ab12: ${DAMAGED}`;
const vault = { open: () => Buffer.from("{}") };

afterEach(() => mock.restore());

/** The labels and the cluster state's address for one bucket in two spellings. */
const IN_BUCKET = {
  "shoal.backup.repository": "s3:https://host/b",
  "shoal.backup.credentials-secret": "s3",
};
const STATE_BUCKET = "s3:host/b";

/** A cluster whose state and volumes are saved in one repository, by default /backups. */
function setUp(labels: Record<string, string> = {}, stateRepository = "/backups") {
  const cluster = aBackupCluster({ labels });
  const { view, apply, drive } = cluster;
  const spec = { Name: "s3", Data: btoa("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key") };
  apply([{ type: "create", table: "secret", object: { id: "s3", spec } }]);
  const policy = policyOf(view.service("db") ?? expect.unreachable());
  const backup = { ...policy, repository: stateRepository, keep: {}, sealedKeys: "" };
  apply([{ type: "update", table: "cluster", id: view.cluster()?.id ?? "", set: { backup } }]);
  const snapshots: { id: string; time: Date; tags: string[] }[] = [];
  /** The error output of each command. A listing succeeds despite it. */
  const errors = new Map<string, string>();
  const outputs: Record<string, (args: string[]) => object> = {
    cat: () => ({ id: "repository" }),
    ls: () => ({ type: "file", path: "/db.dump", size: 1 }),
    snapshots: () => snapshots,
    backup: (args) => {
      const tags =
        args
          .find((it) => it.startsWith("--tag="))
          ?.slice(6)
          .split(",") ?? [];
      const id = `${snapshots.length + 1}`.repeat(64);
      snapshots.push({ id, time: new Date(START_MS), tags });
      return { message_type: "summary", snapshot_id: id, data_added: 1 };
    },
  };
  const exec: Exec = async ([, , , , ...args]) => {
    const command = args.find((it) => !it.startsWith("-")) ?? "";
    const stderr = errors.get(command) ?? "";
    const stdout = Buffer.from(JSON.stringify(outputs[command]?.(args) ?? {}));
    return { code: stderr && command !== "snapshots" ? 1 : 0, stdout, stderr };
  };
  spyOn(resticModule, "withRestic").mockImplementation((options, use) =>
    use(resticModule.createRestic(exec, options), async () => undefined),
  );
  const stateDeps = { vault, encodeState: async () => new Uint8Array(1), onSaved: () => {} };
  const stateOperation = (id: string) => ({
    ...checkOperation(id, ""),
    details: { kind: "cluster-backup" as const },
  });
  return {
    ...cluster,
    policy,
    snapshots,
    errors,
    stateOperation,
    saveState: (id: string) =>
      drive<StateBackupDetails>(stateOperation(id), (_deps, run) =>
        driveClusterBackup(stateDeps as never, run),
      ),
    recover: () => {
      const place = { selfId: "", managerIds: [], nowMs: START_MS + 1e9 };
      apply(beginRecovery(view, { snapshotId: "", savedAtMs: START_MS }, place));
    },
    failure: () => checkOf(view, policy.repository)?.failure,
  };
}

test.each([false, true])(
  "the first state after a recovery is read back. An earlier leader has saved it: %p",
  async (isSaved) => {
    const { view, snapshots, errors, saveState, recover, failure } = setUp();
    recover();
    const tags = [...clusterTags(view.cluster() ?? expect.unreachable()), "operation=first"];
    if (isSaved) snapshots.push({ id: "1".repeat(64), time: new Date(START_MS), tags });
    errors.set("dump", DAMAGED);
    expect(await saveState("first")).toMatch(/^failed: the repository cannot give back/);
    expect(view.cluster()?.backup?.saved).toBeUndefined();
    // Later ones are not read back, so only the mark tells that they share the damage.
    expect(await saveState("second")).toStartWith("done");
    expect(failure()).toMatchObject({ message: expect.stringContaining(DAMAGED), partsLeft: 10 });
  },
);

test("the state is saved beside a damaged snapshot file, which marks the repository", async () => {
  const { errors, saveState, failure } = setUp();
  errors.set("snapshots", BAD_SNAPSHOT);
  expect(await saveState("state")).toStartWith("done: Saved snapshot 11111111");
  expect(failure()).toMatchObject({ message: expect.stringContaining("ab12"), partsLeft: 10 });
});

test("a volume is saved beside a damaged snapshot file, which marks the repository", async () => {
  const { drive, policy, repository, failure } = setUp();
  const details: VolumeBackupDetails = {
    kind: "backup",
    serviceId: "db",
    serviceName: "db",
    policy,
    results: [],
  };
  const operation = { ...checkOperation("files", ""), details };
  const result = await drive<VolumeBackupDetails>(operation, (deps, run) => {
    const send: DriverDeps["send"] = async (nodeId, request) => {
      if (request.job.type !== "list") return deps.send(nodeId, request);
      const partial = { result: { snapshots: [], warning: BAD_SNAPSHOT } };
      return { result: request.job.mayBePartial ? partial : { error: BAD_SNAPSHOT } };
    };
    return driveBackup({ ...deps, send }, run);
  });
  expect([result, repository.length]).toEqual([expect.stringMatching(/^done/), 1]);
  expect(failure()).toMatchObject({ message: BAD_SNAPSHOT, partsLeft: 10 });
});

test.each([
  ["nothing", ["11111111"]],
  ["a recovery", []],
  ["an unfinished backup", []],
])("after %s, a check looks for these states: %j", async (event, ids) => {
  const { apply, drive, saveState, recover, stateOperation } = setUp();
  await saveState("state");
  if (event === "a recovery") recover();
  if (event === "an unfinished backup") {
    const start = { repository: "/backups", atMs: START_MS + 1e9, index: 0 };
    const details = { kind: "cluster-backup" as const, start };
    const object = { ...stateOperation("later"), details, state: "failed" as const };
    apply([{ type: "create", table: "operation", object }]);
  }
  const asked: string[][] = [];
  const send: DriverDeps["send"] = async (_nodeId, { job }) => {
    if (job.type === "check") asked.push(job.expected.map(({ id }) => id));
    return { result: { result: {} } };
  };
  await drive<CheckDetails>(checkOperation("check", "/backups"), (deps, run) =>
    driveCheck({ ...deps, vault: vault as never, send, leaderId: "n1" }, run),
  );
  expect(asked).toEqual([ids]);
});

test("a check gives way to a restore of images that spells the repository differently", async () => {
  const { apply, backUp, drive, policy } = setUp(IN_BUCKET, STATE_BUCKET);
  expect(await backUp()).toStartWith("done");
  const object = { ...checkOperation("images", ""), details: { kind: "image-restore" as const } };
  apply([{ type: "create", table: "operation", object }]);
  let polls = 0;
  const send: DriverDeps["send"] = async (_nodeId, { shouldAbort }) => ({
    result: shouldAbort ? { error: "aborted" } : ++polls > 3 ? { result: {} } : {},
  });
  const outcome = await drive<CheckDetails>(
    checkOperation("check", policy.repository),
    (deps, run) => driveCheck({ ...deps, send, leaderId: "n1" }, run),
  );
  expect(outcome).toBe("failed: stopped, because a restore needs the repository");
});

test.each([
  ["meets damage", "dump", DAMAGED, 10],
  ["meets a backup", "dump", "blob not found in repository", undefined],
  ["meets a backup to another spelling", "dump", "blob not found in repository", undefined],
  ["finds no repository on the manager", "ls", "Fatal: repository does not exist", undefined],
])("reading a dump that %s", async (event, command, stderr, partsLeft) => {
  const labels = { "shoal.backup.dump": "dump" };
  const { view, apply, backUp, repository, errors, failure, stateOperation } = event.endsWith(
    "spelling",
  )
    ? setUp({ ...labels, ...IN_BUCKET }, STATE_BUCKET)
    : setUp(labels);
  const [task] = view.tasksByService("db");
  const status = {
    ...(task ?? expect.unreachable()).status,
    container: { id: "container", pid: 1, exitCode: 0 },
  };
  apply([{ type: "update", table: "task", id: task?.id ?? "", set: { status } }]);
  expect(await backUp()).toStartWith("done");
  errors.set(command, stderr);
  if (event.startsWith("meets a backup"))
    apply([{ type: "create", table: "operation", object: stateOperation("state") }]);
  const deps = {
    random: { bytes: (count: number) => new Uint8Array(count) },
    nowMs: () => START_MS + 1e9,
    read: async (read: (it: typeof view) => unknown) => read(view),
    propose: async (actions: StoreAction[]) => apply(actions),
    callLeader: async () => ({ nodes: [{ result: { snapshots: repository } }] }),
  };
  const c = {
    req: { param: () => "db", text: async () => "{}", raw: new AbortController() },
    header: () => {},
    body: (body: ReadableStream<Uint8Array>) => new Response(body),
  };
  const route = BACKUP_PROOF_ROUTES.find(({ path }) => path.endsWith("/dump"));
  const read = async () => (await route?.handler(c as never, { deps } as never))?.text();
  expect(await read().catch(reasonOf)).toMatch(command === "ls" ? /cannot read the dump/ : /^$/);
  expect(failure()?.partsLeft).toBe(partsLeft);
});
