/** What users learn about their backups: the coverage report, warnings, checks, retries and the advice to restore. */
import { expect, test } from "bun:test";
import { whyReport } from "../../../../../agent/api/routes/monitoring/why.ts";
import { listCoverage } from "../../../../../agent/api/routes/volumes/coverage.ts";
import { driveCheck } from "../../../../../agent/features/volumes/backups/check-driver.ts";
import { recordBackup } from "../../../../../agent/features/volumes/backups/backup-plan.ts";
import { refuseUnlistedBackup } from "../../../../../agent/features/volumes/backups/later-backups.ts";
import { UNREADABLE } from "../../../../../agent/features/volumes/backups/unreadable.ts";
import { readSubject } from "../../../../../agent/api/routes/volumes/backup-subject.ts";
import type { BackupJob, JobStatus } from "../../../../../net/rpc/backup-schemas.ts";
import { chooseSnapshots } from "../../../../../agent/features/volumes/backups/verify.ts";
import { putVolume } from "../../../../../core/operations/hand-over.ts";
import { checkOperation, failCheck } from "../../../../../core/orchestrator/repository-checks.ts";
import { backupWarnings } from "../../../../../core/backups/mounts.ts";
import { ClusterError, refusal } from "../../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../../core/frozen.ts";
import type { CheckDetails } from "../../../../../core/objects/backup.ts";
import type { ServiceSpec } from "../../../../../core/objects/service.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aBackedUpService, aSnapshot, policyOf } from "../../../../fixtures/backups.ts";
import { aService, START_MS } from "../../../../fixtures/cluster.ts";

const STATEFUL = { "shoal.stateful": "true" };
const DUMP = { "shoal.backup.dump": "dump" };
const volume = (Source: string, VolumeOptions = {}) => ({
  Type: "volume",
  Source,
  Target: `/${Source}`,
  VolumeOptions,
});
const ODD_MOUNTS = [
  volume("data"),
  { Type: "bind", Source: "/srv/files", Target: "/files" },
  { Type: "volume", Target: "/cache" },
  volume("nas", { DriverConfig: { Options: { type: "nfs" } } }),
  volume("plugin", { DriverConfig: { Name: "rexray" } }),
  volume("memory", { DriverConfig: { Options: { type: "tmpfs" } } }),
  { ...volume("static"), ReadOnly: true },
  { Type: "tmpfs", Target: "/tmp" },
  { Type: "bind", Source: "/var/run/docker.sock", Target: "/var/run/docker.sock" },
];
const mounting = (spec: ServiceSpec, Mounts: Record<string, unknown>[]): ServiceSpec => ({
  ...spec,
  TaskTemplate: { ...spec.TaskTemplate, ContainerSpec: { Image: "busybox:1", Mounts } },
});

function setUp(labels: Record<string, string> = {}, replicas = 1) {
  const cluster = aBackupCluster({ labels: { ...STATEFUL, ...labels }, replicas }, 2);
  const { view, apply } = cluster;
  const db = () => view.service("db") ?? expect.unreachable();
  const update = (spec: ServiceSpec) =>
    apply([{ type: "update", table: "service", id: "db", set: { spec } }]);
  const saveState = () => {
    const atMs =
      Math.max(
        ...view.services().map((it) => it.updatedAtMs),
        ...view.images().map((it) => it.createdAtMs),
      ) + 1;
    const backup = {
      ...policyOf(db()),
      repository: "s3:host/state",
      sealedKeys: "",
      saved: { atMs, index: view.index },
    };
    apply([{ type: "update", table: "cluster", id: view.cluster()?.id ?? "", set: { backup } }]);
  };
  const gaps = () =>
    listCoverage(view).flatMap((it) =>
      it.IsCovered ? [] : `${it.Name} ${it.Slot ?? "-"}: ${it.Notes[0]}`,
    );
  const check = (id: string) =>
    cluster.drive<CheckDetails>(checkOperation(id, "/backups"), (deps, run) =>
      driveCheck({ ...deps, leaderId: "n1" }, run),
    );
  const covered = async () => {
    await cluster.backUp();
    saveState();
    expect(gaps()).toEqual([]);
  };
  return { ...cluster, db, update, saveState, gaps, check, covered };
}

