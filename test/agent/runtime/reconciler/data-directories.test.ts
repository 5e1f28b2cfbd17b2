import { afterEach, beforeEach, describe, expect, spyOn, test } from "bun:test";
import {
  mkdirSync,
  mkdtempSync,
  renameSync,
  rmSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { ContainerBody } from "../../../../agent/runtime/reconciler/container-spec.ts";
import { createDataDirectories } from "../../../../agent/runtime/reconciler/data-directories.ts";
import * as markers from "../../../../agent/platform/engine/volume-markers.ts";
import { TASK_NAME_LABEL } from "../../../../agent/platform/host/engine-labels.ts";
import type { ContainerDetails } from "../../../../agent/runtime/reconciler/docker.ts";
import type { Task } from "../../../../core/objects/task.ts";
import type { Marker } from "../../../../core/objects/volume.ts";

const IMAGES: Record<string, string[]> = {
  "pg:17": ["PGDATA=/pg/data"],
  "pg:18": ["PGDATA=/pg/18/docker"],
  "other:1": ["PGDATA=/pg/other"],
};
let dir: string;
let clockMs: number;
/** The container that the slot has started last, if the test keeps it. */
let last: object | undefined;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-data-directories-"));
  clockMs = 0;
  last = undefined;
});
afterEach(() => rmSync(dir, { recursive: true }));

function fill(path: string): void {
  mkdirSync(join(dir, path), { recursive: true });
  writeFileSync(join(dir, path, "PG_VERSION"), "");
}

type Options = {
  name?: string;
  Env?: string[];
  Args?: string[];
  isKept?: true;
  labels?: Record<string, string>;
  mounts?: string[];
  isStateful?: boolean;
  specVersion?: number;
  serviceId?: string;
  followsJob?: true;
  rollback?: "manual";
  /** The service whose container is running. */
  beside?: string;
  marker?: Marker;
  end?: "stop" | "crash";
  finishedAtMs?: number;
};

/** Starts a task under a new agent. Each of `mounts` is `VOLUME:TARGET[:SUBPATH]`. */
async function start(Image: string, options: Options = {}): Promise<string | undefined> {
  const { name = "db", Env = [], mounts = ["a:/pg"], isStateful = true } = options;
  const Mounts = mounts.map((it) => ({
    Type: it.startsWith("/") ? "bind" : "volume",
    Source: it.split(":")[0],
    Target: it.split(":")[1],
    VolumeOptions: { Subpath: it.split(":")[2] },
  }));
  const container = {
    Config: { Image, Env: Env.length > 0 ? Env : IMAGES[Image] },
    HostConfig: { Mounts },
    Mounts: Mounts.map(({ Target }) => ({ Destination: Target })),
    State: {
      StartedAt: new Date((clockMs += 1_000)).toISOString(),
      FinishedAt: new Date(options.finishedAtMs ?? 0).toISOString(),
    },
  };
  const guard = createDataDirectories(join(dir, "agent"), {
    imageEnv: async (image) => IMAGES[image] ?? [],
    findVolume: async () => ({ marker: options.marker }),
    volumePath: async (volume) => join(dir, volume),
    listContainers: async (label) =>
      label?.endsWith(`=${options.beside}`)
        ? [{ id: "beside", labels: {} }]
        : last
          ? [
              {
                id: "last",
                labels: { [TASK_NAME_LABEL]: `${name}.1.last` },
              },
            ]
          : [],
    inspectContainer: async (id) =>
      (({ last, beside: { State: { Running: true } } })[id] ??
        container) as unknown as ContainerDetails,
  });
  const task = {
    serviceId: options.serviceId ?? name,
    followsJob: options.followsJob,
    rollback: options.rollback,
    serviceName: name,
    slot: 1,
    specVersion: options.specVersion ?? 1,
    serviceLabels: { "shoal.stateful": String(isStateful), ...options.labels },
    spec: { ContainerSpec: { Image, Env, Args: options.Args, Mounts } },
  } as unknown as Task;
  const leftData = await guard.admit(task, {
    Image,
    Env: Env.map((it) => it.replace("{{.Task.Slot}}", "1")),
    HostConfig: { Mounts },
  } as unknown as ContainerBody);
  await guard.started(task, "id");
  if (options.end === "stop") await guard.stopped(task, "id");
  for (const state of options.end === "crash" ? ["running", "exited"] : [])
    await guard.sync(new Map([["t", { id: "id", state } as never]]), new Map([["t", task]]));
  if (options.isKept) last = container;
  return leftData?.text;
}

