/** Collects the logs of a stack's services in one request, as records that name their task and node. */
import { shownSlot } from "../../../../core/objects/task.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { STDERR } from "../../../platform/engine/frames.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import { collectLogs, type LogCollection, type LogDeps, type LogRequest } from "./collect.ts";
import { recordTime, TIME_LENGTH } from "./record.ts";
import type { LogItem, LogTaskRef } from "./render.ts";
import { createResume } from "./resume.ts";

const NAMES_MAX = 10_000;

type TaskNames = { Service: string; Task: string; TaskID: string; Node: string };
export type StackLogLine = TaskNames & { Time: string; Stream: "stdout" | "stderr"; Text: string };
/** `Warning` reports a part of the log that is delayed. `Error` ends an incomplete log. */
export type StackLogRecord = StackLogLine | { Warning: string } | { Error: string };

/**
 * Collects the existing lines, merged by time. With `follow`, a second collection then resumes each task after its
 * last line. A single followed collection would deliver the existing lines node by node.
 */
export async function collectStackLogs(deps: LogDeps, request: LogRequest): Promise<LogCollection> {
  if (!request.follow || request.tail === 0) return collectLogs(deps, request);
  const resume = createResume();
  let current = await collectLogs(deps, { ...request, follow: false }, resume);
  let [isFollowing, isClosed] = [false, false];
  return {
    next: async () => {
      if (isFollowing) return current.next();
      // The second collection reports and retries the nodes that the first one missed.
      const lines = (await current.next())?.filter(({ type }) => type === "line");
      if (isClosed || (lines && lines.length > 0)) return lines;
      current.close();
      current = await collectLogs(deps, request, resume);
      isFollowing = true;
      if (isClosed) current.close();
      return current.next();
    },
    close: () => {
      isClosed = true;
      current.close();
    },
  };
}

/** Returns a function that renders log items as lines of JSON. */
export function createStackLogRenderer(deps: LogDeps): (items: readonly LogItem[]) => Uint8Array {
  // The names are remembered because a task's last lines can arrive after its removal.
  const known = createRecent<TaskNames>(NAMES_MAX);
  const hostOf = (nodeId: string) => deps.readLocal((view) => hostnameOf(view, nodeId));
  const lookUp = ({ taskId, serviceId, nodeId }: LogTaskRef): TaskNames => {
    const [task, service] = deps.readLocal(
      (view) => [view.task(taskId), view.service(serviceId)] as const,
    );
    const [Service, Node] = [task?.serviceName ?? service?.spec.Name ?? serviceId, hostOf(nodeId)];
    const names = {
      Service,
      Task: `${Service}.${task ? (shownSlot(task) ?? Node) : taskId}`,
      TaskID: taskId,
      Node,
    };
    known.set(taskId, names);
    return names;
  };
  const recordOf = (item: LogItem): StackLogRecord => {
    if (item.type === "notice") {
      const reasons = item.reasons.join(", ").replaceAll(/(?<=\bnode )\w+/g, hostOf);
      const text = `Some logs are missing: ${reasons}`;
      return item.isLast ? { Error: text } : { Warning: text };
    }
    const { record, ref } = item;
    const Time = recordTime(record);
    const text = Buffer.from(record.payload.subarray(Time === "" ? 0 : TIME_LENGTH + 1)).toString();
    return {
      Time,
      ...(known.get(ref.taskId) ?? lookUp(ref)),
      Stream: record.stream === STDERR ? "stderr" : "stdout",
      Text: text.replace(/\r?\n$/, ""),
    };
  };
  return (items) =>
    Buffer.from(items.map((item) => `${JSON.stringify(recordOf(item))}\n`).join(""));
}
