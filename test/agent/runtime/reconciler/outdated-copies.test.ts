/**
 * Follows a database's last write through upgrades on one node, with real files and without the managers' guards. The
 * new version must get that write, or be rejected.
 */
import { afterAll, describe, expect, test } from "bun:test";
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { TASK_NAME_LABEL } from "../../../../agent/platform/host/engine-labels.ts";
import type { ContainerBody } from "../../../../agent/runtime/reconciler/container-spec.ts";
import { createDataDirectories } from "../../../../agent/runtime/reconciler/data-directories.ts";
import { CLOCK_SLACK_MS } from "../../../../agent/runtime/reconciler/directory-uses.ts";
import type { ContainerDetails } from "../../../../agent/runtime/reconciler/docker.ts";
import type { Task } from "../../../../core/objects/task.ts";

const top = mkdtempSync(join(tmpdir(), "shoal-outdated-copies-"));
afterAll(() => rmSync(top, { recursive: true }));

/** Each of `mounts` is `SOURCE:TARGET[:ro]`. A source that starts with a slash is a directory of the node. */
type Spec = {
  name: string;
  mounts: string[];
  Image?: string;
  Env?: string[];
  Args?: string[];
  slot?: number;
  copyJob?: string;
  hasTakenOver?: true;
  formerData?: Task["formerData"];
  specVersion?: number;
  labels?: Record<string, string>;
};
const STATEFUL = { "shoal.stateful": "true" };
const AFTER_JOB = { "shoal.depends-on": "s_job:completed" };

/** Leaves the file system's clock time to advance on both sides of an event. */
async function engineTime(): Promise<string> {
  await Bun.sleep(12);
  const time = new Date(Date.now() + CLOCK_SLACK_MS).toISOString();
  await Bun.sleep(25);
  return time;
}

function createNode() {
  const dir = mkdtempSync(join(top, "node-"));
  const containers = new Map<string, ContainerDetails & { task: Task }>();
  let [count, rows] = [0, 0];
  const at = (...parts: string[]) => join(dir, ...parts);
  const guard = () =>
    createDataDirectories(at("agent"), {
      imageEnv: async () => [],
      findVolume: async (name) => (existsSync(at(name)) ? { marker: undefined } : undefined),
      volumePath: async (name) => at(name),
      listContainers: async () =>
        [...containers].map(([id, { task }]) => ({
          id,
          labels: { [TASK_NAME_LABEL]: `${task.serviceName}.${task.slot}.${id}` },
        })),
      inspectContainer: async (id) => containers.get(id),
    });
  const start = async (spec: Spec, jobIteration?: number) => {
    const { name, mounts, Image = "pg", Env = [], Args, slot = 1, labels = {} } = spec;
    const Mounts = mounts.map((it) => {
      const [source = "", Target, mode] = it.split(":");
      const isBind = source.startsWith("/");
      const Source = isBind ? at(source) : source;
      return { Type: isBind ? "bind" : "volume", Source, Target, ReadOnly: mode === "ro" };
    });
    count += 1;
    const task = {
      serviceId: name,
      serviceName: name,
      serviceLabels: { "com.docker.stack.namespace": name.split("_")[0], ...labels },
      slot,
      specVersion: spec.specVersion ?? count,
      jobIteration,
      copyJob: spec.copyJob,
      hasTakenOver: spec.hasTakenOver,
      formerData: spec.formerData,
      spec: { ContainerSpec: { Image, Env, Args, Mounts } },
    } as unknown as Task;
    await guard().admit(task, { Image, HostConfig: { Mounts } } as unknown as ContainerBody);
    for (const it of mounts) mkdirSync(at(it.split(":")[0] ?? ""), { recursive: true });
    const Id = `c${count}`;
    const State = { Running: true, StartedAt: await engineTime(), ExitCode: 0 };
    const details = { Id, task, Config: { Env }, HostConfig: { Mounts }, Mounts: [], State };
    containers.set(Id, details as unknown as ContainerDetails & { task: Task });
    await guard().started(task, Id);
    // Unlike the end of a service's task, its start is taken as the engine reports it.
    if (jobIteration === undefined) await Bun.sleep(CLOCK_SLACK_MS);
  };
  const of = (name: string) =>
    [...containers.values()].filter((it) => it.task.serviceName === name);
  const exit = async (name: string, ExitCode = 0) => {
    for (const { State } of of(name).filter((it) => it.State.Running))
      Object.assign(State, { Running: false, ExitCode, FinishedAt: await engineTime() });
  };
  const read = (path: string) =>
    existsSync(at(path, "base/rows")) ? Number(readFileSync(at(path, "base/rows"), "utf8")) : -1;
  const write = (path: string, value: number) => {
    mkdirSync(at(path, "base"), { recursive: true });
    writeFileSync(at(path, "base/rows"), String(value).padStart(100));
  };
  return {
    at,
    start,
    exit,
    read,
    write,
    rows: () => rows,
    addRow: (path: string) => write(path, ++rows),
    /** The container goes without a stop, as after a crash. */
    remove: async (name: string) => {
      await exit(name);
      for (const { Id } of of(name)) {
        await guard().removing(Id);
        containers.delete(Id);
      }
    },
    job: async (spec: Spec, work: () => void, exitCode = 0) => {
      await start(spec, 1);
      work();
      await exit(spec.name, exitCode);
    },
  };
}
type Node = ReturnType<typeof createNode>;