const refusalOf = (...args: Parameters<typeof start>) =>
  start(...args).then(
    () => "",
    (error: unknown) => String(error),
  );

test.each([
  ["in one volume", ["a:/pg"], ["a:/pg"], "a/data"],
  ["to a new volume", ["a:/pg/data"], ["a:/pg/data", "b:/pg"], "a"],
  ["to the container", ["a:/pg/data"], ["a:/pg/data"], "a"],
  ["together with the mount", ["a:/pg/data"], ["a:/pg"], "a"],
])("an image that moves the data directory %s is refused", async (_, before, mounts, data) => {
  await start("pg:17", { mounts: before });
  fill(data);
  for (const name of ["db", "renamed"])
    expect(await refusalOf("pg:18", { name, mounts })).toContain(
      `sets PGDATA to /pg/18/docker, which is empty, but the data is in ${join(dir, data)} `,
    );
  expect(await refusalOf("pg:17", { mounts: before })).toBe("");
});

test.each([
  ["pg:17", "a:/pg", "a/data", "/pg/data has been emptied", "stop"],
  ["pg:18", "a:/pg", "a/18/docker", "/pg/18/docker has been emptied", "crash"],
  ["mysql:1", "a:/var/lib/mysql", "a", "/var/lib/mysql has been emptied", "stop"],
  ["app:1", "a:/cache", "a", "", "stop"],
] as const)(
  "%s on %s, emptied while it is stopped, needs a decision if it is a database",
  async (image, mount, data, text, end) => {
    const marker = (id: string) => ({
      copy: "c",
      generation: 1,
      version: 1,
      users: [],
      data: { id, epoch: 1 },
    });
    const options = { mounts: [mount], marker: marker("d") };
    fill(data);
    await start(image, { ...options, end });
    rmSync(join(dir, data), { recursive: true });
    mkdirSync(join(dir, "a"), { recursive: true });
    expect(await refusalOf(image, options)).toMatch(text || /^$/);
    expect(await refusalOf(image, { ...options, marker: marker("accepted") })).toBe("");
  },
);

test("a restored state does not take a database back to its former directory", async () => {
  const on = (name: string, specVersion: number) => ({ Env: [`PGDATA=/pg/${name}`], specVersion });
  await start("pg:17", on("17", 10));
  for (const name of ["17", "18"]) fill(`a/${name}`);
  await start("pg:18", on("18", 20));
  expect(await refusalOf("pg:17", on("17", 30))).toBe("");
  await start("pg:18", { ...on("18", 40), serviceId: "recreated" });
  for (const version of [30, 50])
    expect(await refusalOf("pg:17", on("17", version))).toContain("a later version of the service");
  const labels = { "shoal.start-on": "/pg/17" };
  expect(await refusalOf("pg:17", { ...on("17", 60), labels })).toBe("");
  expect(await refusalOf("pg:17", on("17", 70))).toBe("");
});

test("a variable in the spec, or another volume, lets the task start there", async () => {
  await start("pg:17");
  fill("a/data");
  expect(await refusalOf("pg:18", { mounts: ["b:/pg"] })).toBe("");
  expect(await refusalOf("pg:18", { Env: ["PGDATA=/pg/18/docker"] })).toBe("");
  expect(await refusalOf("pg:18")).toBe("");
});

test("after a migration, the former image returns only if its files have been moved back", async () => {
  await start("pg:17");
  fill("a/data");
  fill("a/18/docker");
  await start("pg:18");
  expect(await refusalOf("pg:17")).toContain("which the service has left");
  rmSync(join(dir, "a/data"), { recursive: true });
  renameSync(join(dir, "a/18/docker"), join(dir, "a/data"));
  expect(await refusalOf("pg:17")).toBe("");
});