test("a volume is covered only with both its own backup and one of the cluster state", async () => {
  const { gaps, backUp, saveState } = setUp();
  expect(gaps()).toEqual([
    expect.stringMatching(/^cluster .*enable/),
    expect.stringMatching(/^data 1: never backed up/),
  ]);
  await backUp();
  expect(gaps()[1]).toStartWith("data 1: the cluster state is not backed up");
  saveState();
  expect(gaps()).toEqual([]);
});

test("a restore needs another backup of the cluster state", async () => {
  const { covered, gaps, restore, saveState } = setUp();
  await covered();
  await restore();
  expect(gaps()).toEqual([expect.stringContaining("the service was restored after")]);
  saveState();
  expect(gaps()).toEqual([]);
});

test("a new slot needs both backups again", async () => {
  const { covered, gaps, scale, backUp, saveState } = setUp();
  await covered();
  scale(2);
  expect(gaps()[1]).toStartWith("data 2: never backed up");
  await backUp();
  expect(gaps()[1]).toStartWith("data 2: the service was changed after");
  saveState();
  expect(gaps()).toEqual([]);
});

test.each([{ "shoal.backup.repository": "/other" }, { ...DUMP, "shoal.backup.load": "load" }])(
  "a backup with the labels %j that fails after it has opened the repository covers nothing",
  async (labels) => {
    const { covered, gaps, update, db, saveState, hooks, backUp } = setUp();
    await covered();
    update({ ...db().spec, Labels: { ...db().spec.Labels, ...labels } });
    saveState();
    hooks.onJob = ({ type }) => {
      if (type !== "list") throw refusal("the disk is full");
    };
    expect(await backUp()).toStartWith("failed");
    expect(gaps()).toEqual([expect.stringContaining("last saved with other backup settings")]);
  },
);

test("the volume of a slot that was scaled away is not covered", async () => {
  const { covered, gaps, scale, saveState } = setUp({}, 2);
  await covered();
  scale(1);
  saveState();
  expect(gaps()).toEqual([expect.stringMatching(/^data 2: .*scaled away/)]);
});

test("a snapshot does not count after a later backup has failed, as for a vanished repository", async () => {
  const { covered, gaps, hooks, backUp } = setUp();
  await covered();
  hooks.onJob = () => {
    throw refusal("there is no repository");
  };
  await backUp();
  expect(gaps()).toEqual([expect.stringContaining("a later backup has failed")]);
  hooks.onJob = () => {};
  await covered();
});

test("a service whose verification has failed is covered only once it has passed one", async () => {
  const { covered, gaps, apply, view, db, nodeOf } = setUp();
  await covered();
  const { snapshotId } = view.volume(`${nodeOf(1)}.data`)?.lastBackup ?? expect.unreachable();
  const verify = (id: string, state: "failed" | "done", key = "1", snapshotAtMs = START_MS) => {
    const slot = { slot: 1, key, nodeId: "n1", volumes: ["data"], snapshotId, snapshotAtMs };
    const progress =
      state === "failed"
        ? { pending: [slot], results: [] }
        : { pending: [], passed: [slot], results: [] };
    const subject = { serviceId: "db", serviceName: "db", policy: policyOf(db()) };
    const details = { kind: "verify", ...subject, ...progress } as const;
    const object = { id, details, title: "", state, message: "", locks: [], fenced: [] };
    apply([{ type: "create", table: "operation", object }]);
  };
  verify("first", "failed");
  verify("older", "done", "1", START_MS - 1);
  verify("other-slot", "done", "2");
  expect(gaps()).toEqual([expect.stringContaining("a verification has failed")]);
  verify("second", "done");
  expect(gaps()).toEqual([]);
});