const outcomeOf = (started: Promise<void>) =>
  started.then(
    () => "",
    (error: unknown) => String(error),
  );

const DATA = "/var/lib/db";
/** Where the two versions have their files, and what a job mounts to reach each. */
const LAYOUTS = {
  volumes: { dirs: ["a", "b"], jobMounts: ["a", "b"] },
  "host directories": { dirs: ["/pg/15", "/pg/17"], jobMounts: ["/pg/15", "/pg/17"] },
  "directories with one parent": { dirs: ["/pg/15", "/pg/17"], jobMounts: ["/pg", "/pg"] },
  "one volume": { dirs: ["a/15", "a/17"], jobMounts: ["a", "a"] },
} as const;
type Layout = (typeof LAYOUTS)[keyof typeof LAYOUTS];
const METHODS = ["a copy", "a dump and a load", "one job with a dump", "the image"] as const;
/** The first ones have no reason for a rejection. */
const SOUND = [
  "stop copy new",
  "remove copy renamed",
  "stop copy new stop new",
  "stop copy forget new",
];
const UNSOUND = [
  "copy stop new",
  "copy new",
  "copy stop copy new",
  "copy forget remove copy renamed",
  "stop copy old stop copy new",
  "stop copy old remove forget renamed",
  "copy test stop copy new",
  "copy test remove copy renamed",
  "stop copy new stop old stop copy new",
];

/** The jobs skip their work if its output exists, but always leave a note. */
async function play(
  history: string,
  layout: Layout,
  method: string,
  labels: Record<string, string>,
) {
  const node = createNode();
  const [[a, b], [from, to]] = [layout.dirs, layout.jobMounts];
  const server = (name: string, dir: string, more: string[] = []): Spec =>
    dir.includes("a/")
      ? { name, mounts: ["a:/pg", ...more], Env: [`PGDATA=/pg/${dir.slice(2)}`], labels }
      : { name, mounts: [`${dir}:${DATA}`, ...more], labels };
  const transfer = (source: string, target: string) => {
    if (node.read(target) < 0) node.write(target, node.read(source));
    writeFileSync(node.at(target, "done"), "1");
  };
  let run = 0;
  const job = (mounts: string[], ...steps: [string, string][]) =>
    node.job({ name: `s_job${++run}`, mounts }, () => steps.forEach((it) => transfer(...it)));
  const copy = async () => {
    if (method === "a copy") return job([`${from}:/from:ro`, `${to}:/to`], [a, b]);
    if (method === "one job with a dump")
      return job([`${from}:/from:ro`, "dump:/dump", `${to}:/to`], [a, "dump"], ["dump", b]);
    await job([`${from}:/from:ro`, "dump:/dump"], [a, "dump"]);
    if (method !== "the image") await job(["dump:/dump:ro", `${to}:/to`], ["dump", b]);
  };
  const scripts = method === "the image" ? ["dump:/docker-entrypoint-initdb.d:ro"] : [];
  const upgraded = async (name: string) => {
    await node.start(server(name, b, scripts));
    if (node.read(b) < 0) node.write(b, node.read("dump"));
  };
  let isOld = false;
  for (const step of ["old", ...history.split(" ")]) {
    if (isOld) node.addRow(a);
    if (step === "old") await node.start(server("s_db", a));
    if (step === "stop") await node.exit("s_db");
    if (step === "remove") for (const it of ["s_db", "s_test"]) await node.remove(it);
    if (step === "copy") await copy();
    if (step === "forget") for (let at = 1; at <= run; at++) await node.remove(`s_job${at}`);
    if (step === "test") await upgraded("s_test");
    isOld = step === "old" || (isOld && step !== "stop" && step !== "remove");
    const error =
      step === "new" || step === "renamed"
        ? await outcomeOf(upgraded(step === "new" ? "s_db" : "t_pg"))
        : "";
    if (error)
      return /before the last task ended|task's latest writes/.test(error) ? "rejected" : error;
  }
  return node.read(b) === node.rows() ? "complete" : "lacks writes";
}

