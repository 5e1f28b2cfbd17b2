import { expect, test } from "bun:test";
import { createFetchNotice } from "../../../../agent/runtime/reconciler/fetch-notice.ts";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";

function noticeOf(status: Pick<TaskRecord["status"], "state"> & { err?: string }) {
  const record: TaskRecord = { status: { atMs: 7, message: "preparing", ...status } };
  const all = new Map([["t", record]]);
  const report = (taskId: string, next: TaskRecord) => void all.set(taskId, next);
  const notice = createFetchNotice({ all, report }, "t", 0);
  return { notice, statusOf: () => all.get("t")?.status };
}

test("a slow pull is shown in the task's error, and keeps the status time", async () => {
  const { notice, statusOf } = noticeOf({ state: "preparing" });
  notice.begin();
  while (statusOf()?.err === undefined) await Bun.sleep(1);
  expect(statusOf()).toMatchObject({ atMs: 7, err: "pulling image" });
});

test("a rate limit is shown at once, until the pull begins", async () => {
  const limit = "registry rate limit: example.test responded with status 429";
  const { notice, statusOf } = noticeOf({ state: "preparing", err: "pulling image" });
  notice.end(limit);
  expect(statusOf()?.err).toBe(limit);
  notice.begin();
  while (statusOf()?.err === limit) await Bun.sleep(1);
  expect(statusOf()?.err).toBe("pulling image");
});

test("nothing is reported after the pull has finished, or over an existing warning", async () => {
  const come = noticeOf({ state: "preparing" });
  come.notice.begin();
  come.notice.end();
  const further = noticeOf({ state: "ready" });
  further.notice.begin();
  const warned = noticeOf({ state: "preparing", err: "another volume" });
  warned.notice.begin();
  // Wait until all the timers have fired.
  await Bun.sleep(20);
  expect(come.statusOf()?.err).toBeUndefined();
  expect(further.statusOf()?.err).toBeUndefined();
  expect(warned.statusOf()?.err).toBe("another volume");
});