test("a copy that was made before the former task ended is refused", async () => {
  await start("pg:17", { isKept: true });
  fill("a/data");
  fill("a/18/docker");
  const refusalAfter = (State: object) => {
    last = { ...last, State: { StartedAt: new Date(0).toISOString(), ...State } };
    return refusalOf("pg:18");
  };
  const endedIn = (ms: number) => ({ FinishedAt: new Date(Date.now() + ms).toISOString() });
  for (const state of [{ Running: true }, endedIn(1_000)])
    expect(await refusalAfter(state)).toContain("which was filled before the last task ended");
  expect(await refusalAfter(endedIn(-60_000))).toBe("");
});

test.each<Options>([{ labels: { "shoal.depends-on": "upgrade:completed" } }, { followsJob: true }])(
  "a job must not leave an earlier attempt's copy in the directory that the spec names: %j",
  async (order) => {
    await start("web:1", { Env: ["PGDATA=/pg/16"], isKept: true });
    fill("a/16");
    fill("a/17");
    await Bun.sleep(300);
    last = {
      ...last,
      State: { StartedAt: new Date(0).toISOString(), FinishedAt: new Date().toISOString() },
    };
    writeFileSync(join(dir, "a/17/analyzed"), "");
    const options = { Env: ["PGDATA=/pg/17"], ...order };
    expect(await refusalOf("web:1", options)).toContain("/a/17, which was filled before");
    rmSync(join(dir, "a/17"), { recursive: true });
    fill("a/17");
    expect(await refusalOf("web:1", options)).toBe("");
  },
);

test("a rollback is admitted, but not a retry on the copy that a task has used before it", async () => {
  const labels = { "shoal.depends-on": "upgrade:completed" };
  const on = (version: number): Options => ({
    Env: [`PGDATA=/pg/${version}`],
    labels,
    isKept: true,
  });
  await start("web:1", on(16));
  fill("a/16");
  fill("a/17");
  await start("web:1", on(17));
  last = { ...last, State: { StartedAt: new Date(clockMs).toISOString(), Running: true } };
  await start("web:1", on(16));
  last = { ...last, State: { StartedAt: new Date(clockMs).toISOString(), Running: true } };
  expect(await refusalOf("web:1", on(17))).toContain("was filled before");
});

test.each([
  ["is mounted elsewhere", "/data", "a:/data"],
  ["has been moved into a subdirectory", "/pg/pgdata", "a:/pg"],
])("a data directory that %s is no copy", async (_, path, mount) => {
  await start("web:1", { Env: ["PGDATA=/pg"], isKept: true });
  fill(path === "/data" ? "a" : "a/pgdata");
  last = { ...last, State: { StartedAt: new Date(clockMs).toISOString(), Running: true } };
  const labels = { "shoal.depends-on": "chown:completed" };
  expect(await refusalOf("web:1", { Env: [`PGDATA=${path}`], mounts: [mount], labels })).toBe("");
});

test.each([
  ["pg:17", "/pg/data"],
  ["mysql:8", "/var/lib/mysql"],
])(
  "a job must not leave an earlier attempt's copy in a host directory of %s",
  async (image, target) => {
    const on = (name: string): Options => ({
      mounts: [`${join(dir, name)}:${target}`],
      labels: { "shoal.depends-on": "upgrade:completed" },
      isKept: true,
    });
    await start(image, on("15"));
    fill("15");
    fill("16");
    const endIn = (ms: number) => {
      const State = {
        StartedAt: new Date(clockMs).toISOString(),
        FinishedAt: new Date(Date.now() + ms).toISOString(),
      };
      last = { ...last, State };
    };
    endIn(1_000);
    expect(await refusalOf(image, on("16"))).toContain("/16, which was filled before");
    const pruned = last;
    last = undefined;
    expect(await refusalOf(image, on("16"))).toContain("/16, which was filled before");
    last = pruned;
    endIn(-60_000);
    expect(await refusalOf(image, on("16"))).toBe("");
    endIn(1_000);
    expect(await refusalOf(image, on("15"))).toBe("");
  },
);

