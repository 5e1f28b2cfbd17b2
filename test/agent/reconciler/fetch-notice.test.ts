import { expect, test } from "bun:test";
import { createFetchNotice } from "../../../agent/reconciler/fetch-notice.ts";
import type { TaskRecord } from "../../../agent/reconciler/task-step.ts";

function noticeOf(status: Pick<TaskRecord["status"], "state"> & { err?: string }) {
  const record: TaskRecord = { status: { atMs: 7, message: "preparing", ...status } };
  const all = new Map([["t", record]]);
  const report = (taskId: string, next: TaskRecord) => void all.set(taskId, next);
  const notice = createFetchNotice({ all, report }, "t", 0);
  return { notice, statusOf: () => all.get("t")?.status };
}

test("a task says that pulling image, and since when it waits", async () => {
  const { notice, statusOf } = noticeOf({ state: "preparing" });
  notice.begin();
  while (statusOf()?.err === undefined) await Bun.sleep(1);
  expect(statusOf()).toMatchObject({ atMs: 7, err: "pulling image" });
});

test("nothing is said when the image has come, or when there is more to say", async () => {
  const come = noticeOf({ state: "preparing" });
  come.notice.begin();
  come.notice.end();
  const further = noticeOf({ state: "ready" });
  further.notice.begin();
  const warned = noticeOf({ state: "preparing", err: "another volume" });
  warned.notice.begin();
  // All timers of before have had their turn.
  await Bun.sleep(20);
  expect(come.statusOf()?.err).toBeUndefined();
  expect(further.statusOf()?.err).toBeUndefined();
  expect(warned.statusOf()?.err).toBe("another volume");
});