describe.each(Object.entries(LAYOUTS))("an upgrade on %s", (_, layout) => {
  test.each([...METHODS])("through %s gets the last write, or is rejected", async (method) => {
    const results = await Promise.all(
      [STATEFUL, {}].flatMap((labels) =>
        [...SOUND, ...UNSOUND].map(async (history) => {
          const outcome = await play(history, layout, method, labels);
          const wanted = SOUND.includes(history) ? "complete" : "rejected";
          return outcome === wanted ? [] : `${history} ${JSON.stringify(labels)}: ${outcome}`;
        }),
      ),
    );
    expect(results.flat()).toEqual([]);
  });
});

const db = (source: string, more: Partial<Spec> = {}): Spec => ({
  name: "s_db",
  mounts: [`${source}:${DATA}`],
  ...more,
  labels: { ...STATEFUL, ...more.labels },
});
const COPY = { name: "s_job", mounts: ["a:/from:ro", "b:/to"] };
async function withDatabase(spec = db("a")): Promise<Node> {
  const node = createNode();
  await node.start(spec);
  node.addRow(spec.mounts[0]?.split(":")[0] ?? "");
  return node;
}

test("the label that the error names lets the task start there, and nowhere else", async () => {
  const node = await withDatabase();
  await node.job(COPY, () => node.write("b", 1));
  await node.exit("s_db");
  expect(await outcomeOf(node.start(db("b")))).toContain(`shoal.start-on=${node.at("b")} s_db`);
  const on = (path: string) => db("b", { labels: { "shoal.start-on": path } });
  expect(await outcomeOf(node.start(on(node.at("c"))))).toContain("was filled before");
  await node.start(on(node.at("b")));
  await node.remove("s_db");
  for (const name of ["s_db", "s_pg"])
    expect(await outcomeOf(node.start(db("b", { name })))).toBe("");
});

test.each([true, false])(
  "a second upgrade needs a new dump, in any volume (made: %p)",
  async (isMade) => {
    const node = await withDatabase();
    const upgrade = async (from: string, to: string, isDumped: boolean) => {
      await node.exit("s_db");
      await node.job({ name: "s_dump", mounts: [`${from}:/from`, "dump:/dump"] }, () => {
        for (const it of isDumped ? [from, "dump"] : []) node.write(it, 1);
      });
      await node.job({ name: "s_load", mounts: [`${to}:/to`, "dump:/dump"] }, () =>
        node.write(to, 1),
      );
      return outcomeOf(node.start(db(to)));
    };
    expect(await upgrade("a", "b", true)).toBe("");
    expect(await upgrade("b", "c", isMade)).toMatch(isMade ? /^$/ : /from files in \S+dump /);
  },
);

test("a job that has completed must not leave the new directory empty", async () => {
  const node = await withDatabase();
  await node.exit("s_db");
  await node.job(COPY, () => {});
  expect(await outcomeOf(node.start(db("b")))).toContain("which job s_job has left empty");
  await node.remove("s_job");
  expect(await outcomeOf(node.start(db("b")))).toContain("which job s_job has left empty");
  // The managers ask for a decision if a job has failed.
  await node.job(COPY, () => {}, 1);
  expect(await outcomeOf(node.start(db("b")))).toBe("");
});

test("a job that has read an empty source is not the one that only sets the owner", async () => {
  const node = await withDatabase();
  await node.job({ ...COPY, mounts: ["misspelt:/from:ro", "b:/to"] }, () => {});
  await node.job({ ...COPY, mounts: ["c:/to"] }, () => {});
  expect(await outcomeOf(node.start(db("b")))).toContain("which job s_job has left empty");
  expect(await outcomeOf(node.start(db("c")))).toBe("");
});

test("a replica does not start empty if its service's job has run elsewhere", async () => {
  const node = await withDatabase();
  expect(await outcomeOf(node.start(db("b", { copyJob: "s_job" })))).toContain("has not filled");
  expect(await outcomeOf(node.start(db("c", { copyJob: "s_job", slot: 2 })))).toBe("");
});

