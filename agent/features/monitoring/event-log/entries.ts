/** Turns cluster changes into readable event log entries. */
import { EVENT_TEXTS } from "../../../../core/frozen.ts";
import type { NodeId, UnixMs } from "../../../../core/ids.ts";
import type { Cluster } from "../../../../core/objects/cluster.ts";
import { describeMatch } from "../../../../core/objects/notification.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { shownSlot, type Task } from "../../../../core/objects/task.ts";
import type { Change } from "../../../../core/store/action.ts";
import { listText } from "../../../../core/text.ts";
import type { EventLogEntry } from "./entry.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import { type ClusterEvent, describeService } from "../../../manager/cluster-events.ts";
import { stateAttributes } from "./history.ts";
import { withEnumDefaults } from "../../../specs/render/render.ts";
import { diffFields, type FieldChange } from "../../../specs/stacks/diff.ts";

/** Maximum number of changed fields listed in one entry. */
const FIELDS_MAX = 12;
const VALUE_LENGTH_MAX = 200;
/** At most one task failure per service is logged in this period. The next entry reports how many were skipped. */
const FAILURES_PERIOD_MS = 60_000;
/**
 * The maximum number of failed task IDs to remember. They are remembered because a failed task can be updated again,
 * and its failure must be logged only once.
 */
const LOGGED_TASKS_MAX = 10_000;

/** Spec fields left out of entries: they are set internally, or duplicate another field. */
const INTERNAL_FIELDS =
  /^TaskTemplate\.(?:ForceUpdate$|ContainerSpec\.(?:PullOptions|EngineOptions))/;

/**
 * Converts a cluster event (creation, removal, node change, new leader) into an entry. `createEntryBuilder` covers
 * changes to service specs.
 */
export function entryOfEvent(event: ClusterEvent): EventLogEntry | undefined {
  const { type, action, id, atMs, attributes, by } = event;
  // Fall back to the ID, because a node has no name until it first connects to the leader.
  const name = attributes["name"] || id;
  const stackAndActor = {
    ...(event.stack === undefined ? {} : { stack: event.stack }),
    ...(by === undefined ? {} : { by }),
  };
  const entry = (text: string) => ({
    atMs,
    type,
    id,
    name,
    text,
    ...attributesOf(event),
    ...stackAndActor,
  });
  if (action !== "update")
    return entry(action === "create" ? EVENT_TEXTS.created : EVENT_TEXTS.removed);
  const changeTexts = Object.entries(attributes).flatMap(([key, value]) => {
    const attribute = /^(.*)\.new$/.exec(key)?.[1];
    if (attribute === undefined || attribute === "reachability") return [];
    if (type === "service") return attribute === "updatestate" ? [updateStateText(value)] : [];
    if (attribute === "leader") return value === "true" ? ["became the leader"] : [];
    const old = attributes[`${attribute}.old`];
    return [`${attribute} ${old === undefined ? "" : `${old} → `}${value}`];
  });
  if (type === "stack") return entry(revisionText(attributes));
  if (changeTexts.length > 0) return entry(changeTexts.join(", "));
  // Log any other change by a user as "settings changed". Skip services, because `createEntryBuilder` logs their spec
  // changes in detail. (A node's role change is logged separately, once the node's certificate has the new role.)
  return by === undefined || type === "service" ? undefined : entry("settings changed");
}

function revisionText({ revision, restores, outcome, cause }: ClusterEvent["attributes"]): string {
  const rollback = restores === undefined ? "" : ` (rollback to revision ${restores})`;
  const result = outcome === "canary" ? "waits for promotion" : outcome;
  return `revision ${revision}${rollback}${result ? ` ${result}` : ""}${cause ? `: ${cause}` : ""}`;
}

/**
 * Returns the object's attributes (image, replicas, state and so on) before (`was`) and after (`is`) the event. The
 * result is empty for objects without such attributes, such as secrets.
 */
function attributesOf(event: ClusterEvent): Pick<EventLogEntry, "was" | "is"> {
  const { action, attributes, tracked = {} } = event;
  const is = stateAttributes(tracked);
  if (Object.keys(is).length === 0) return {};
  if (action === "create") return { is };
  if (action === "remove") return { was: is };
  const old = Object.keys(is).flatMap((attribute) => {
    const value = attributes[`${attribute}.old`];
    return value === undefined ? [] : [[attribute, value] as const];
  });
  return { was: { ...is, ...Object.fromEntries(old) }, is };
}

/**
 * Returns a function that creates event log entries. It handles service spec changes, failed tasks, and tasks that a
 * node restarted by itself. `hostname` looks up a node's name.
 */
