import { expect, test } from "bun:test";
import {
  type CleanerDeps,
  createCleaner,
} from "../../../../../agent/features/images/cleanup/cleaner.ts";
import { imageMatcher, neededReferences } from "../../../../../agent/specs/images/needed-images.ts";
import { createImageHold } from "../../../../../agent/runtime/reconciler/image-hold.ts";
import { DEFAULT_RESTIC_IMAGE } from "../../../../../core/objects/backup-labels.ts";
import { readImageCleanup } from "../../../../../core/objects/image-cleanup.ts";
import { aService, aState } from "../../../../fixtures/cluster.ts";

const SETTINGS = { highPercent: 80, lowPercent: 60, minAgeMs: 0 };
const DIGEST = `sha256:${"a".repeat(64)}`;

/** Simulates a disk on which each image takes 10 %. The first image is the newest. */
function setUp(basePercent: number, names: string[], over: Partial<CleanerDeps> = {}) {
  const left = new Set(names);
  const messages: unknown[] = [];
  const note = (_fields: unknown, message?: unknown) => void messages.push(message);
  const clean = createCleaner({
    engine: {
      getJson: async (path) => {
        if (path === "/info") return { DockerRootDir: "/docker" };
        if (path.startsWith("/containers")) return [];
        return [...left].map((Id) => ({
          Id,
          RepoTags: [Id],
          Created: -names.indexOf(Id),
          Size: 1,
        }));
      },
      request: async (path, request) => {
        const Id = path.split(/[/?]/)[2] ?? "";
        const exists = request?.method === "DELETE" ? left.delete(Id) : left.has(Id);
        return Response.json({ Id }, { status: exists ? 200 : 404 });
      },
    },
    askUnneeded: async (images) => images.map(({ id }) => id),
    holdImages: (work) => work([]),
    usedPercent: async () => basePercent + 10 * left.size,
    log: { info: () => {}, debug: () => {}, warn: note },
    ...over,
  });
  const check = async (settings = SETTINGS) => {
    await clean(settings, new AbortController().signal);
    return [...left];
  };
  return { check, messages };
}

test("removes nothing below the high watermark, and above it the oldest images down to the low one", async () => {
  expect(await setUp(35, ["d", "c", "b", "a"]).check()).toEqual(["d", "c", "b", "a"]);
  expect(await setUp(45, ["d", "c", "b", "a"]).check()).toEqual(["d"]);
});

test("removes nothing if the leader cannot be asked", async () => {
  let hasLeader = false;
  const askUnneeded = async () => (hasLeader ? [] : Promise.reject(new Error("no leader")));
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