test.each<[string, object]>([
  ["without its check", { check: undefined }],
  ["with another load command", { policy: { load: "other" } }],
])("a pass %s does not clear a failed verification", async (_title, change) => {
  const { covered, gaps, apply, db } = setUp();
  await covered();
  const slot = { slot: 1, key: "1", nodeId: "n1", volumes: [], snapshotId: "1", snapshotAtMs: 1 };
  const subject = { serviceId: "db", serviceName: "db", policy: policyOf(db()), results: [] };
  const verify = (id: string, state: "failed" | "done", fields: object) => {
    const details = { kind: "verify" as const, ...subject, check: "test", pending: [], ...fields };
    const object = { id, details, title: "", state, message: "", locks: [], fenced: [] };
    apply([{ type: "create", table: "operation", object }]);
  };
  verify("first", "failed", { pending: [{ ...slot, isDump: true }] });
  verify("weaker", "done", { passed: [slot], ...change });
  expect(gaps()).toEqual([expect.stringContaining("a verification has failed")]);
  verify("same", "done", { passed: [slot] });
  expect(gaps()).toEqual([]);
});

test("a volume is not covered once another has been saved to a new repository at its address", async () => {
  const { covered, gaps, apply, view, nodeOf } = setUp();
  await covered();
  const id = `${nodeOf(1)}.data`;
  const {
    lastBackup = expect.unreachable(),
    version: _version,
    ...own
  } = view.volume(id) ?? expect.unreachable();
  const other = { ...own, id: `${id}2`, name: "data2", users: [], repositoryId: "new" };
  apply([
    { type: "update", table: "volume", id, set: { repositoryId: "old" } },
    {
      type: "create",
      table: "volume",
      object: { ...other, lastBackup: { ...lastBackup, atMs: lastBackup.atMs + 60_000 } },
    },
  ]);
  expect(gaps()).toEqual([expect.stringContaining("the repository has been replaced")]);
});

test("files from before a change of the data directory do not cover the volume", async () => {
  const { covered, gaps, saveState, update, db } = setUp();
  await covered();
  const { TaskTemplate } = db().spec;
  const Env = [`PGDATA=${String(TaskTemplate.ContainerSpec.Mounts?.[0]?.["Target"])}/17`];
  const ContainerSpec = { ...TaskTemplate.ContainerSpec, Env };
  update({ ...db().spec, TaskTemplate: { ...TaskTemplate, ContainerSpec } });
  saveState();
  expect(gaps()).toEqual([expect.stringContaining("before its data directory changed")]);
});

test("a dump of another command does not cover the volume", async () => {
  const cluster = setUp({ ...DUMP, "shoal.backup.load": "load" });
  const { apply, view, covered, gaps, saveState, update, db } = cluster;
  for (const { id, nodeId = "", status } of view.tasks()) {
    const container = { id, pid: 1, exitCode: 0 };
    apply([{ type: "task-status", id, nodeId, status: { ...status, container } }]);
  }
  await covered();
  update({ ...db().spec, Labels: { ...db().spec.Labels, "shoal.backup.dump": "dump --all" } });
  saveState();
  expect(gaps()).toEqual([expect.stringContaining("last saved with other backup settings")]);
});

test("a dump says that it is one, and is not covered without a load command", () => {
  const { apply, view, gaps, saveState, update, db, nodeOf } = setUp(DUMP);
  const lastBackup = { atMs: START_MS, snapshotId: "1", isDump: true };
  apply([{ type: "update", table: "volume", id: `${nodeOf(1)}.data`, set: { lastBackup } }]);
  saveState();
  expect(gaps()).toEqual([expect.stringContaining("add the label shoal.backup.load")]);
  update({ ...db().spec, Labels: { ...db().spec.Labels, "shoal.backup.load": "load" } });
  saveState();
  expect(listCoverage(view)[1]).toMatchObject({
    IsCovered: true,
    Notes: expect.arrayContaining(["only the dump is saved, not the files"]),
  });
});

test("every writable mount is listed, and a job's volume is covered by the service that saves it", async () => {
  const { covered, apply, view, gaps, saveState } = setUp();
  await covered();
  const spec = {
    ...mounting(aService("job").spec, [...ODD_MOUNTS, volume("own")]),
    Mode: { ReplicatedJob: {} },
  };
  apply([{ type: "create", table: "service", object: { id: "job", spec } }]);
  expect(gaps()[0]).toStartWith("data -: the service was created after");
  saveState();
  const items = listCoverage(view).filter(({ Service }) => Service === "job");
  expect(
    items.map(({ Kind, Name, IsCovered, Notes }) => [
      Kind,
      Name,
      IsCovered,
      Notes[0]?.slice(0, 11),
    ]),
  ).toEqual([
    ["volume", "data", true, "saved by db"],
    ["bind", "/srv/files", false, "only named "],
    ["anonymous", "/cache", false, "only named "],
    ["remote", "nas", false, "only named "],
    ["remote", "plugin", false, "only named "],
    ["volume", "own", false, "a job has n"],
  ]);
});

