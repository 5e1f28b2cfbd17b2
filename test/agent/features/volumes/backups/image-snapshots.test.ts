/** Which layers a backup of the cluster state saves, and which its retention removes. */
import { expect, test } from "bun:test";
import { blobsToSave } from "../../../../../agent/features/volumes/backups/image-backup.ts";
import { unneededSnapshots } from "../../../../../agent/features/volumes/backups/image-snapshots.ts";

/** A letter stands for a blob. */
const hex = (letter: string) => letter.repeat(64);
const blob = (letter: string, size = 1) => ({ digest: `sha256:${hex(letter)}`, size });
const layers = (letters: string, ...more: string[]) => [
  "kind=layers",
  ...letters.split("").map((it) => `blob=${hex(it)}`),
  ...more,
];
const index = (letters: string) => [
  "kind=layer-index",
  `index=${letters}`,
  `blobs=${letters.replace(/./g, (it) => `${it.repeat(8)}~`).slice(0, -1)}`,
];
const state = (key?: string) => ["kind=cluster", ...(key ? [`index=${key}`] : [])];
const listing = (...all: string[][]) => all.map((tags, atMs) => ({ id: `${atMs}`, atMs, tags }));
const removed = (...all: string[][]) => unneededSnapshots(listing(...all)).map(({ atMs }) => atMs);

test("a snapshot stays while it is the latest with a blob that any kept state needs", () => {
  const history = [layers("ab"), index("ab"), layers("c"), index("ac")];
  expect(removed(...history, state("ab"), state("ac"))).toEqual([]);
  expect(removed(...history, state("ac"))).toEqual([1]);
  expect(removed(...history, state("ab"))).toEqual([2, 3]);
  expect(removed(...history, layers("a"), state("ac"))).toEqual([0, 1]);
  expect(removed(...history, state("none"))).toEqual([0, 1, 2, 3]);
});

test("a layer that was saved only after a state still stays for it", () => {
  expect(removed(index("a"), state("a"), layers("a"), state("none"))).toEqual([]);
});

test("a state without an index keeps all earlier snapshots", () => {
  expect(removed(layers("a"), state(), layers("b"), state("none"))).toEqual([2]);
  expect(removed(layers("a"), state("gone"))).toEqual([]);
});

test("neither an incomplete snapshot nor a similar digest replaces a blob", () => {
  const similar = ["kind=layers", `blob=${"a".repeat(63)}b`];
  expect(removed(layers("a"), layers("a", "incomplete"), similar, index("a"), state("a"))).toEqual([
    1,
  ]);
  expect(blobsToSave([blob("a")], listing(layers("a", "incomplete")))).toEqual([blob("a")]);
  const repaired = listing(layers("a")).map((it) => ({ ...it, isRewritten: true }));
  expect(blobsToSave([blob("a")], repaired)).toEqual([blob("a")]);
});

test("a mostly unneeded snapshot is replaced, but only together with a new blob", () => {
  const saved = listing(layers("ab", "bytes=10"), layers("cd", "bytes=10"));
  const needed = [blob("a", 4), blob("c", 5)];
  expect(blobsToSave(needed, saved)).toEqual([]);
  expect(blobsToSave([...needed, blob("e")], saved)).toEqual([blob("e"), blob("a", 4)]);
});
