import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  type CleanerDeps,
  createCleaner,
} from "../../../../../agent/features/images/cleanup/cleaner.ts";
import { imageMatcher, neededReferences } from "../../../../../agent/specs/images/needed-images.ts";
import { createImageHold } from "../../../../../agent/runtime/reconciler/image-hold.ts";
import { DEFAULT_RESTIC_IMAGE } from "../../../../../core/objects/backup-labels.ts";
import { imageCleanupOf } from "../../../../../core/dispatcher/assignments.ts";
import { imageDirOf } from "../../../../../agent/platform/engine/image-dir.ts";
import { fullest } from "../../../../../agent/runtime/usage/host-counters.ts";
import {
  CLEANUP_DEFAULT_LABEL,
  type ImageCleanup,
  readImageCleanup,
} from "../../../../../core/objects/image-cleanup.ts";
import { aCluster, aNode, aService, aState } from "../../../../fixtures/cluster.ts";

const SETTINGS = { highPercent: 80, lowPercent: 60, minAgeMs: 0 };
const DIGEST = `sha256:${"a".repeat(64)}`;

/** Simulates a disk on which each image takes 10 %. The first image is the newest. */
function setUp(basePercent: number, names: string[], over: Partial<CleanerDeps> = {}) {
  const left = new Set(names);
  const info = { DockerRootDir: "/docker" };
  const messages: unknown[] = [];
  const note = (_fields: unknown, message?: unknown) => void messages.push(message);
  const clean = createCleaner({
    engine: {
      getJson: async (path) => {
        if (path === "/info") return info;
        if (path.startsWith("/containers")) return [];
        return [...left].map((Id) => ({
          Id,
          RepoTags: [Id],
          Created: -names.indexOf(Id),
          Size: 1,
        }));
      },
      request: async (path, request) => {
        if (path.startsWith("/distribution/"))
          return Response.json({}, { status: path.includes("public@") ? 200 : 401 });
        const Id = /^\/images\/(.*?)(?:\/json|\?.*)$/.exec(path)?.[1] ?? "";
        const exists = request?.method === "DELETE" ? left.delete(Id) : left.has(Id);
        return Response.json({ Id }, { status: exists ? 200 : 404 });
      },
    },
    askUnneeded: async (images) => ({ ids: images.map(({ id }) => id) }),
    holdImages: (work) => work([]),
    usedPercent: async () => basePercent + 10 * left.size,
    log: { info: () => {}, debug: () => {}, warn: note },
    ...over,
  });
  const check = async (settings: ImageCleanup = SETTINGS) => {
    await clean(settings, new AbortController().signal);
    return [...left];
  };
  return { check, messages, info };
}

test("removes nothing below the high watermark, and above it the oldest images down to the low one", async () => {
  expect(await setUp(35, ["d", "c", "b", "a"]).check()).toEqual(["d", "c", "b", "a"]);
  expect(await setUp(45, ["d", "c", "b", "a"]).check()).toEqual(["d"]);
});

test("follows the engine to another disk", async () => {
  const { check, info } = setUp(0, ["a"], {
    usedPercent: async (dir) => (dir === "/new" ? 90 : 0),
  });
  expect(await check()).toEqual(["a"]);
  info.DockerRootDir = "/new";
  expect(await check()).toEqual([]);
});

test("removes nothing if the leader cannot be asked", async () => {
  let hasLeader = false;
  const askUnneeded = async () =>
    hasLeader ? { ids: [] } : Promise.reject(new Error("no leader"));
  const { check } = setUp(85, ["a"], { askUnneeded });
  expect(await check().catch(String)).toBe("Error: no leader");
  hasLeader = true;
  expect(await check()).toEqual(["a"]);
});

test("keeps the image of a task that was assigned after the leader's response, and warns once", async () => {
  const { check, messages } = setUp(75, ["b", "a"], { holdImages: (work) => work(["a:latest"]) });
  expect(await check()).toEqual(["a"]);
  expect(await check({ ...SETTINGS })).toEqual(["a"]);
  expect(messages).toHaveLength(1);
  await check({ ...SETTINGS, highPercent: SETTINGS.highPercent - 1 });
  expect(messages).toHaveLength(2);
});

test("keeps an image until it has reached the minimum age", async () => {
  const { check, messages } = setUp(75, ["a"]);
  expect(await check({ ...SETTINGS, minAgeMs: 3_600_000 })).toEqual(["a"]);
  expect(messages).toEqual([]);
  await Bun.sleep(20);
  expect(await check({ ...SETTINGS, minAgeMs: 10 })).toEqual([]);
});

test("a task waits for its image only while a removal is in progress", async () => {
  const hold = createImageHold();
  const ensured: string[] = [];
  const images = hold.guard({ ensure: async ({ Image }) => void ensured.push(Image) });
  await images.ensure({ Image: "before" });
  hold.hold();
  const waiting = images.ensure({ Image: "during" });
  await Bun.sleep(5);
  expect(ensured).toEqual(["before"]);
  hold.release();
  await waiting;
  expect(ensured).toEqual(["before", "during"]);
});