export function createEntryBuilder(
  hostname: (nodeId: NodeId) => string | undefined = () => undefined,
): (change: Change) => EventLogEntry | undefined {
  const loggedFailures = createRecent<true>(LOGGED_TASKS_MAX);
  const loggedRestartCounts = createRecent<number>(LOGGED_TASKS_MAX);
  const loggedNotices = createRecent<true>(LOGGED_TASKS_MAX);
  const failures = createRecent<{ atMs: UnixMs; count: number }>(LOGGED_TASKS_MAX);

  const hostOf = ({ nodeId }: Task) => nodeId && (hostname(nodeId) ?? nodeId);

  const entryOf = (task: Task, atMs: UnixMs, text: string): EventLogEntry => ({
    atMs,
    type: "task",
    id: task.serviceId,
    name: `${task.serviceName}.${shownSlot(task) ?? hostOf(task) ?? "?"}`,
    text,
    stack: task.serviceLabels[STACK_LABEL] ?? "",
  });

  /**
   * Creates an entry for task restarts that a node performed on its own while no manager was reachable. The entry uses
   * the time that the node reported.
   */
  const localRestartEntry = (task: Task): EventLogEntry | undefined => {
    const { count = 0, atMs = 0, why } = task.status.startedAgain ?? {};
    if (count <= (loggedRestartCounts.get(task.id) ?? 0)) return undefined;
    loggedRestartCounts.set(task.id, count);
    const times = count === 1 ? "" : ` ${count} times`;
    const text = `restarted${times} by its node while no manager was reachable: ${why}`;
    return entryOf(task, atMs, text);
  };

  const noticeEntry = (task: Task): EventLogEntry | undefined => {
    const { id, dataNotice, status, updatedAtMs } = task;
    if (dataNotice === undefined || status.state !== "assigned" || loggedNotices.get(id))
      return undefined;
    loggedNotices.set(id, true);
    return entryOf(task, updatedAtMs, dataNotice);
  };

  const failureEntry = (task: Task): EventLogEntry | undefined => {
    const { id, serviceId, status } = task;
    if ((status.state !== "failed" && status.state !== "rejected") || loggedFailures.get(id))
      return undefined;
    loggedFailures.set(id, true);
    // Rate-limit OOM kills separately, so that other failures of the same service do not hide them.
    const key = status.isOomKilled ? `${serviceId}/oom` : serviceId;
    const lastLogged = failures.get(key);
    if (lastLogged && status.atMs - lastLogged.atMs < FAILURES_PERIOD_MS) {
      failures.set(key, { ...lastLogged, count: lastLogged.count + 1 });
      return undefined;
    }
    failures.set(key, { atMs: status.atMs, count: 0 });
    const skippedNote =
      lastLogged && lastLogged.count > 0
        ? ` (and ${lastLogged.count} more since the last entry)`
        : "";
    const host = shownSlot(task) === undefined ? undefined : hostOf(task);
    const where = host === undefined ? "" : ` on ${host}`;
    const description = `${status.state}${where}: ${status.err ?? status.message}`;
    return entryOf(task, status.atMs, `${description}${skippedNote}`);
  };

  return (change) => {
    if (change.table === "task")
      return change.kind === "remove"
        ? undefined
        : (failureEntry(change.object) ??
            localRestartEntry(change.object) ??
            noticeEntry(change.object));
    const { by } = change;
    if (change.table === "operation") return operationEntry(change);
    if (change.table === "certificate") return certificateEntry(change);
    if (change.table === "destination") return destinationEntry(change);
    if (change.table === "silence") return silenceEntry(change);
    if (change.table === "cluster" && by !== undefined) return clusterEntry(change.object, by);
    if (change.table !== "service" || change.kind !== "update") return undefined;
    // Log only updates that changed the service's spec. All other updates are internal bookkeeping by the managers.
    if (change.object.specVersion !== change.index) return undefined;
    return { ...specEntry(change.object), ...(by === undefined ? {} : { by }) };
  };
}

/** Logs the start and the end of an operation. An operation that has ended is never updated again. */
function operationEntry({
  kind,
  object,
}: Extract<Change, { table: "operation" }>): EventLogEntry | undefined {
  const { id, details, title, state, message, stack = "", by, updatedAtMs: atMs } = object;
  if (kind === "remove" || (kind === "update" && state === "running")) return undefined;
  const text = state === "running" ? `${title}: started` : `${title}: ${state}: ${message}`;
  const actor = kind === "create" && by !== undefined ? { by } : {};
  return { atMs, type: "operation", id, name: details.kind, text, stack, ...actor };
}