test("a host directory under another path is no copy", async () => {
  const labels = { "shoal.depends-on": "chown:completed" };
  fill("disk");
  symlinkSync(join(dir, "disk"), join(dir, "link"));
  await start("pg:17", { mounts: [`${dir}/link:/pg/data`], isKept: true });
  last = { ...last, State: { StartedAt: new Date(clockMs).toISOString(), Running: true } };
  expect(await refusalOf("pg:17", { mounts: [`${dir}/disk:/pg/data`], labels })).toBe("");
});

test("two programs keep their own directories in a shared volume", async () => {
  await start("pg:17");
  fill("a/data");
  await start("other:1", { name: "other", beside: "db" });
  fill("a/other");
  expect(await refusalOf("pg:17")).toBe("");
});

test.each(["a:/pg", "a:/pg/data"])(
  "a new name with another image does not start empty beside %s",
  async (mount) => {
    await start("pg:17", { mounts: [mount] });
    fill(mount === "a:/pg" ? "a/data" : "a");
    const renamed = { name: "other", mounts: [mount] };
    expect(await refusalOf("other:1", renamed)).toContain("which is empty, but the data is in");
    expect(await start("other:1", { ...renamed, isStateful: false })).toContain("the data is in");
  },
);

test("PGDATA must be in a mount, unless the image has no such variable", async () => {
  const Env = ["PGDATA=/pgdata"];
  expect(await refusalOf("pg:17", { Env })).toContain("PGDATA is /pgdata, which is in no volume");
  expect(await refusalOf("pg:17", { Env, mounts: ["a:/pgdata/"] })).toBe("");
  expect(await refusalOf("web:1", { Env })).toBe("");
  expect(await refusalOf("pg:17", { Env, Args: ["pg_dump"] })).toBe("");
});

test("a former name returns on the directory that its successor has used", async () => {
  await start("pg:17");
  fill("a/data");
  fill("a/18/docker");
  await start("pg:18", { name: "pg" });
  expect(await refusalOf("pg:17")).toContain("which the service has left");
  expect(await refusalOf("pg:18")).toBe("");
});

test("tasks that are not stateful report the data that they have left until the spec names a directory", async () => {
  const options = { isStateful: false, isKept: true } as const;
  expect(await start("pg:17", options)).toBeUndefined();
  fill("a/data");
  expect(await start("pg:18", options)).toContain("/pg/18/docker, which is empty");
  fill("a/18/docker");
  expect(await start("pg:18", options)).toContain(`earlier data is in ${join(dir, "a/data")} `);
  expect(await start("pg:17", options)).toContain("/pg/data, which the service has left");
  expect(await start("pg:17", options)).toContain(`is in ${join(dir, "a/18/docker")} `);
  expect(await start("pg:17", { ...options, Env: ["PGDATA=/pg/data"] })).toBeUndefined();
  expect(await start("pg:17", options)).toBeUndefined();
});

test("a slot goes on with its PGDATA outside the mounts only if it has run that way", async () => {
  const Env = ["PGDATA=/pgdata"];
  await start("pg:17", { Env, mounts: ["a:/pgdata"], isKept: true });
  expect(await refusalOf("pg:17", { Env })).toContain("in no volume");
  await start("pg:17", { Env, isStateful: false, isKept: true });
  expect(await refusalOf("pg:17", { Env })).toBe("");
});

test("a stateful task waits while its former data directory cannot be read", async () => {
  await start("pg:17");
  mkdirSync(join(dir, "a"));
  symlinkSync("data", join(dir, "a/data"));
  expect(await refusalOf("pg:18")).toContain(
    `cannot check the data directory ${dir}/a/data: ELOOP`,
  );
  expect(await refusalOf("pg:18", { isStateful: false })).toBe("");
});

