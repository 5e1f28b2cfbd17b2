/**
 * Filters the local engine's containers and events for non-admin users. They see only containers that belong to tasks.
 * A user who is restricted to certain stacks sees only the task containers of those stacks.
 */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { TASK_ID_LABEL, TASK_NAME_LABEL } from "../../platform/host/engine-labels.ts";
import type { EngineStream } from "../../platform/engine/stream.ts";
import type { ClusterEvent } from "../../manager/cluster-events.ts";
import type { ApiDeps } from "../../node/lifecycle/node-api.ts";
import { type Caller, isInStackScope } from "../../specs/access.ts";

const SERVICE_ID_LABEL = "com.docker.swarm.service.id";
/**
 * The size limit of one engine event. Larger events are dropped, because an event must be buffered whole before it can
 * be filtered.
 */
const EVENT_BYTES_MAX = 1024 * 1024;
const LF = 0x0a;
/** Begins each record of application/json-seq (RFC 7464). */
const RECORD_SEPARATOR = 0x1e;

type Deps = Pick<ApiDeps, "logs">;

/** Returns true if a non-admin user may see this container of the local engine. */
export function isVisibleContainer(
  deps: Deps,
  { stacks }: Caller,
  names: readonly string[],
  labels: Labels,
): boolean {
  // Check the container's name as well as its labels. Labels alone prove nothing: `docker commit` copies a task's
  // labels into an image, and every container of that image inherits them.
  const name = labels[TASK_NAME_LABEL];
  const isTask = labels[TASK_ID_LABEL] !== undefined && name !== undefined;
  if (!isTask || !names.some((candidate) => candidate === name || candidate === `/${name}`))
    return false;
  return !stacks || isInStackScope((serviceLabelsOf(deps, labels) ?? labels)[STACK_LABEL], stacks);
}

/**
 * Returns the labels of the container's service. Returns undefined on a worker, or if both the task and the service
 * have been removed.
 */
function serviceLabelsOf(deps: Deps, labels: Labels): Labels | undefined {
  try {
    return deps.logs.readLocal((view) => {
      const service = view.service(labels[SERVICE_ID_LABEL] ?? "");
      const task = view.task(labels[TASK_ID_LABEL] ?? "");
      return task?.serviceLabels ?? (service && (service.spec.Labels ?? {}));
    });
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

/**
 * Returns true if a user who is restricted to `stacks` may see the event. Events of nodes, and of networks that belong
 * to no stack, are visible to every user.
 */
export function isVisibleEvent({ type, stack }: ClusterEvent, stacks: Caller["stacks"]): boolean {
  return type === "node" || (type === "network" && stack === "") || isInStackScope(stack, stacks);
}

const containerEventSchema = z.looseObject({
  Type: z.literal("container"),
  Actor: z.looseObject({ Attributes: z.record(z.string(), z.string()) }),
});

/** Returns the engine's event stream reduced to the events of containers that the caller may see. */
export function visibleEngineEvents(
  deps: Deps,
  caller: Caller,
  engine: EngineStream,
): EngineStream {
  let partialLine: Buffer = Buffer.alloc(0);
  const isVisible = (line: Buffer) => {
    const attributes = attributesOf(line);
    if (!attributes) return false;
    return isVisibleContainer(deps, caller, [attributes["name"] ?? ""], attributes);
  };
  const read: EngineStream["read"] = async (idleMs) => {
    for (;;) {
      const chunk = await engine.read(idleMs);
      if (!chunk) return undefined;
      partialLine = Buffer.concat([partialLine, chunk]);
      const visibleLines: Buffer[] = [];
      for (let end = partialLine.indexOf(LF); end !== -1; end = partialLine.indexOf(LF)) {
        const line = partialLine.subarray(0, end + 1);
        partialLine = partialLine.subarray(end + 1);
        if (isVisible(line)) visibleLines.push(line);
      }
      // Drop an oversized line. Its remainder arrives later and is dropped too, because it is not valid JSON.
      if (partialLine.length > EVENT_BYTES_MAX) partialLine = Buffer.alloc(0);
      if (visibleLines.length > 0) return Buffer.concat(visibleLines);
    }
  };
  return { ...engine, read };
}

/**
 * Parses one line of the engine's event stream. For a container event, returns the container's name and labels.
 * Otherwise returns undefined.
 */
function attributesOf(line: Buffer): Labels | undefined {
  const text = line.subarray(line[0] === RECORD_SEPARATOR ? 1 : 0).toString();
  return containerEventSchema.safeParse(parseJson(text)).data?.Actor.Attributes;
}