test("an image is covered by the next backup of the cluster state", async () => {
  const { covered, apply, gaps, saveState } = setUp();
  await covered();
  const image = {
    id: "a",
    tags: ["web:1"],
    repository: "web",
    isKept: true,
    architecture: "amd64",
  };
  const object = { ...image, config: { digest: "", size: 0 }, layers: [], copies: [], usedAtMs: 0 };
  apply([{ type: "create", table: "image", object }]);
  expect(gaps()).toEqual([expect.stringMatching(/^web:1 -: stored after/)]);
  saveState();
  expect(gaps()).toEqual([]);
});

test("the warnings name what a backup leaves out", () => {
  const warnings = (labels: Record<string, string>, mounts: Record<string, unknown>[]) =>
    backupWarnings(mounting(aBackedUpService({ labels }).spec, mounts));
  expect(warnings({}, [volume("data"), volume("more")])).toEqual([]);
  expect(warnings({}, ODD_MOUNTS)).toEqual([
    expect.stringMatching(/\/srv\/files, .* at \/cache, .* nas, .* plugin: only/),
  ]);
  expect(warnings(DUMP, [volume("data"), volume("uploads")])).toEqual([
    expect.stringContaining("not the files of the volumes data, uploads"),
    expect.stringContaining("shoal.backup.load"),
  ]);
  expect(backupWarnings(mounting(aService("web").spec, ODD_MOUNTS))).toEqual([]);
});

test("a failed check repeats its part until it passes, and nothing counts as covered meanwhile", async () => {
  const { covered, check, hooks, gaps } = setUp();
  expect(await check("early")).toBe("done: Nothing has been saved there yet");
  await covered();
  expect(await check("first")).toMatch(/^done: .*part 1 of 10/);
  hooks.onJob = () => {
    throw refusal("repository contains errors");
  };
  expect(await check("second")).toBe("failed: repository contains errors");
  expect(gaps()).toEqual(["data 1: the repository has failed its check"]);
  hooks.onJob = () => {};
  expect(await check("third")).toMatch(/^done: .*part 2 of 10/);
  expect(gaps()).toEqual([]);
});

test.each([
  [
    "a restore has failed",
    { stale: { reason: "incomplete" as const } },
    /^failed: .* does not exist/,
  ],
  [
    "another service has saved the volume elsewhere",
    { lastBackup: { atMs: START_MS, snapshotId: "1", repository: "/other" } },
    /^done: Nothing has been saved/,
  ],
])("a check reads the repository after %s", async (_event, set, ifAbsent) => {
  const { covered, check, hooks, apply, view } = setUp();
  await covered();
  apply(view.volumes().map(({ id }) => ({ type: "update", table: "volume", id, set })));
  const failWith = (message: string) => () => {
    throw refusal(message);
  };
  hooks.onJob = failWith("repository contains errors");
  expect(await check("damaged")).toBe("failed: repository contains errors");
  hooks.onJob = failWith(PEER_ERROR_TEXTS.noRepository);
  expect(await check("absent")).toMatch(ifAbsent);
});

test("data that a restore could not read is not covered until checks have read every part", async () => {
  const { covered, check, hooks, gaps, write, restore, backUp } = setUp();
  write(1, "row");
  await covered();
  hooks.onJob = ({ type }) => {
    if (type === "prepare-restore") throw new ClusterError("docker", "damaged", UNREADABLE);
  };
  expect((await restore({ snapshotRef: "0" })).result).toStartWith("failed: damaged");
  await backUp();
  const unreadable = [expect.stringContaining("could not be read")];
  expect(gaps()).toEqual(unreadable);
  const parts: number[] = [];
  hooks.onJob = (job) => {
    if (job.type === "check" && parts.push(job.part) === 7)
      throw refusal("repository contains errors");
  };
  expect([await check("first"), gaps()]).toEqual([
    "failed: repository contains errors",
    unreadable,
  ]);
  expect([await check("second"), gaps()]).toEqual([expect.stringMatching(/^done: .*any part/), []]);
  expect(parts).toEqual([1, 2, 3, 4, 5, 6, 7, 7, 8, 9, 10]);
});

