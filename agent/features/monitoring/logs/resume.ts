/** Tracks where each task's log resumes when its stream is reopened, so that no line is delivered twice. */
import type { LogTask } from "../../../../net/rpc/methods.ts";
import { sinceOfTime } from "./record.ts";
import type { LogTaskRef } from "./render.ts";

/** A task's log request, and the IDs that label its lines. */
export type RequestedTask = { ref: LogTaskRef; wish: LogTask };

export type Resume = {
  /** Returns whether the line has not been delivered before, and records its time. */
  isNew(taskId: string, time: string): boolean;
  /** Returns the request that resumes the task's log after its last delivered line. */
  after(task: RequestedTask): RequestedTask;
  forget(taskId: string): void;
};

export function createResume(): Resume {
  const beganAtMs = Date.now();
  const lastTimes = new Map<string, string>();
  /** For each task whose log stream was reopened, the timestamp of the last line delivered before the reopening. */
  const seenUntil = new Map<string, string>();
  return {
    isNew: (taskId, time) => {
      const until = seenUntil.get(taskId);
      if (until !== undefined && time !== "") {
        if (time <= until) return false;
        seenUntil.delete(taskId);
      }
      if (time > (lastTimes.get(taskId) ?? "")) lastTimes.set(taskId, time);
      return true;
    },
    after: (task) => {
      const { id, container, isTty, tail, since } = task.wish;
      const lastTime = lastTimes.get(id);
      if (lastTime !== undefined) {
        seenUntil.set(id, lastTime);
        return { ref: task.ref, wish: { id, container, isTty, since: sinceOfTime(lastTime) } };
      }
      // Repeating `tail=0` would skip the lines written while the stream was down, so ask for all lines since the
      // original request instead.
      if (tail === 0 && since === undefined) {
        return { ref: task.ref, wish: { id, container, isTty, since: String(beganAtMs / 1_000) } };
      }
      return task;
    },
    forget: (taskId) => {
      lastTimes.delete(taskId);
      seenUntil.delete(taskId);
    },
  };
}