test("a database takes the volume of another only if its clients have moved there", async () => {
  const node = await withDatabase();
  await node.start(db("b", { name: "s_next" }));
  await node.job({ ...COPY, mounts: ["a:/from:ro", "b:/to"] }, () => node.write("b", 1));
  for (const name of ["s_next", "s_db"]) await node.remove(name);
  expect(await outcomeOf(node.start(db("b")))).toContain("unless its clients have moved to s_next");
  expect(await outcomeOf(node.start(db("b", { hasTakenOver: true })))).toBe("");
});

test("a job may create the empty database while the former one runs", async () => {
  const node = await withDatabase();
  await node.job({ name: "s_init", mounts: ["b:/to"] }, () => node.write("b", 0));
  await Bun.sleep(CLOCK_SLACK_MS);
  await node.exit("s_db");
  await node.job(COPY, () => writeFileSync(node.at("b/loaded"), ""));
  expect(await outcomeOf(node.start(db("b", { labels: AFTER_JOB })))).toBe("");
});

test("a copy that no job has made is refused if the job leaves it as it is", async () => {
  const node = await withDatabase();
  node.write("b", 1);
  await node.exit("s_db");
  await node.job(COPY, () => {});
  expect(await outcomeOf(node.start(db("b")))).toContain("was filled before");
});

test.each([
  ["is refused", false, "was filled before"],
  ["is taken after a second pass", true, ""],
])("a copy by hand of a running database %s", async (_, isRepeated, text) => {
  const node = await withDatabase();
  node.write("b", 1);
  await node.exit("s_db");
  const { mtime } = statSync(node.at("b/base/rows"));
  if (isRepeated) node.write("b", 2);
  if (isRepeated) utimesSync(node.at("b/base/rows"), mtime, mtime);
  await node.start(db("b", { name: "s_wal", Image: "wal" }));
  await node.job({ name: "s_chmod", mounts: ["b:/to"] }, () => chmodSync(node.at("b/base"), 0o700));
  for (const name of ["s_pg", "s_db"].slice(isRepeated ? 1 : 0))
    expect(await outcomeOf(node.start(db("b", { name })))).toMatch(text || /^$/);
});

test("setting the mode by hand does not make an outdated copy current", async () => {
  const node = await withDatabase();
  node.write("b", 1);
  await engineTime();
  node.addRow("a");
  await node.exit("s_db");
  await Bun.sleep(CLOCK_SLACK_MS + 50);
  chmodSync(node.at("b/base/rows"), 0o600);
  await node.start(
    db("b", { name: "t_wal", Image: "wal", mounts: [`b:${DATA}`, "archive:/archive"] }),
  );
  expect(await outcomeOf(node.start(db("b")))).toContain("was filled before");
});

test("a sidecar neither hides an outdated copy, nor the database's start on it", async () => {
  const node = await withDatabase();
  const sidecar = (source: string) => db(source, { name: "s_wal", Image: "wal" });
  await node.start(sidecar("a"));
  await node.job(COPY, () => node.write("b", 1));
  expect(await outcomeOf(node.start(db("b")))).toContain("was filled before");
  for (const name of ["s_db", "s_wal"]) await node.remove(name);
  const labels = { "shoal.start-on": node.at("b") };
  await node.start(db("b", { labels }));
  await node.start(sidecar("b"));
  for (const name of ["s_db", "s_wal"]) await node.remove(name);
  expect(await outcomeOf(node.start(db("b")))).toBe("");
});

test("a variable may name the file that a job has copied", async () => {
  const on = (source: string) => db(source, { Env: [`DB_PATH=${DATA}/base/rows`] });
  const node = await withDatabase(on("a"));
  await node.job(COPY, () => node.write("b", 1));
  expect(await outcomeOf(node.start(on("b")))).toContain("was filled before");
});