test.each([
  ["another subpath", "a:/data:one", () => "a:/data:two", "a/two"],
  ["the whole volume", "a:/data:one", () => "a:/data", "a"],
  ["a host directory", "a:/data", () => `${dir}/host:/data`, "host"],
])("a restored state does not take a database back from %s", async (_, former, later, files) => {
  const on = (mount: string, specVersion: number) => ({ mounts: [mount], specVersion });
  await start("db:1", on(former, 10));
  await start("db:1", on(later(), 20));
  fill(files);
  for (const version of [10, 30])
    expect(await refusalOf("db:1", on(former, version))).toContain(join(dir, files));
  expect(await refusalOf("db:1", on(later(), 12))).toBe("");
  const other = { ...on(former, 11), labels: { "shoal.start-on": "/x" } };
  expect(await refusalOf("db:1", other)).toContain("shoal.start-on=/x,/data db");
  const labels = { "shoal.start-on": "/x,/data" };
  expect(await refusalOf("db:1", on(former, 11))).not.toBe("");
  expect(await refusalOf("db:1", { ...on(former, 11), labels })).toBe("");
  expect(await refusalOf("db:1", on(later(), 40))).toBe("");
});

test.each([
  ["a:/pg", "a/data"],
  ["a:/pg", "a"],
  ["a:/var/lib/postgresql/data", "a"],
  ["a:/var/lib/postgresql/data", "a/pgdata"],
  ["a:/var/lib/postgresql/17", "a/docker"],
  ["a:/var/lib/postgresql/17/docker", "a"],
])(
  "an image that moves the data directory is refused %s, which has %s from another node",
  async (mount, data) => {
    fill(data);
    const mounts = [mount];
    expect(
      await refusalOf("pg:18", { mounts, Args: ["psql"], name: "client", isStateful: false }),
    ).toBe("");
    rmSync(join(dir, "agent"), { recursive: true, force: true });
    expect(await refusalOf("pg:18", { mounts })).toContain(`the data is in ${join(dir, data)} `);
    expect(await start("pg:18", { mounts, isStateful: false })).toContain("which is empty");
  },
);

test("a database that has come from another node starts with its own image", async () => {
  fill("a/data");
  await refusalOf("pg:18");
  expect(await refusalOf("pg:17")).toBe("");
});

test.each([
  ["pg:17", "a/18/docker", true],
  ["pg:18", "a/data", true],
  ["pg:18", "a/18/docker", false],
])("%s comes from another node, where %s was used last", async (image, latest, isRefused) => {
  for (const path of ["a/data", "a/18/docker"]) {
    fill(`${path}/global`);
    const control = join(dir, path, "global/pg_control");
    writeFileSync(control, "");
    utimesSync(control, 0, path === latest ? 2_000 : 1_000);
  }
  const text = `which the service has left, but the data is in ${join(dir, latest)} `;
  expect((await refusalOf(image)).includes(text)).toBe(isRefused);
  expect(await refusalOf(latest === "a/data" ? "pg:17" : "pg:18")).toBe("");
});

test("the former image starts again after an upgrade that has failed on its own node", async () => {
  await start("pg:17", { end: "stop", finishedAtMs: 2_000_000 });
  for (const [path, atS] of [
    ["a/data", 2_000],
    ["a/18/docker", 3_000],
  ] as const) {
    fill(`${path}/global`);
    writeFileSync(join(dir, path, "global/pg_control"), "");
    utimesSync(join(dir, path, "global/pg_control"), 0, atS);
  }
  expect(await refusalOf("pg:17", { name: "renamed" })).toBe("");
});

test.each([false, true])(
  "a failed upgrade has run the former server, unless another node may have (%p)",
  async (isShared) => {
    using _ = spyOn(markers, "isOnLocalDisk").mockResolvedValue(!isShared);
    const mounts = [`${join(dir, "a")}:/pg`];
    fill("a/data");
    await start("pg:17", { mounts, end: "stop", finishedAtMs: 2_000_000 });
    for (const path of ["a/data", "a/18/docker"]) {
      fill(`${path}/global`);
      writeFileSync(join(dir, path, "global/pg_control"), "");
    }
    utimesSync(join(dir, "a/18/docker/global/pg_control"), 0, Date.now() / 1_000 + 30);
    expect((await refusalOf("pg:17", { mounts, name: "renamed" })) !== "").toBe(isShared);
  },
);