test.each<[string, string[], boolean]>([
  ["nginx", ["nginx:latest"], true],
  ["docker.io/library/nginx:1", ["nginx:1"], true],
  ["nginx:1", ["nginx:2"], false],
  ["registry.test:5000/app", ["registry.test:5000/app:latest"], true],
  ["registry.test:5000/app:1", ["app:1"], false],
  [`app:1@${DIGEST}`, [`app@${DIGEST}`], true],
  [`app:1@${DIGEST}`, ["app:1"], true],
  [`app@${DIGEST}`, ["app:latest"], false],
  ["0123456789ab", [], true],
  ["sha256:0123456789abcdef", [], true],
])("the reference %s and an image named %j match: %p", (reference, names, expected) => {
  expect(imageMatcher([reference])({ id: "sha256:0123456789abcdef", names })).toBe(expected);
});

test("the images of backups are needed", () => {
  const labels = {
    "shoal.backup.repository": "/backups",
    "shoal.backup.password-secret": "password",
    "shoal.backup.image": "my-restic:1",
  };
  const { view } = aState({ services: [aService("db", { image: "db:1", labels })] });
  expect(neededReferences(view)).toEqual(new Set(["db:1", "my-restic:1", DEFAULT_RESTIC_IMAGE]));
});

test("the labels are validated", () => {
  const read = (labels: Record<string, string>) =>
    readImageCleanup(
      Object.fromEntries(
        Object.entries(labels).map(([key, value]) => [`shoal.image-cleanup${key}`, value]),
      ),
    );
  expect(readImageCleanup({ zone: "a" })).toBeUndefined();
  expect(read({ ".high": "85%" })).toEqual({ highPercent: 85, lowPercent: 75, minAgeMs: 300_000 });
  for (const high of ["", "0", "100", "-5", "8.5", "85 ", "0x10"]) {
    expect(read({ ".high": high }), high).toContain("from 1 to 99");
  }
  expect(read({ ".high": "80", ".low": "90" })).toContain("below the high watermark");
  expect(read({ ".high": "80", ".min-age": "-1s" })).toContain("not a duration");
  expect(read({ ".low": "50" })).toContain("needs a high watermark");
  expect(read({ "": "true" })).toContain("is unknown");
});

test("the scope recoverable removes only what a registry or the cluster has", async () => {
  const [stored, deleted] = ["shoal.internal/amd64/web:1", "shoal.internal/amd64/web:2"];
  const names = ["built:1", `private@${DIGEST}`, deleted, `public@${DIGEST}`, stored];
  const askUnneeded = async () => ({ ids: names, loadableIds: [stored] });
  const settings = { ...SETTINGS, isRecoverableOnly: true } as const;
  expect(await setUp(90, names, { askUnneeded }).check(settings)).toEqual(names.slice(0, 3));
  // With free space, only the copy of a stored image goes.
  expect(await setUp(0, names, { askUnneeded }).check(settings)).toEqual(names.slice(0, 4));
});

test("a cluster's default applies to the nodes that know the scope, unless their labels differ", () => {
  const { spec } = aCluster();
  const cluster = aCluster({ spec: { ...spec, Labels: { [CLEANUP_DEFAULT_LABEL]: "true" } } });
  const { view } = aState({ cluster });
  const settingsOf = (level: number, labels: Record<string, string> = {}) =>
    imageCleanupOf(view, { ...aNode({ id: "n1", labels }), level });
  expect(settingsOf(4)).toMatchObject({ highPercent: 85, isRecoverableOnly: true });
  expect(settingsOf(4, { "shoal.image-cleanup.high": "70" })).toMatchObject({
    highPercent: 70,
    isRecoverableOnly: true,
  });
  expect(settingsOf(4, { "shoal.image-cleanup.high": "off" })).toBeUndefined();
  expect(settingsOf(3)).toBeUndefined();
  expect(settingsOf(3, { "shoal.image-cleanup.scope": "all" })).toEqual({
    highPercent: 85,
    lowPercent: 75,
    minAgeMs: 300_000,
  });
});

test("images are measured in containerd's directory, and alerts use the fuller disk", () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-containerd-"));
  const system = { socket: dir, config: join(dir, "config.toml"), root: dir };
  const info = {
    DockerRootDir: "/docker",
    DriverStatus: [["driver-type", "io.containerd.snapshotter.v1"]],
  };
  const at = (Address: string) => imageDirOf({ ...info, Containerd: { Address } }, system);
  try {
    expect(imageDirOf({ DockerRootDir: "/docker" }, system)).toBe("/docker");
    expect([imageDirOf(info, system), at("/run/containerd/containerd.sock")]).toEqual([dir, dir]);
    expect(at("/var/run/docker/containerd/containerd.sock")).toBe("/docker");
    writeFileSync(system.config, `#root = "/x"\nroot = "${tmpdir()}"\n[plugins.a]\nroot = "/y"\n`);
    expect(imageDirOf(info, system)).toBe(tmpdir());
  } finally {
    rmSync(dir, { recursive: true });
  }
  const small = { sizeBytes: 10, freeBytes: 1 };
  expect(fullest([{ sizeBytes: 4, freeBytes: 1 }, undefined, small])).toBe(small);
});