test.each<[string, JobStatus, string | undefined]>([
  ["lacks the last backup", { result: { snapshots: [] } }, "failed its check"],
  ["finds no repository", { error: PEER_ERROR_TEXTS.noRepository }, "failed its check"],
  ["cannot read a snapshot", { error: "damaged", isUnreadable: true }, "could not be read"],
  ["gets no response", { error: "did not respond" }, undefined],
  [
    "has a later snapshot",
    { result: { snapshots: [{ ...aSnapshot(9), atMs: Infinity }] } },
    undefined,
  ],
])("after a listing that %s, the gap is right", async (_event, status, gap) => {
  const { covered, gaps, view, apply } = setUp();
  await covered();
  const deps = {
    random: { bytes: (count: number) => new Uint8Array(count) },
    nowMs: () => START_MS,
    read: async (read: (it: typeof view) => unknown) => read(view),
    propose: async (actions: Parameters<typeof apply>[0]) => apply(actions),
    callLeader: async () => ({ nodes: [status] }),
  };
  await readSubject({ deps } as never, "db", undefined).catch(() => {});
  expect(gaps()).toEqual(gap ? [expect.stringContaining(gap)] : []);
});

test("the leader looks for the cluster's snapshots, and a node for those in its own directory of that path", async () => {
  const { covered, drive, view, apply, nodeOf } = setUp();
  await covered();
  const { id = "", backup = expect.unreachable() } = view.cluster() ?? {};
  const saved = { atMs: 0, index: 0, snapshotIds: ["5tate", "1ayers"] };
  const set = { backup: { ...backup, repository: "/backups", repositoryId: "leader", saved } };
  apply([
    { type: "update", table: "cluster", id, set },
    { type: "update", table: "volume", id: `${nodeOf(1)}.data`, set: { repositoryId: "own" } },
  ]);
  const asked: unknown[] = [];
  const send = async (nodeId: string, { job }: { job: BackupJob }) => {
    if (job.type === "check") asked.push([nodeId, ...job.expected.map((it) => it.id)]);
    return { result: { result: {} } };
  };
  const vault = { open: () => Buffer.from("{}") } as never;
  await drive<CheckDetails>(checkOperation("check", "/backups"), (deps, run) =>
    driveCheck({ ...deps, vault, send, leaderId: "n4" }, run),
  );
  expect(asked).toEqual([
    ["n4", "5tate", "1ayers"],
    [nodeOf(1), view.volumes()[0]?.lastBackup?.snapshotId],
  ]);
});

test("a check that finds nothing to read does not pass after some data was unreadable", async () => {
  const { view, apply, check } = setUp();
  apply(failCheck(view, "/backups", { atMs: 0, message: "damaged", partsLeft: 10 }));
  expect(await check("c1")).toStartWith("failed: no present node");
});

test("a failed verification of files says nothing about another slot", async () => {
  const { covered, gaps, apply, db } = setUp({}, 2);
  await covered();
  const slot = { slot: 1, key: "1", nodeId: "n1", volumes: [], snapshotId: "1", snapshotAtMs: 1 };
  const subject = { serviceId: "db", serviceName: "db", policy: policyOf(db()), results: [] };
  const details = { kind: "verify" as const, ...subject, pending: [slot] };
  const object = { ...checkOperation("verify", ""), details, state: "failed" as const };
  apply([{ type: "create", table: "operation", object }]);
  expect(gaps()).toEqual([expect.stringMatching(/^data 1: a verification/)]);
});

test("a verification notices the loss of a backup whose record has no address", async () => {
  const { covered, view, apply, db, nodeOf } = setUp();
  await covered();
  const set = { lastBackup: { atMs: START_MS, snapshotId: "restored" } };
  apply([{ type: "update", table: "volume", id: `${nodeOf(1)}.data`, set }]);
  const request = {
    service: db(),
    policy: policyOf(db()),
    snapshots: [aSnapshot(9)],
    isLostOnly: false,
  };
  expect(() => chooseSnapshots(view, request)).toThrow("last saved as snapshot restored");
});