describe("a job that reads over the network", () => {
  const dump = { name: "s_job", mounts: ["dump:/dump"], specVersion: 50 };
  const mounts = [`b:${DATA}`, "dump:/docker-entrypoint-initdb.d:ro"];
  const next = db("b", {
    mounts,
    labels: { ...AFTER_JOB, "shoal.start-on": "copy:b" },
    specVersion: 50,
  });
  const OLD = "gets its data from files in";

  test.each([
    ["dump", OLD],
    ["b", "was filled before"],
  ])(
    "to %s counts only in the deployment that waits for it and confirms it",
    async (target, text) => {
      const node = await withDatabase();
      await node.job({ ...dump, mounts: [`${target}:/to`] }, () => node.write(target, 1));
      for (const other of [{ labels: STATEFUL }, { labels: AFTER_JOB }, { specVersion: 51 }])
        expect(await outcomeOf(node.start({ ...next, ...other }))).toContain(text);
      expect(await outcomeOf(node.start(next))).toBe("");
    },
  );

  test("does not count if the database follows it to another node", async () => {
    const node = createNode();
    await node.job({ ...dump, specVersion: 40 }, () => node.write("dump", 1));
    const formerData = { source: "a", hostname: "h1", sinceMs: 0, endedAtMs: Date.now() };
    expect(await outcomeOf(node.start({ ...next, formerData }))).toContain("is in a on node h1");
    expect(await outcomeOf(node.start(next))).toBe("");
  });

  test("must not keep an earlier dump", async () => {
    const node = await withDatabase();
    await node.job({ ...dump, specVersion: 40 }, () => node.write("dump", 1));
    await node.job(dump, () => {});
    expect(await outcomeOf(node.start(next))).toContain(OLD);
  });

  test("does not count if it is scheduled, also after the database's stop", async () => {
    const node = await withDatabase();
    const scheduled = { ...dump, labels: { "shoal.schedule": "@daily" } };
    await node.job(scheduled, () => node.write("dump", 1));
    expect(await outcomeOf(node.start(next))).toContain(OLD);
    await node.exit("s_db");
    await node.job(scheduled, () => writeFileSync(node.at("dump/base/rows"), ""));
    expect(await outcomeOf(node.start(next))).toContain(OLD);
  });

  test.each(["dump", "/dump"])("is missed if %s is empty on this node", async (source) => {
    const node = await withDatabase();
    const spec = db("b", { mounts: [`b:${DATA}`, `${source}:/docker-entrypoint-initdb.d:ro`] });
    expect(await outcomeOf(node.start(spec))).toContain("which is empty, like");
    node.write(source, 1);
    expect(await outcomeOf(node.start(spec))).toBe("");
  });

  test.each([
    ["--\n-- PostgreSQL database cluster dump\n", OLD],
    [Bun.gzipSync("rows"), OLD],
    ["CREATE TABLE rows ();", ""],
  ])("on another node is known by its dump (%#)", async (content, text) => {
    for (const isLoadedByJob of [true, false]) {
      const node = await withDatabase();
      const madeAt = new Date();
      await node.exit("s_db");
      mkdirSync(node.at("dump"));
      writeFileSync(node.at("dump/all"), content);
      utimesSync(node.at("dump/all"), madeAt, madeAt);
      const load = { name: "s_load", mounts: ["dump:/dump:ro", "b:/to"] };
      if (isLoadedByJob) await node.job(load, () => node.write("b", 1));
      expect(await outcomeOf(node.start(isLoadedByJob ? db("b") : next))).toMatch(text || /^$/);
    }
  });
});

