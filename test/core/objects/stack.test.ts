import { expect, test } from "bun:test";
import {
  REVISIONS_MAX,
  STACK_LENGTH_MAX,
  type StackRevision,
  withRevision,
} from "../../../core/objects/stack.ts";
import { stackDraft } from "../store/objects.ts";

const model = stackDraft("k").revisions[0]?.model ?? expect.unreachable();
const revision = (text: string) => ({
  atMs: 1,
  files: [{ name: "a", text }],
  model,
  images: {},
});

test("withRevision() keeps counting revisions and retains the newest ones", () => {
  let revisions: StackRevision[] = [];
  for (let i = 0; i < REVISIONS_MAX + 3; i += 1) revisions = withRevision(revisions, revision(""));
  expect(revisions.map(({ number }) => number)).toEqual([4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
});

test("withRevision() retains fewer large revisions, but always the newest", () => {
  const half = "x".repeat(STACK_LENGTH_MAX / 2 - 1_000);
  let revisions: StackRevision[] = [];
  for (let i = 0; i < 4; i += 1) revisions = withRevision(revisions, revision(half));
  expect(revisions.map(({ number }) => number)).toEqual([3, 4]);
  expect(JSON.stringify(revisions).length).toBeLessThan(STACK_LENGTH_MAX);
  const huge = withRevision(revisions, revision("x".repeat(2 * STACK_LENGTH_MAX)));
  expect(huge.map(({ number }) => number)).toEqual([5]);
});

test("withRevision() retains a revision that has worked only with manual changes", () => {
  let revisions = withRevision([], { ...revision(""), outcome: "converged", hasConverged: true });
  revisions = withRevision(revisions, { ...revision(""), outcome: "converged", lastRan: {} });
  for (let i = 0; i < REVISIONS_MAX; i += 1)
    revisions = withRevision(revisions, { ...revision(""), outcome: "failed" });
  expect(revisions.map(({ number }) => number)).toEqual([1, 2, 5, 6, 7, 8, 9, 10, 11, 12]);
});