test("a check looks for each slot's last snapshot", async () => {
  const { covered, check, hooks, view } = setUp();
  await covered();
  const asked: unknown[] = [];
  hooks.onJob = (job) => {
    if (job.type === "check") asked.push(...job.expected);
  };
  await check("c1");
  const id = view.volumes()[0]?.lastBackup?.snapshotId ?? expect.unreachable();
  expect(asked).toEqual([{ id, slot: "db.1" }]);
});

test("a verification of a rewritten snapshot advises no restore", async () => {
  const { covered, view, apply, db } = setUp();
  await covered();
  apply(failCheck(view, "/backups", { atMs: 0, message: "damaged" }));
  const snapshots = [{ ...aSnapshot(9), isRewritten: true }];
  const request = { service: db(), policy: policyOf(db()), snapshots, isLostOnly: false };
  expect(() => chooseSnapshots(view, request)).toThrow(/rewritten.* another with --snapshot$/);
});

test("a verification takes no older snapshot in place of the last one, unless it is named", async () => {
  const { covered, view, db } = setUp();
  await covered();
  const older = aSnapshot(9);
  const request = { service: db(), policy: policyOf(db()), snapshots: [older], isLostOnly: false };
  expect(() => chooseSnapshots(view, request)).toThrow("the latest one that can be found");
  expect(chooseSnapshots(view, { ...request, snapshotRef: older.id })[0]?.snapshot).toBe(older);
});

test("a check gives way to a restore, without a verdict", async () => {
  const { covered, drive, apply, db, view, gaps } = setUp();
  await covered();
  const details = {
    kind: "restore" as const,
    serviceId: "db",
    serviceName: "db",
    policy: policyOf(db()),
    pending: [],
    results: [],
  };
  apply([
    { type: "create", table: "operation", object: { ...checkOperation("restore", ""), details } },
  ]);
  const outcome = await drive<CheckDetails>(checkOperation("check", "/backups"), (deps, run) =>
    driveCheck(
      {
        ...deps,
        leaderId: "n1",
        send: async (_node, { shouldAbort }) => ({
          result: shouldAbort ? { error: "aborted" } : {},
        }),
      },
      run,
    ),
  );
  expect(outcome).toBe("failed: stopped, because a restore needs the repository");
  expect([gaps(), view.cluster()?.repositoryChecks?.[0]?.passes]).toEqual([[], 0]);
});

test.each([
  ["list", undefined, true],
  ["list", ["1"], true],
  ["save-files", undefined, true],
  ["save-files", ["1"], false],
  ["forget", undefined, false],
])(
  "if the job %s fails in the retry of %j, another retry is %p",
  async (type, retried, isRetried) => {
    const { hooks, backUp, view } = setUp({
      "shoal.backup.stop": "true",
      "shoal.backup.keep": "last=1",
    });
    hooks.onJob = (job) => {
      if (job.type === type) throw refusal("failure");
    };
    await backUp({ isScheduled: true, ...(retried && { retried }) });
    const failures = isRetried
      ? { slots: ["1"], lasting: [] }
      : { slots: [], lasting: [expect.stringContaining("failure")] };
    expect(view.operations()).toMatchObject([{ details: { failures } }]);
  },
);

test("a retry leaves the other slots alone", async () => {
  expect(await setUp({}, 2).backUp({ retried: ["2"] })).toMatch(/^done: db\.2: [^;]*$/);
});

test("once the slot's host is down, shoal why starts with a restore that works", async () => {
  const { view, backUp, write, rowsOf, nodeOf, setState, restore } = setUp();
  const host = nodeOf(1) ?? "";
  const notes = () => whyReport(view, "db", START_MS + 3.5 * 3_600_000).notes;
  write(1, "saved");
  await backUp();
  expect(notes()).toEqual([]);
  setState(host, "down");
  expect(notes()[0]).toBe(
    `db.1 has a backup: if host-${host} is gone for good, restore its latest snapshot (00000002, 3 hours old) with "shoal volume restore db --all"`,
  );
  await restore({ slotKey: "1" });
  expect([rowsOf(1), notes().filter((it) => it.includes("has a backup"))]).toEqual([["saved"], []]);
});