/** Leaves the files of a server that has run. */
function serve(path: string, file = "postmaster.opts"): void {
  fill(path);
  writeFileSync(join(dir, path, file), "");
}

const movedTo = (path: string) => `is empty, but a database's files are in ${join(dir, path)} `;

describe.each([true, false])("a job moves the files of a database (stateful: %p)", (isStateful) => {
  const kinds: [string, string, Options, string][] = [
    ["an image's PGDATA", "pg:17", {}, "postmaster.opts"],
    ["a spec's PGDATA", "pg:18", { Env: ["PGDATA=/pg/data"] }, "postmaster.opts"],
    ["--datadir", "db:1", { Args: ["--datadir=/pg/data"] }, "ibdata1"],
    ["--dbpath", "db:1", { Args: ["--dbpath", "/pg/data"] }, "WiredTiger"],
  ];
  for (const place of ["its node", "another node", "a host directory"])
    test.each(kinds)(`from %s, on ${place}`, async (_, image, spec, file) => {
      const source = place === "a host directory" ? join(dir, "a") : "a";
      const options = { ...spec, isStateful, mounts: [`${source}:/pg`] };
      serve("a/data", file);
      await start(image, options);
      mkdirSync(join(dir, "a/next"));
      renameSync(join(dir, "a/data"), join(dir, "a/next/db"));
      if (place === "another node") rmSync(join(dir, "agent"), { recursive: true, force: true });
      for (const name of ["db", "renamed"])
        expect(await refusalOf(image, { ...options, name })).toContain(movedTo("a/next/db"));
      const labels = { "shoal.start-on": "/pg/data" };
      expect(await refusalOf(image, { ...options, labels })).toBe("");
      renameSync(join(dir, "a/next/db"), join(dir, "a/data"));
      expect(await refusalOf(image, options)).toBe("");
    });

  test("and the next version starts on them before the former one returns", async () => {
    const on = (path: string) => ({ Env: [`PGDATA=/pg/${path}`], isStateful });
    serve("a/v16");
    await start("pg:17", on("v16"));
    renameSync(join(dir, "a/v16"), join(dir, "a/v17"));
    await start("pg:17", on("v17"));
    expect(await refusalOf("pg:17", { ...on("v16"), specVersion: 2 })).toContain(movedTo("a/v17"));
  });
});

describe.each([
  ["pg:17", "/pg/data", "postmaster.opts", true],
  ["db:1", "/var/lib/mysql", "ibdata1", true],
  ["db:1", "/data/db", "WiredTiger", false],
  ["redis:8", "/srv/data", "dump.rdb", true],
])("the volume of %s leaves %s", (image, path, file, isStateful) => {
  test.each([`${path}x`, dirname(path)])("for %s", async (target) => {
    serve("a", file);
    await start(image, { mounts: [`a:${path}`], isStateful });
    const mounts = [`a:${target}`];
    expect(await refusalOf(image, { mounts, isStateful })).toContain(
      `${path} would be empty, because its files are now mounted at ${target}:`,
    );
    expect(await refusalOf(image, { mounts, name: "backup", Args: ["cron"] })).toBe("");
    expect(await refusalOf(image, { mounts: [`a:${path}`] })).toBe("");
    expect(await refusalOf(image, { mounts, labels: { "shoal.start-on": path } })).toBe("");
  });
});

test("a forced rollback takes back a PGDATA that the spec has added", async () => {
  fill("a/data");
  await start("pg:17");
  await start("pg:17", { Env: ["PGDATA=/pg/other"], isKept: true });
  fill("a/other");
  expect(await refusalOf("pg:17")).toContain("which the service has left");
  expect(await refusalOf("pg:17", { rollback: "manual" })).toBe("");
});