describe("no copy is expected", () => {
  test("in data from before the former directory's time", async () => {
    const node = createNode();
    node.write("b", 1);
    await node.start(db("a"));
    node.addRow("a");
    await node.job({ name: "s_backup", mounts: ["a:/a:ro", "out:/out"] }, () =>
      node.write("out", 1),
    );
    expect(await outcomeOf(node.start(db("b")))).toBe("");
  });

  test("of the files that others have put in a job's directories", async () => {
    const node = await withDatabase();
    await node.job({ name: "s_chown", mounts: ["a:/a", "uploads:/uploads"] }, () => {});
    await Bun.sleep(CLOCK_SLACK_MS + 20);
    node.write("uploads", 1);
    await node.exit("s_db");
    await node.job({ ...COPY, mounts: [...COPY.mounts, "uploads:/u:ro"] }, () =>
      node.write("b", 1),
    );
    expect(await outcomeOf(node.start(db("b")))).toBe("");
  });

  test("of the backups that a job mounts which only sets the owner", async () => {
    const node = await withDatabase();
    await node.job({ name: "s_backup", mounts: ["a:/a:ro", "out:/out"] }, () =>
      node.write("out", 1),
    );
    await node.exit("s_db");
    await node.job(COPY, () => node.write("b", 1));
    await node.job({ name: "s_chown", mounts: ["b:/b", "out:/out"] }, () => {});
    expect(await outcomeOf(node.start(db("b")))).toBe("");
  });

  test("for a renamed database on its own volume, beside another with its image", async () => {
    const node = await withDatabase();
    await node.start(db("b", { name: "s_other" }));
    node.write("b", 1);
    for (const name of ["s_other", "s_db"]) await node.remove(name);
    expect(await outcomeOf(node.start(db("b", { name: "s_new" })))).toBe("");
  });

  test("in a mount that a database gets besides its data", async () => {
    const node = await withDatabase();
    await node.job(COPY, () => node.write("b", 1));
    const mounts = [`a:${DATA}`, "b:/var/lib/backups"];
    expect(await outcomeOf(node.start(db("a", { mounts })))).toBe("");
  });

  test.each([
    [["/srv:/all"], {}],
    [["/srv/sites:/all"], { "shoal.schedule": "@daily" }],
    [["/srv/sites/blog:/a", "/srv/sites/shop:/b"], {}],
  ])("for another database, after a job on %j", async (mounts, labels) => {
    const node = await withDatabase(db("/srv/sites/blog"));
    await node.remove("s_db");
    mkdirSync(node.at("/srv/sites/shop"));
    await node.job({ name: "ops_job", mounts, labels }, () => {});
    expect(await outcomeOf(node.start(db("/srv/sites/shop", { name: "t_shop" })))).toBe("");
  });

  test("for another slot, or a service beside the first", async () => {
    const node = await withDatabase();
    await node.job(COPY, () => node.write("b", 1));
    expect(await outcomeOf(node.start(db("b", { name: "s_staging" })))).toBe("");
    await node.exit("s_db");
    expect(await outcomeOf(node.start(db("b", { slot: 2 })))).toBe("");
  });

  test("in a release that a job has built beside the former one", async () => {
    const on = (name: string) => db("", { mounts: [`/releases/${name}:/app`] });
    const node = await withDatabase(on("1"));
    await node.job({ name: "s_build", mounts: ["/releases:/all"] }, () =>
      node.write("/releases/2", 0),
    );
    expect(await outcomeOf(node.start(on("2")))).toBe("");
  });

  test("of files that a service without the label shoal.stateful has outside a database's directory", async () => {
    const on = (name: string, labels = {}) => ({
      name: "s_db",
      mounts: [`${name}:/uploads`],
      labels,
    });
    const node = await withDatabase(on("a"));
    await node.job(COPY, () => node.write("b", 1));
    expect(await outcomeOf(node.start(on("b", STATEFUL)))).toContain("was filled before");
    expect(await outcomeOf(node.start(on("b")))).toBe("");
  });
});

test.each([true, false])(
  "a copy of a subdirectory is checked (made before the stop: %p)",
  async (isEarly) => {
    const node = createNode();
    const web = (...mounts: string[]) => ({ name: "s_web", mounts, labels: STATEFUL });
    await node.start(web("a:/app"));
    node.addRow("a/up");
    if (!isEarly) await node.exit("s_web");
    await node.job({ name: "s_job", mounts: ["a:/from:ro", "b:/to"] }, () => node.write("b", 1));
    await node.exit("s_web");
    const outcome = await outcomeOf(node.start(web("a:/app", "b:/app/up")));
    expect(outcome.includes(`the data is in ${node.at("a/up")}`)).toBe(isEarly);
    expect(outcome === "").toBe(!isEarly);
  },
);

test("a renamed service does not start on an early copy of its subdirectory", async () => {
  const node = createNode();
  await node.start({ name: "s_web", mounts: ["a:/app"], labels: STATEFUL });
  node.addRow("a/up");
  await node.job({ name: "s_job", mounts: ["a:/from:ro", "b:/to"] }, () => node.write("b", 1));
  await node.remove("s_web");
  const app = { name: "s_app", mounts: ["a:/app", "b:/app/up"], labels: STATEFUL };
  expect(await outcomeOf(node.start(app))).toContain(`the data is in ${node.at("a/up")}`);
});

test.each([
  ["npm run build", "a:/src:ro b:/out"],
  ["/setup.sh", "a:/app b:/app/up"],
])("%j with %s may fill an inner volume while the service runs", async (command, mounts) => {
  const node = createNode();
  const web = (...mounts: string[]) => ({ name: "s_web", mounts, labels: STATEFUL });
  await node.start(web("a:/app"));
  node.addRow("a/up");
  const build = { name: "s_job", mounts: mounts.split(" "), Args: command.split(" ") };
  await node.job(build, () => node.write("b", 1));
  await node.exit("s_web");
  expect(await outcomeOf(node.start(web("a:/app", "b:/app/up")))).toBe("");
});
