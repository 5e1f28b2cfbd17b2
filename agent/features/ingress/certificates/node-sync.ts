/** Keeps a node's certificates equal to the leader's, and passes them to the proxy and the disk. */
import { backOffMs } from "../../../../core/back-off.ts";
import { ClusterError, isSystemError } from "../../../../core/errors.ts";
import type { ProxySecret } from "../../../../core/objects/ingress.ts";
import { crash } from "../../../../core/threads/crash.ts";
import {
  CERTIFICATE_POLL_MS,
  HELD_CERTIFICATES_MAX,
} from "../../../../net/rpc/certificate-schemas.ts";
import type { RpcMethods } from "../../../../net/rpc/methods.ts";
import { createSerialQueue } from "../../../platform/host/serial-queue.ts";
import { createNodeCache } from "./node-cache.ts";
import type { NodeDeps } from "./node-deps.ts";
import { pause } from "./pause.ts";

const RESPONSE_TIMEOUT_MS = 30_000;
const RETRY_DELAY_MS = { first: 100, max: 2_000 };
const REPAIR_WAIT_MS = 10_000;
const SAVE_RETRY_MS = 30_000;
const SAVE_WAIT_MS_MAX = 3_600_000;
/** Keys are kept this long after the node's proxy task has ended, so that its replacement starts with them. */
const KEEP_MS = 60_000;

export type Mode = "disabled" | "no-proxy" | "proxy";
export type NodeSync = { setMode(mode: Mode): void; stop(wipe: boolean): Promise<void> };
type Certificates = ReadonlyMap<string, ProxySecret>;

/** Publishes the copy on disk, if there is one, and then waits for `setMode`. Tests override `keepMs`. */
export async function startNodeSync(deps: NodeDeps, keepMs = KEEP_MS): Promise<NodeSync> {
  const cache = createNodeCache(deps.dataDir);
  const serialize = createSerialQueue(SAVE_WAIT_MS_MAX);
  const stored = await cache.load();
  /** Undefined while ingress is disabled, and until the first certificates are known. */
  let current: Certificates | undefined =
    stored && new Map(stored.certificates.map((entry) => [entry.id, entry]));
  let mode: Mode | "stopped" | undefined;
  let abort = new AbortController();
  let [keepTimer, saveTimer]: (Timer | undefined)[] = [];
  // A running proxy may still have the certificates whose files are corrupt, so a manager gets time to supply them.
  const publish = () => deps.publish([...(current?.values() ?? [])]);
  const publishTimer = stored?.isIntact === false ? setTimeout(publish, REPAIR_WAIT_MS) : undefined;
  if (stored?.isIntact) publish();

  const save = () =>
    serialize(async () => {
      clearTimeout(saveTimer);
      try {
        await (current ? cache.save(current) : cache.remove());
      } catch (error) {
        if (!isSystemError(error)) throw error;
        deps.log.error(
          { err: error.message },
          "Failed to update this node's copy of the ingress certificates, which it needs to restart without a manager",
        );
        if (mode !== "stopped")
          saveTimer = setTimeout(() => void save().catch(crash), SAVE_RETRY_MS);
      }
    });
  const use = (next: Certificates | undefined) => {
    current = next;
    clearTimeout(publishTimer);
    publish();
    save().catch(crash);
  };
  const leaveMode = () => {
    abort.abort();
    abort = new AbortController();
    clearTimeout(keepTimer);
  };

  return {
    setMode: (next) => {
      if (next === mode || mode === "stopped") return;
      mode = next;
      leaveMode();
      if (mode === "proxy") poll(deps, { current: () => current, use }, abort.signal).catch(crash);
      else if (mode === "disabled") use(undefined);
      else if (!current) use(new Map());
      else if (current.size > 0) keepTimer = setTimeout(() => use(new Map()), keepMs);
    },
    stop: async (wipe) => {
      mode = "stopped";
      clearTimeout(publishTimer);
      leaveMode();
      if (wipe) current = undefined;
      await save();
    },
  };
}

async function poll(
  { connection, log }: NodeDeps,
  certificates: { current(): Certificates | undefined; use(next: Certificates): void },
  signal: AbortSignal,
): Promise<void> {
  const received = new Map(certificates.current());
  /** The connection whose leader knows what `received` contains. */
  let informed: object | undefined;
  let isChanged = certificates.current() === undefined;
  let isContinued = false;
  let failures = 0;
  while (!signal.aborted) {
    try {
      const leader = connection();
      if (!leader) throw new ClusterError("unavailable", "the leader is unreachable");
      const params: RpcMethods["proxy-certificates"]["params"] =
        leader === informed
          ? { isContinued }
          : { held: [...received.keys()].slice(-HELD_CERTIFICATES_MAX) };
      const timeoutMs = CERTIFICATE_POLL_MS + RESPONSE_TIMEOUT_MS;
      const update = await leader.request("proxy-certificates", params, { timeoutMs });
      if (signal.aborted) return;
      informed = leader;
      failures = 0;
      for (const id of update.removed) received.delete(id);
      for (const certificate of update.put) received.set(certificate.id, certificate);
      isChanged ||= update.put.length + update.removed.length > 0;
      isContinued = update.hasMore;
      if (isContinued || !isChanged) continue;
      isChanged = false;
      certificates.use(new Map(received));
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      if (failures === 0)
        log.debug({ err: error.message }, "Failed to fetch the ingress certificates; retrying");
      informed = undefined;
      await pause(backOffMs(failures++, RETRY_DELAY_MS.first, RETRY_DELAY_MS.max), signal);
    }
  }
}