test.each([
  ["a/data", [], ["PGDATA=/pg/data/pgdata"], "is empty"],
  ["a/data/pgdata", ["PGDATA=/pg/data/pgdata"], [], "has no database"],
])(
  "a database in %s does not get a directory inside or around it",
  async (path, from, Env, text) => {
    serve(path);
    await start("pg:17", { Env: from });
    expect(await refusalOf("pg:17", { Env })).toContain(
      `${text}, but a database's files are in ${join(dir, path)} `,
    );
    expect(await refusalOf("pg:17", { Env: from })).toBe("");
  },
);

test("no rollback takes back a PGDATA in another volume", async () => {
  const mounts = ["a:/pg", "b:/fast"];
  fill("a/data");
  await start("pg:17", { mounts });
  await start("pg:17", { mounts, Env: ["PGDATA=/fast"], isKept: true });
  fill("b");
  expect(await refusalOf("pg:17", { mounts, rollback: "manual" })).toContain("has left");
});

test("a running sidecar does not hide that the files have been moved", async () => {
  const options = { isStateful: false };
  serve("a/data");
  await start("pg:17", options);
  await start("db:1", { name: "backup", Args: ["cron"] });
  renameSync(join(dir, "a/data"), join(dir, "a/old"));
  expect(await refusalOf("pg:17", { ...options, beside: "backup" })).toContain(movedTo("a/old"));
});

test.each<[string, Options, string]>([
  ["a template", { Env: ["PGDATA=/pg/{{.Task.Slot}}"] }, "postmaster.opts"],
  ["a shell's variable", { Args: ["sh", "-c", "mongod --dbpath /pg/$N"] }, "WiredTiger"],
])("a database whose directory comes from %s starts on its files", async (_, options, file) => {
  serve("a/1", file);
  expect(await refusalOf("db:1", options)).toBe("");
});

test("a database starts again on the directory that its configuration file names", async () => {
  await start("pg:17", { end: "stop", finishedAtMs: Date.now() + 60_000 });
  serve("a/own");
  writeFileSync(join(dir, "a/own/postmaster.opts"), 'postgres "-D" "/pg/own"');
  expect(await refusalOf("pg:17")).toBe("");
});

test("files that are moved while their server runs are noticed", async () => {
  await start("pg:17", { end: "stop", finishedAtMs: Date.now() + 60_000 });
  serve("a/old");
  expect(await refusalOf("pg:17")).toContain(movedTo("a/old"));
});

test("a physical backup of MariaDB is not a new server's former data", async () => {
  for (const file of ["ibdata1", "xtrabackup_checkpoints"]) serve("a/backup", file);
  expect(await refusalOf("db:1", { Args: ["--datadir=/pg/data"] })).toBe("");
});

test("a new database starts beside the directory of another, or one that its spec has given up", async () => {
  serve("a/data");
  await start("pg:17");
  expect(await refusalOf("pg:17", { name: "other", Env: ["PGDATA=/pg/second"] })).toBe("");
  expect(await refusalOf("pg:17", { Env: ["PGDATA=/pg/new"] })).toBe("");
});

test("a base backup beside a new database is not its former data", async () => {
  for (const path of ["a/backups/base", "b"]) fill(path);
  expect(await refusalOf("pg:18", { mounts: ["a:/pg", "b:/var/lib/postgresql/backups"] })).toBe("");
});

test.each<[string, string, Options, boolean]>([
  ["an empty volume", "b:/app/up", {}, true],
  ["a missing host directory", "/no/such/directory:/app/up", {}, true],
  ["a volume with files", "c:/app/up", {}, false],
  ["an empty volume at an unused path", "b:/app/new", {}, false],
  ["a volume for logs", "b:/app/logs", {}, false],
  [
    "a volume that the user confirms",
    "b:/app/up",
    { labels: { "shoal.start-on": "/app/up" } },
    false,
  ],
])("a stateful task gets %s inside its own", async (_, mount, options, isRejected) => {
  for (const path of ["a/up", "a/logs", "c"]) fill(path);
  await start("app:1", { mounts: ["a:/app"] });
  const text = await refusalOf("app:1", { mounts: ["a:/app", mount], specVersion: 2, ...options });
  if (isRejected) expect(text).toContain(`would hide the files in ${join(dir, "a/up")}`);
  else expect(text).toBe("");
});