function certificateEntry({
  kind,
  object,
  by,
}: Extract<Change, { table: "certificate" }>): EventLogEntry | undefined {
  const { id, name, event, stack = "", updatedAtMs } = object;
  const text = kind === "remove" ? EVENT_TEXTS.removed : event;
  const atMs = kind === "remove" ? Date.now() : updatedAtMs;
  if (text === undefined) return undefined;
  return { atMs, type: "certificate", id, name, text, stack, ...(by === undefined ? {} : { by }) };
}

/** Logs the changes that users make. The leader's own updates only record deliveries. */
function destinationEntry({
  kind,
  object,
  by,
}: Extract<Change, { table: "destination" }>): EventLogEntry | undefined {
  if (kind === "update" && by === undefined) return undefined;
  const { id, name, type, updatedAtMs } = object;
  const texts = {
    create: `${EVENT_TEXTS.created} (${type})`,
    update: "settings changed",
    remove: EVENT_TEXTS.removed,
  };
  const atMs = kind === "remove" ? Date.now() : updatedAtMs;
  const actor = by === undefined ? {} : { by };
  return { atMs, type: "destination", id, name, text: texts[kind], stack: "", ...actor };
}

function silenceEntry({ kind, object, by }: Extract<Change, { table: "silence" }>): EventLogEntry {
  const { id, createdAtMs, endsAtMs, comment, stack = "" } = object;
  const entry = { type: "silence", id, name: describeMatch(object), stack };
  const actor = by === undefined ? {} : { by };
  if (kind !== "remove") {
    const text = `silenced until ${new Date(endsAtMs).toISOString()}${comment ? `: ${comment}` : ""}`;
    return { ...entry, atMs: createdAtMs, text, ...actor };
  }
  return by === undefined
    ? { ...entry, atMs: endsAtMs, text: "expired" }
    : { ...entry, atMs: Date.now(), text: EVENT_TEXTS.removed, by };
}

/**
 * Returns the entry for the last change of the revocation list. Later changes of the cluster object return the same
 * entry again, which the log drops as a duplicate.
 */
export function revocationEntry(change: Change): EventLogEntry | undefined {
  if (change.table !== "cluster" || change.by === undefined) return undefined;
  const { id, revocations } = change.object;
  if (!revocations) return undefined;
  const { atMs, subject, text, by } = revocations.lastChange;
  return {
    atMs,
    type: "certificate",
    id,
    name: subject,
    text,
    ...(by === undefined ? {} : { by }),
  };
}

/** Logs a change to the cluster object without details, because it contains keys and tokens. */
function clusterEntry({ id, spec, updatedAtMs }: Cluster, by: string): EventLogEntry {
  const text = "settings, tokens or keys changed";
  return { atMs: updatedAtMs, type: "cluster", id, name: spec.Name, text, by };
}

function specEntry({ id, spec, previousSpec, updatedAtMs, updateStatus }: Service): EventLogEntry {
  const was = previousSpec
    ? { was: stateAttributes(describeService({ spec: previousSpec }).tracked) }
    : {};
  const entry = (text: string) => ({
    atMs: updatedAtMs,
    type: "service",
    id,
    name: spec.Name,
    text,
    stack: spec.Labels?.[STACK_LABEL] ?? "",
    ...was,
    is: stateAttributes(describeService({ spec }).tracked),
  });
  if (!previousSpec) {
    return entry(
      updateStatus?.state.startsWith("rollback") ? "rolled back to the previous spec" : "updated",
    );
  }
  // Fill in the API's default values in both the old and the new spec. Clients send these defaults back in updates, and
  // that must not be reported as a change.
  const changes = diffFields(withEnumDefaults(previousSpec), withEnumDefaults(spec));
  if (changes.length === 0) return entry("updated without changes");
  const fields = changes.filter(({ path }) => !INTERNAL_FIELDS.test(path));
  if (fields.length === 0) return entry("restarted");
  return entry(listText(fields.map(fieldText), FIELDS_MAX, ", ", ", "));
}

/**
 * Formats one changed field. Values of environment variables and driver options are omitted, because they often hold
 * credentials.
 */
function fieldText({ path, from, to }: FieldChange): string {
  const name = path.replace(/^(?:TaskTemplate|Mode)\./, "").replace(/^ContainerSpec\./, "");
  if (/(?:^|\.)Env$/.test(path))
    return `${name} ${String(to ?? from).split("=", 1)[0]} ${to === undefined ? "removed" : "set"}`;
  if (/(?:^|\.)(?:Options|DriverOpts)\./.test(path))
    return `${name} ${to === undefined ? "removed" : "set"}`;
  const values = [from, to].map((value) => (value === undefined ? "none" : valueText(value)));
  return `${name} ${values.join(" → ")}`;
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

function updateStateText(state: string): string {
  return `update ${state === "updating" ? "started" : state.replaceAll("_", " ")}`;
}
