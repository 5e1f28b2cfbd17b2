/** What of the cluster's changes is worth telling later, as sentences. Pure but for what it counts. */
import { EVENT_TEXTS } from "../../core/frozen.ts";
import type { NodeId, UnixMs } from "../../core/ids.ts";
import type { Cluster } from "../../core/objects/cluster.ts";
import type { Service } from "../../core/objects/service.ts";
import { STACK_LABEL } from "../../core/objects/stack.ts";
import { shownSlot, type Task } from "../../core/objects/task.ts";
import type { Change } from "../../core/store/action.ts";
import type { JournalEntry } from "./entry.ts";
import { createRecent } from "../host/recent.ts";
import { type ClusterEvent, describeService } from "../manager/cluster-events.ts";
import { lastingFacts } from "./history.ts";
import { withWords } from "../specs/render/render.ts";
import { diffFields, type FieldChange } from "../stacks/diff.ts";

/** How many fields of one change are written out. */
const FIELDS_MAX = 12;
const VALUE_LENGTH_MAX = 200;
/** How long the failures of a service's tasks share one entry, which counts them. */
const FAILURES_PERIOD_MS = 60_000;
/** How many tasks are remembered whose end was told: their objects change afterwards, too. */
const TOLD_MAX = 10_000;

/** Fields that no entry names: a user never wrote them, or they are in the spec twice. */
const OWN_FIELDS = /^TaskTemplate\.(?:ForceUpdate$|ContainerSpec\.(?:PullOptions|EngineOptions))/;

/** Of creations, removals, nodes and leaders, which the cluster's events tell; specs of services `createTeller` has. */
export function entryOfEvent(event: ClusterEvent): JournalEntry | undefined {
  const { type, action, id, atMs, attributes, by } = event;
  // A node has no name before its first session.
  const name = attributes["name"] || id;
  const whose = {
    ...(event.stack === undefined ? {} : { stack: event.stack }),
    ...(by === undefined ? {} : { by }),
  };
  const entry = (text: string) => ({ atMs, type, id, name, text, ...factsOf(event), ...whose });
  if (action !== "update")
    return entry(action === "create" ? EVENT_TEXTS.created : EVENT_TEXTS.removed);
  const news = Object.entries(attributes).flatMap(([key, value]) => {
    const what = /^(.*)\.new$/.exec(key)?.[1];
    if (what === undefined || what === "reachability") return [];
    if (type === "service")
      return what === "updatestate" ? [`update ${value.replaceAll("_", " ")}`] : [];
    if (what === "leader") return value === "true" ? ["leads the managers"] : [];
    const old = attributes[`${what}.old`];
    return [`${what} ${old === undefined ? "" : `${old} → `}${value}`];
  });
  if (type === "stack") return entry(`revision ${attributes["revision"]}`);
  if (news.length > 0) return entry(news.join(", "));
  // Of a service's spec `createTeller` says more; a node's new role follows once its certificate has it.
  return by === undefined || type === "service" ? undefined : entry("settings changed");
}

/** Of what has no state that is told, such as secrets, nothing. */
function factsOf(event: ClusterEvent): Pick<JournalEntry, "was" | "is"> {
  const { action, attributes, told = {} } = event;
  const is = lastingFacts(told);
  if (Object.keys(is).length === 0) return {};
  if (action === "create") return { is };
  if (action === "remove") return { was: is };
  const old = Object.keys(is).flatMap((what) => {
    const value = attributes[`${what}.old`];
    return value === undefined ? [] : [[what, value] as const];
  });
  return { was: { ...is, ...Object.fromEntries(old) }, is };
}

