/**
 * Reports the DNS names of this node's standalone containers on overlay networks to the leader.
 *
 * The leader does not know a container's ID or generated name, because the network attachment is created before the
 * container. A container may also be renamed or stopped later. This module therefore compares the engine's containers
 * with the endpoints that the managers sent, and reports the differences. Each engine event triggers a full comparison,
 * so the next comparison makes up for a missed event or a lost report.
 */
import { isDeepStrictEqual } from "node:util";
import { z } from "zod";
import type { AssignmentsMessage, EndpointEntry } from "../../../core/dispatcher/assignment.ts";
import type { AttachmentNames } from "../../../core/objects/attachment.ts";
import { SHORT_ID_LENGTH } from "../../../core/objects/task-hostnames.ts";
import { ATTACHMENT_NAMES_MAX } from "../../../net/rpc/limits.ts";
import { TASK_ID_LABEL } from "../../platform/host/engine-labels.ts";
import { type Engine, inspectIfPresent } from "../../platform/engine/client.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { checkShape } from "../../platform/host/shape.ts";

/** Interval at which the engine's event stream is reopened. Each reopening also rechecks all container names. */
const RESYNC_MS = 30_000;
const REOPEN_DELAY_MS = 1_000;
/** Engine events within this window trigger only one check of the container names. */
const DEBOUNCE_MS = 50;
/** Maximum length of a DNS name. The leader would reject the whole report if it contained a longer one. */
const NAME_LENGTH_MAX = 253;
const EVENTS = encodeURIComponent(JSON.stringify({ event: ["start", "die", "rename", "connect"] }));

const endpointSchema = z.looseObject({
  IPAMConfig: z.looseObject({ IPv4Address: z.string().nullish() }).nullish(),
});
const listSchema = z.array(
  z.looseObject({
    Id: z.string(),
    Labels: z.record(z.string(), z.string()).nullish(),
    NetworkSettings: z
      .looseObject({ Networks: z.record(z.string(), endpointSchema).nullish() })
      .nullish(),
  }),
);
const detailsSchema = z.looseObject({
  Name: z.string(),
  State: z.looseObject({ Status: z.string() }),
  Config: z.looseObject({ Hostname: z.string() }),
});

export type AttachmentNamesReport = { take(message: AssignmentsMessage): void; stop(): void };

type Options = {
  nodeId: () => string | undefined;
  engine: Pick<Engine, "request" | "getJson">;
  report(attachments: AttachmentNames[]): Promise<unknown>;
  log: Logger;
};

/**
 * Starts reporting the names of standalone containers to the leader. The engine is not queried while this node has no
 * such container on an overlay network.
 */
export function startAttachmentNames(options: Options): AttachmentNamesReport {
  const { engine, log } = options;
  /**
   * The overlay network endpoints of this node's standalone containers, keyed as in the assignments that the leader
   * sends.
   */
  const endpoints = new Map<string, EndpointEntry>();
  let isStopped = false;
  let isWatching = false;
  let isSyncPending = false;
  let isSyncing = false;
  const isNeeded = () => !isStopped && endpoints.size > 0 && options.nodeId() !== undefined;
  const logFailure = (error: unknown) =>
    log.debug(
      { err: String(error) },
      "Failed to report the names of this node's standalone containers to the managers; other nodes cannot resolve these names yet",
    );

  const syncSoon = async () => {
    isSyncPending = true;
    if (isSyncing) return;
    isSyncing = true;
    while (isSyncPending) {
      await Bun.sleep(DEBOUNCE_MS);
      isSyncPending = false;
      if (!isNeeded()) break;
      await reportChanges(options, [...endpoints.values()]).catch(logFailure);
    }
    isSyncing = false;
  };
  /**
   * Returns true if an engine event may affect a standalone container's DNS names. Most events concern task containers,
   * which are recognized by their label and ignored. `connect` events have no labels, so they are accepted only while
   * some container's names are still unknown.
   */
  const isRelevantEvent = (line: string) =>
    line.includes('"Action":"connect"')
      ? [...endpoints.values()].some(({ hostnames }) => hostnames === undefined)
      : line !== "" && !line.includes(`"${TASK_ID_LABEL}"`);
  const readEvents = async () => {
    const response = await engine.request(`/events?filters=${EVENTS}`, { timeoutMs: RESYNC_MS });
    void syncSoon();
    for await (const chunk of response.body ?? []) {
      if (isStopped) return;
      if (Buffer.from(chunk).toString().split("\n").some(isRelevantEvent)) void syncSoon();
    }
  };
  const watch = async () => {
    isWatching = true;
    while (isNeeded()) {
      const openedMs = performance.now();
      // Ignore errors: the stream's normal timeout also raises one, and the loop reopens the stream.
      await readEvents().catch(() => {});
      await Bun.sleep(Math.max(0, openedMs + REOPEN_DELAY_MS - performance.now()));
    }
    isWatching = false;
  };

  return {
    take: ({ type, put, removed }) => {
      if (type === "complete") endpoints.clear();
      for (const key of removed) endpoints.delete(key);
      for (const { key, kind, body } of put) {
        if (kind !== "endpoint" || body.serviceId !== "" || body.addresses.length === 0) continue;
        if (body.nodeId !== options.nodeId()) continue;
        endpoints.set(key, body);
        void syncSoon();
      }
      if (!isWatching && isNeeded()) void watch();
    },
    stop: () => {
      isStopped = true;
    },
  };
}

async function reportChanges(
  { engine, report }: Options,
  endpoints: EndpointEntry[],
): Promise<void> {
  const byAddress = new Map(endpoints.map((entry) => [entry.addresses[0]?.address, entry]));
  const changed: AttachmentNames[] = [];
  const containers = checkShape(await engine.getJson("/containers/json?all=1"), listSchema);
  for (const { Id, Labels, NetworkSettings } of containers) {
    if (Labels?.[TASK_ID_LABEL] !== undefined) continue;
    const entries = Object.values(NetworkSettings?.Networks ?? {}).flatMap(
      ({ IPAMConfig }) => byAddress.get(IPAMConfig?.IPv4Address ?? "") ?? [],
    );
    const names = entries.length === 0 ? undefined : await namesOf(engine, Id);
    if (!names) continue;
    for (const { taskId: id, name, hostnames, isReady } of entries) {
      const stored = { name, hostnames, isStopped: !isReady };
      if (!isDeepStrictEqual(stored, names)) changed.push({ id, ...names });
    }
  }
  if (changed.length > 0) await report(changed.slice(0, ATTACHMENT_NAMES_MAX));
}

/**
 * Returns a container's DNS names and whether it is stopped, or undefined if it has been removed since it was listed.
 */
async function namesOf(
  engine: Options["engine"],
  id: string,
): Promise<Omit<AttachmentNames, "id"> | undefined> {
  const details = await inspectIfPresent(engine, id, detailsSchema);
  if (!details) return undefined;
  const { Name, State, Config } = details;
  const hostnames = new Set([id.slice(0, SHORT_ID_LENGTH), Config.Hostname]);
  return {
    name: Name.replace(/^\//, "").slice(0, NAME_LENGTH_MAX),
    hostnames: [...hostnames].filter((name) => name !== "" && name.length <= NAME_LENGTH_MAX),
    // A container in the `created` state does not count as stopped, so that its names resolve as soon as it starts.
    isStopped: !["created", "running", "paused"].includes(State.Status),
  };
}