/** Gives `db` a dump and the mounts, and adds the service `web`, which shares the last of its volumes. */
function withNeighbour(
  own: Record<string, unknown>[],
  mount: ReturnType<typeof volume>,
  labels = {},
) {
  const made = setUp({ ...DUMP, "shoal.backup.load": "load" });
  const { view, apply, update, db, nodeOf, settle } = made;
  const node = view.node(nodeOf(1) ?? "") ?? expect.unreachable();
  update(mounting(db().spec, own));
  settle();
  const spec = mounting(aService("web", { replicas: 1, labels }).spec, [mount]);
  const users = ["db", "web"].map((serviceName) => ({ serviceName, slot: 1 }));
  apply([
    { type: "create", table: "service", object: { id: "web", spec } },
    putVolume(view, node, mount.Source, { users }),
  ]);
  const record = (name: string, volumes: string[], atMs: number) => {
    const policy = policyOf(view.service(name) ?? expect.unreachable());
    const details = { kind: "backup" as const, serviceId: name, serviceName: name, policy };
    const slot = { slot: 1, key: "1", nodeId: node.id, volumes };
    const lastBackup = { atMs: START_MS + atMs, snapshotId: name };
    apply(recordBackup(view, { ...details, results: [] }, slot, lastBackup));
    made.saveState();
  };
  return { ...made, record, nodeId: node.id };
}
const FILES = { "shoal.backup.repository": "/other", "shoal.backup.password-secret": "key" };

test("a dump does not stand for the volume whose files another service saves", () => {
  const own = [volume("data"), volume("uploads")];
  const { record, gaps, view, nodeId, apply, db } = withNeighbour(own, volume("uploads"), FILES);
  record("db", ["data", "uploads"], 1);
  const gap = 'uploads 1: never backed up: run "shoal volume backup web"';
  expect(gaps()).toEqual([gap, gap]);
  record("web", ["uploads"], 2);
  record("db", ["data", "uploads"], 3);
  expect([gaps(), view.volume(`${nodeId}.uploads`)?.lastBackup?.snapshotId]).toEqual([[], "web"]);
  apply([
    { type: "update", table: "volume", id: `${nodeId}.uploads`, set: { repository: "/other" } },
  ]);
  const dump = aSnapshot(1, "1", "dump");
  const place = { slot: 1, nodeId, volumes: ["uploads"] };
  expect(() =>
    refuseUnlistedBackup(view, { service: db(), snapshots: [dump] }, dump, place),
  ).not.toThrow();
});

test("a dump from before the other service had backups neither covers its volume nor blocks its restore", () => {
  const own = [volume("data"), volume("uploads")];
  const { record, gaps, view, apply, nodeId } = withNeighbour(own, volume("uploads"), FILES);
  const lastBackup = { atMs: START_MS, snapshotId: "db", isDump: true, repository: "/backups" };
  const set = { lastBackup, repository: "/backups" };
  apply([{ type: "update", table: "volume", id: `${nodeId}.uploads`, set }]);
  record("db", ["data"], 1);
  expect(gaps()).toEqual(Array(2).fill(expect.stringMatching(/^uploads 1: .*backup web/)));
  const listing = { service: view.service("web") ?? expect.unreachable(), snapshots: [] };
  const place = { slot: 1, nodeId, volumes: ["uploads"] };
  expect(() => refuseUnlistedBackup(view, listing, aSnapshot(1), place)).not.toThrow();
});

test("a check and a verification look for a dump whose volume another service saves", async () => {
  const own = [volume("data", { Subpath: "db" })];
  const { record, view, apply, nodeId, db, hooks, check } = withNeighbour(
    own,
    volume("data"),
    FILES,
  );
  apply([
    {
      type: "update",
      table: "volume",
      id: `${nodeId}.data`,
      set: { dump: { repository: "/backups" } },
    },
  ]);
  record("db", ["data"], 1);
  record("web", ["data"], 2);
  const asked: unknown[] = [];
  hooks.onJob = (job) => {
    if (job.type === "check") asked.push(...job.expected);
  };
  await check("c1");
  expect(asked).toEqual([{ id: "db", slot: "db.1" }]);
  const snapshots = [aSnapshot(9, "1", "dump")];
  const request = { service: db(), policy: policyOf(db()), snapshots, isLostOnly: false };
  expect(() => chooseSnapshots(view, request)).toThrow("last saved as snapshot db");
});