/** Tells of changes of services' specs, and of tasks that failed or were started again. `hostname`: where known. */
export function createTeller(
  hostname: (nodeId: NodeId) => string | undefined = () => undefined,
): (change: Change) => JournalEntry | undefined {
  const told = createRecent<true>(TOLD_MAX);
  const toldStarts = createRecent<number>(TOLD_MAX);
  const failures = createRecent<{ atMs: UnixMs; count: number }>(TOLD_MAX);

  const hostOf = ({ nodeId }: Task) => nodeId && (hostname(nodeId) ?? nodeId);

  const entryOf = (task: Task, atMs: UnixMs, text: string): JournalEntry => ({
    atMs,
    type: "task",
    id: task.serviceId,
    name: `${task.serviceName}.${shownSlot(task) ?? hostOf(task) ?? "?"}`,
    text,
    stack: task.serviceLabels[STACK_LABEL] ?? "",
  });

  /** What its node did while it was on its own, at its time there. */
  const startedAgain = (task: Task): JournalEntry | undefined => {
    const { count = 0, atMs = 0, why } = task.status.startedAgain ?? {};
    if (count <= (toldStarts.get(task.id) ?? 0)) return undefined;
    toldStarts.set(task.id, count);
    const times = count === 1 ? "" : ` ${count} times`;
    const text = `started again${times} by its node, as no manager was in reach: ${why}`;
    return entryOf(task, atMs, text);
  };

  const failure = (task: Task): JournalEntry | undefined => {
    const { id, serviceId, status } = task;
    if ((status.state !== "failed" && status.state !== "rejected") || told.get(id))
      return undefined;
    told.set(id, true);
    // OOM kills are counted separately, so that other failures of the service do not hide them.
    const key = status.isOomKilled ? `${serviceId}/oom` : serviceId;
    const before = failures.get(key);
    if (before && status.atMs - before.atMs < FAILURES_PERIOD_MS) {
      failures.set(key, { ...before, count: before.count + 1 });
      return undefined;
    }
    failures.set(key, { atMs: status.atMs, count: 0 });
    const others = before && before.count > 0 ? ` (and ${before.count} others since the last)` : "";
    const host = shownSlot(task) === undefined ? undefined : hostOf(task);
    const where = host === undefined ? "" : ` on ${host}`;
    const what = `${status.state}${where}: ${status.err ?? status.message}`;
    return entryOf(task, status.atMs, `${what}${others}`);
  };

  return (change) => {
    if (change.table === "task")
      return change.kind === "remove"
        ? undefined
        : (failure(change.object) ?? startedAgain(change.object));
    const { by } = change;
    if (change.table === "cluster" && by !== undefined) return clusterEntry(change.object, by);
    if (change.table !== "service" || change.kind !== "update") return undefined;
    // Set by this very entry of the log; all else is the managers' own writing.
    if (change.object.specVersion !== change.index) return undefined;
    return { ...specEntry(change.object), ...(by === undefined ? {} : { by }) };
  };
}

/** What of it has changed is not told: keys and tokens are in there. */
function clusterEntry({ id, spec, updatedAtMs }: Cluster, by: string): JournalEntry {
  const text = "settings, tokens or keys changed";
  return { atMs: updatedAtMs, type: "cluster", id, name: spec.Name, text, by };
}

function specEntry({ id, spec, previousSpec, updatedAtMs, updateStatus }: Service): JournalEntry {
  const was = previousSpec
    ? { was: lastingFacts(describeService({ spec: previousSpec }).told) }
    : {};
  const entry = (text: string) => ({
    atMs: updatedAtMs,
    type: "service",
    id,
    name: spec.Name,
    text,
    stack: spec.Labels?.[STACK_LABEL] ?? "",
    ...was,
    is: lastingFacts(describeService({ spec }).told),
  });
  if (!previousSpec) {
    return entry(
      updateStatus?.state.startsWith("rollback") ? "went back to the spec before" : "updated",
    );
  }
  // As users see them: clients send back words that nobody wrote.
  const fields = diffFields(withWords(previousSpec), withWords(spec)).filter(
    ({ path }) => !OWN_FIELDS.test(path),
  );
  if (fields.length === 0) return entry("restarted");
  const texts = fields.slice(0, FIELDS_MAX).map(fieldText);
  if (fields.length > FIELDS_MAX) texts.push(`and ${fields.length - FIELDS_MAX} more`);
  return entry(texts.join(", "));
}

/** Values of environment variables, and options of drivers (a log's token, a share's password), are often secret. */
function fieldText({ path, from, to }: FieldChange): string {
  const name = path.replace(/^(?:TaskTemplate|Mode)\./, "").replace(/^ContainerSpec\./, "");
  if (/(?:^|\.)Env$/.test(path))
    return `${name} ${String(to ?? from).split("=", 1)[0]} ${to === undefined ? "gone" : "set"}`;
  if (/(?:^|\.)(?:Options|DriverOpts)\./.test(path))
    return `${name} ${to === undefined ? "gone" : "set"}`;
  const shown = [from, to].map((value) => (value === undefined ? "none" : valueText(value)));
  return `${name} ${shown.join(" → ")}`;
}

function valueText(value: unknown): string {
  const text =
    typeof value === "string"
      ? value.replace(/@sha256:[0-9a-f]{64}$/, "")
      : JSON.stringify(value, withoutOptions);
  return text.length > VALUE_LENGTH_MAX ? `${text.slice(0, VALUE_LENGTH_MAX)}…` : text;
}

function withoutOptions(key: string, value: unknown): unknown {
  const isOptions = key === "Options" && typeof value === "object" && value !== null;
  return isOptions ? Object.keys(value) : value;
}
