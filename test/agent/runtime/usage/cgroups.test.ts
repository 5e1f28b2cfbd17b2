/** Tests which cgroup files are read for a container on each kind of host, and how they are parsed. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  bytesOfDisks,
  containerCounters,
  containerGroups,
  groupOf,
  type Hierarchies,
  readHierarchies,
} from "../../../../agent/runtime/usage/cgroups.ts";

const ID = "c0ffee";
const dir = mkdtempSync(join(tmpdir(), "shoal-groups-"));
afterAll(() => rmSync(dir, { recursive: true }));

const V1 = `
33 32 0:30 / /sys/fs/cgroup/cpu,cpuacct rw,nosuid shared:9 - cgroup cgroup rw,cpu,cpuacct
36 32 0:33 / /sys/fs/cgroup/memory rw,nosuid - cgroup cgroup rw,memory
42 32 0:39 / /sys/fs/cgroup/unified rw,nosuid - cgroup2 cgroup2 rw,nsdelegate`;
const V2 = "24 22 0:22 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw";
/** The mounts of a host that is itself a container. */
const INNER = "24 22 0:22 /lxc/h1 /sys/fs/cgroup rw - cgroup2 cgroup2 rw";

test.each([
  ["version 1, cgroupfs", V1, `4:memory:/docker/${ID}\n0::/`, `memory/docker/${ID}`, false],
  [
    "version 1, systemd",
    V1,
    `4:memory:/system.slice/docker-${ID}.scope\n0::/system.slice`,
    `memory/system.slice/docker-${ID}.scope`,
    false,
  ],
  ["version 2, cgroupfs", V2, `0::/docker/${ID}`, `docker/${ID}`, true],
  [
    "version 2, a parent with a colon",
    V2,
    `0::/a:b/docker-${ID}.scope`,
    `a:b/docker-${ID}.scope`,
    true,
  ],
  ["version 2, below a root", INNER, `0::/lxc/h1/docker/${ID}`, `docker/${ID}`, true],
])("finds a container's cgroup: %s", (_name, mounts, groups, path, isUnified) => {
  expect(groupOf(readHierarchies(mounts), groups, "memory")).toEqual({
    dir: join("/sys/fs/cgroup", path),
    isUnified,
  });
});

test.each([
  ["Docker-in-Docker", V2, `0::/docker/${ID}/init`, `docker/${ID}`],
  ["systemd", V2, `0::/a.slice/docker-${ID}.scope/init.scope`, `a.slice/docker-${ID}.scope`],
  ["cgroup v1", V1, `5:pids:/\n4:memory:/docker/${ID}/a/docker/${ID}\n0::/`, `memory/docker/${ID}`],
  ["no child cgroup", V2, `0::/docker/${ID}`, `docker/${ID}`],
])("a process in a child cgroup is counted with its container: %s", (_name, mounts, text, path) => {
  const group = groupOf(readHierarchies(mounts), containerGroups(text, ID), "memory");
  expect(group?.dir).toBe(join("/sys/fs/cgroup", path));
});

/** Uses this process as the container, with its cgroup files faked in the test directory. */
function count(controllers: readonly string[], files: Record<string, string>) {
  const hierarchies: Hierarchies = new Map(
    controllers.map((name) => [name, { at: join(dir, name || "unified"), root: "/" }]),
  );
  const groups = readFileSync("/proc/self/cgroup", "utf8");
  for (const [name, text] of Object.entries(files)) {
    const [controller = "", file = ""] = name.split("/");
    const group = groupOf(hierarchies, groups, controller)?.dir ?? "";
    mkdirSync(group, { recursive: true });
    writeFileSync(join(group, file), text);
  }
  return containerCounters(hierarchies, { id: "", pid: process.pid });
}

test("reads the counters of cgroup v2", () => {
  expect(
    count([""], {
      "cpu/cpu.stat": "usage_usec 2500000\nuser_usec 1\n",
      "memory/memory.current": "5000\n",
      "memory/memory.stat": "anon 1\ninactive_file 2000\n",
      "memory/memory.max": "max\n",
      "io/io.stat": "8:0 rbytes=100 wbytes=20 rios=1 wios=1\n8:16 rbytes=3 wbytes=0\n",
    }),
    // There are no network bytes, because the process shares the reader's network namespace.
  ).toEqual({ cpuSeconds: 2.5, memoryBytes: 3000, diskBytes: 123 });
});

test.skipIf(!readFileSync("/proc/self/cgroup", "utf8").includes("memory"))(
  "reads the counters of cgroup v1",
  () => {
    expect(
      count(["cpuacct", "memory", "blkio"], {
        "cpuacct/cpuacct.usage": "2500000000\n",
        "memory/memory.usage_in_bytes": "5000\n",
        "memory/memory.stat": "inactive_file 1\ntotal_inactive_file 2000\n",
        "memory/memory.limit_in_bytes": "9000\n",
        "blkio/blkio.throttle.io_service_bytes":
          "8:0 Read 100\n8:0 Write 20\n8:0 Total 120\nTotal 120\n",
      }),
    ).toEqual({ cpuSeconds: 2.5, memoryBytes: 3000, memoryLimitBytes: 9000, diskBytes: 120 });
  },
);

test.each([
  ["1", "8:0 Read 7\n8:0 Write 5\n8:0 Total 12\n253:1 Read 7\n253:1 Write 5\nTotal 24\n"],
  ["2", "8:0 rbytes=7 wbytes=5 rios=1 wios=1\n7:0 253:1 rbytes=7 wbytes=5 rios=1 wios=1\n"],
])("cgroup v%s: I/O through a stacked device counts once", (_version, text) => {
  expect(bytesOfDisks(text, (device) => device === "253:1")).toBe(12);
  expect(bytesOfDisks(text, () => false)).toBe(24);
});

test("an exited process or a reused PID has no counters", () => {
  const hierarchies = readHierarchies(readFileSync("/proc/self/mountinfo", "utf8"));
  expect(containerCounters(hierarchies, { id: "f".repeat(64), pid: process.pid })).toBeUndefined();
  expect(containerCounters(hierarchies, { id: ID, pid: 2 ** 30 })).toBeUndefined();
});