test("neither a listing nor a check takes the backup of a volume that the service only reads for its own", async () => {
  const own = [volume("data"), { ...volume("uploads"), ReadOnly: true }];
  const labels = { ...FILES, "shoal.backup.repository": "/backups" };
  const { record, view, apply, gaps, hooks, check } = withNeighbour(own, volume("uploads"), labels);
  record("db", ["data"], 1);
  record("web", ["uploads"], 2);
  const snapshots = [{ ...aSnapshot(1, "1", "dump"), id: "db" }];
  const deps = {
    random: { bytes: (count: number) => new Uint8Array(count) },
    nowMs: () => START_MS,
    read: async (read: (it: typeof view) => unknown) => read(view),
    propose: async (actions: Parameters<typeof apply>[0]) => apply(actions),
    callLeader: async () => ({ nodes: [{ result: { snapshots } }] }),
  };
  await readSubject({ deps } as never, "db", undefined);
  expect(gaps()).toEqual([]);
  const asked: string[] = [];
  hooks.onJob = (job) => {
    if (job.type === "check") asked.push(...job.expected.map(({ id }) => id));
  };
  await check("c1");
  expect(asked).toEqual(["db", "web"]);
});

test("a dump does not cover a volume that has other data beside its subpath", () => {
  const part = (Subpath: string) => volume("data", { Subpath });
  const { record, gaps } = withNeighbour([part("db")], part("web"));
  record("db", ["data"], 1);
  expect(gaps()).toEqual(Array(2).fill(expect.stringContaining("only a subpath of volume data")));
});

test.each(["before", "after"])(
  "a password that was created %s the last backup covers nothing until it has been used",
  async (when) => {
    const { covered, gaps, apply, update, db, saveState } = setUp();
    const object = { id: "new", spec: { Name: "new", Data: btoa("other") } };
    if (when === "after") await covered();
    apply([{ type: "create", table: "secret", object }]);
    if (when === "before") await covered();
    update({
      ...db().spec,
      Labels: { ...db().spec.Labels, "shoal.backup.password-secret": "new" },
    });
    saveState();
    expect(gaps()).toEqual([expect.stringContaining("password or credentials")]);
    await covered();
  },
);

test.each([
  [{}, [expect.stringContaining("add the label shoal.backup.stop to web")]],
  [{ "shoal.backup.stop": "true" }, []],
])(
  "another service's files cover a database only if they are saved at rest (%j)",
  (labels, expected) => {
    const own = [volume("data", { Subpath: "db" })];
    const { record, gaps } = withNeighbour(own, volume("data"), { ...FILES, ...labels });
    record("web", ["data"], 1);
    expect(gaps()).toEqual(expected);
  },
);

test("another service's files cover a running database if they are read from a snapshot", () => {
  const own = [volume("data", { Subpath: "db" })];
  const { record, gaps, view, apply } = withNeighbour(own, volume("data"), FILES);
  record("web", ["data"], 1);
  const set = { poolGroup: "g" };
  apply(view.volumes().map(({ id }) => ({ type: "update", table: "volume", id, set })));
  expect(gaps()).toEqual([]);
});

test.each([{}, { Subpath: "files" }])(
  "a dump does not cover another service's files (%j)",
  (options) => {
    const { record, gaps } = withNeighbour([volume("data")], volume("data", options));
    record("db", ["data"], 1);
    expect(gaps()).toEqual([expect.stringContaining("the dump of db lacks any files")]);
  },
);

test("a dump covers a job only if that has no subpath of its own", () => {
  const gapsOf = (options: object) => {
    const { record, gaps, view, apply } = withNeighbour([volume("data")], volume("data", options));
    const spec = {
      ...(view.service("web") ?? expect.unreachable()).spec,
      Mode: { ReplicatedJob: {} },
    };
    apply([{ type: "update", table: "service", id: "web", set: { spec } }]);
    record("db", ["data"], 1);
    return gaps();
  };
  expect(gapsOf({})).toEqual([]);
  expect(gapsOf({ Subpath: "reports" })).toEqual([expect.stringContaining("lacks any files")]);
});
