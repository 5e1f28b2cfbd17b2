/** Sends certificates and their keys to the nodes that run a proxy. Nodes poll, and the leader holds their requests. */
import { isLiveProxyTask } from "../../../../core/certificates/proxy-tasks.ts";
import {
  createSelector,
  isIssued,
  type UsableCertificate,
} from "../../../../core/certificates/select.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { Certificate } from "../../../../core/objects/certificate.ts";
import type { ProxyCertificate, ProxySecret } from "../../../../core/objects/ingress.ts";
import { nodeLevel, ROUTE_RULES_LEVEL } from "../../../../core/store/levels.ts";
import {
  CERTIFICATE_POLL_MS,
  type CertificateUpdate,
} from "../../../../net/rpc/certificate-schemas.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";
import type { Catalog } from "./catalog.ts";
import type { CertificatesHandler, LeaderDeps } from "./leader-deps.ts";
import { pause } from "./pause.ts";
import { watchUsers } from "./served-users.ts";

/** Changes are collected for this long, because each update makes the proxies reload. */
const BATCH_MS = 200;
/** Keeps a response from delaying the heartbeats on the same connection. */
const RESPONSE_BYTES_MAX = 256 * 1024;
const RECHECK_MS_MAX = 3_600_000;
const UNREADABLE_RETRY_MS = 10_000;

type Served = { certificate: UsableCertificate; names: string[] };

/**
 * Returns the certificates that the proxies present, each with the names for which it is the best. The key of the map
 * identifies the content, so a node never needs an entry twice.
 */
export function servedCertificates(
  certificates: readonly Certificate[],
  nowMs: UnixMs,
): Map<string, Served> {
  const select = createSelector(certificates, nowMs);
  const served = new Map<string, Served>();
  for (const certificate of certificates.filter(isIssued)) {
    const { digest } = certificate.issued;
    const names = certificate.names.filter((name) => select(name) === certificate);
    if (names.length === 0) continue;
    const id =
      names.length === certificate.names.length
        ? digest
        : Bun.SHA256.hash(`${digest} ${names.join(" ")}`, "hex");
    // The proxy's messages quote the ID, so it starts with the name.
    served.set(`${certificate.name.slice(0, 39).replaceAll(/[^\w.-]/g, "_")}-${id.slice(0, 24)}`, {
      certificate,
      names,
    });
  }
  return served;
}

export function createDistributor(
  deps: LeaderDeps,
  catalog: Catalog,
  signal: AbortSignal,
): CertificatesHandler {
  const { manager, vault, nowMs, log } = deps;
  /** The IDs that each node has, as far as its connection has reported or delivered them. */
  const heldBy = new WeakMap<RpcConnection, Set<string>>();
  let served = new Map<string, Served>();
  let changed = new AbortController();
  let [batchTimer, expiryTimer]: (Timer | undefined)[] = [];

  const wake = () => {
    changed.abort();
    changed = new AbortController();
  };
  const servedUsers = watchUsers(deps, wake);
  const refresh = () => {
    batchTimer = undefined;
    clearTimeout(expiryTimer);
    const [certificates, atMs, before] = [catalog.certificates(), nowMs(), served];
    served = servedCertificates(certificates, atMs);
    // When a certificate expires, another one may become the best for its names.
    const waits = certificates
      .map(({ issued }) => (issued?.notAfterMs ?? 0) - atMs)
      .filter((ms) => ms > 0);
    if (!signal.aborted) expiryTimer = setTimeout(refresh, Math.min(RECHECK_MS_MAX, ...waits));
    if (served.size === before.size && served.keys().every((id) => before.has(id))) return;
    wake();
  };
  refresh();
  catalog.onChange(() => void (batchTimer ??= setTimeout(refresh, BATCH_MS)), signal);
  signal.addEventListener("abort", () => {
    clearTimeout(batchTimer);
    clearTimeout(expiryTimer);
    changed.abort();
  });

  const authorize = ({ peer: { nodeId = "" } }: RpcConnection) => {
    if (signal.aborted)
      throw new ClusterError("unavailable", "This manager no longer distributes certificates");
    if (manager.readLocal((view) => view.tasksByNode(nodeId).some(isLiveProxyTask))) return;
    throw new ClusterError("forbidden", `Request denied: node ${nodeId} runs no ingress proxy`);
  };
  const decrypt = (id: string, { certificate, names }: Served): ProxyCertificate | undefined => {
    const { chainPem, sealedKey } = certificate.issued;
    try {
      const key = vault.open(SEAL_CONTEXTS.certificateKey(certificate.id), sealedKey);
      return { id, names, pem: `${chainPem}${Buffer.from(key).toString()}` };
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      log.error(
        { certificate: certificate.name, err: error.message },
        "Failed to decrypt a certificate's key",
      );
      return undefined;
    }
  };
  const nextUpdate = (
    held: Set<string>,
    connection: RpcConnection,
  ): CertificateUpdate & { hasUnreadable: boolean } => {
    const put: ProxySecret[] = [];
    const users =
      nodeLevel(connection) < ROUTE_RULES_LEVEL ? new Map<string, never>() : servedUsers();
    let hasUnreadable = !users;
    let bytes = 0;
    for (const [id, entry] of [...served, ...(users ?? [])]) {
      if (held.has(id)) continue;
      if (bytes > RESPONSE_BYTES_MAX)
        return { put, removed: [], hasMore: true, hasUnreadable: false };
      const certificate = "digests" in entry ? entry : decrypt(id, entry);
      if (!certificate) {
        hasUnreadable = true;
        continue;
      }
      put.push(certificate);
      held.add(id);
      bytes += ("pem" in certificate ? certificate.pem : certificate.digests.join()).length;
    }
    // The node keeps its old certificates while their replacements may be among the unreadable ones.
    const removed = hasUnreadable
      ? []
      : [...held].filter((id) => !served.has(id) && !users?.has(id));
    for (const id of removed) held.delete(id);
    return { put, removed, hasMore: false, hasUnreadable };
  };

  return async (params, connection) => {
    authorize(connection);
    const held = params.held ? new Set(params.held) : heldBy.get(connection);
    if (!held) throw refusal("The first request must list the node's certificates");
    heldBy.set(connection, held);
    const { hasUnreadable, ...update } = nextUpdate(held, connection);
    if (params.held || params.isContinued || update.put.length + update.removed.length > 0)
      return update;
    await pause(hasUnreadable ? UNREADABLE_RETRY_MS : CERTIFICATE_POLL_MS, changed.signal);
    authorize(connection);
    const { put, removed, hasMore } = nextUpdate(held, connection);
    return { put, removed, hasMore };
  };
}
