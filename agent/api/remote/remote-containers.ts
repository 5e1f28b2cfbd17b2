/**
 * Forwards container requests (`docker exec web.2`, `logs`, `cp` and so on) from a manager to the node that runs the
 * container. The bytes travel unchanged over a node-to-node stream (../../platform/streams/streams.ts).
 *
 * If a container on the manager itself has the requested name or ID, it takes precedence over a task. This check costs
 * a request to the local engine, so its result is cached for container IDs.
 */
import type net from "node:net";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { createEngine } from "../../platform/engine/client.ts";
import { TASK_ID_LABEL } from "../../platform/host/engine-labels.ts";
import { createRecent } from "../../platform/host/recent.ts";
import type { ApiDeps } from "../../node/lifecycle/node-api.ts";
import type { Forwarding, ProxyRejection, ProxyUpstreams } from "../proxy/upstreams.ts";
import {
  type ContainerCall,
  containerCall,
  localUpstreamOf,
  targetOf,
  withTarget,
} from "./container-calls.ts";
import { portRoute } from "./container-port.ts";
import { findById, findByName, findOnNode, type FoundContainer } from "./find-container.ts";
import { parseNodeUpgradeRequest } from "./upgrade.ts";
import { createContainerAudit, nameOfClient } from "./audit.ts";

/** The maximum number of entries in each cache that maps exec or container IDs to nodes. */
const CACHE_ENTRIES_MAX = 10_000;
/** Maximum number of response bytes that are searched for the ID of a new exec instance. */
const EXEC_RESPONSE_BYTES_MAX = 16_384;
/** Matches a possible container ID. Shorter strings are probably names, so they go to the local engine. */
const ID = /^[0-9a-f]{4,64}$/;
/**
 * The length of a short container ID, as Docker prints it. Lookups with fewer characters are not cached, because a
 * local container could later get that string as its name.
 */
const SHORT_ID_LENGTH = 12;

const localContainerSchema = z.object({
  Id: z.string().optional(),
  Config: z.object({ Labels: z.record(z.string(), z.string()).nullish() }).optional(),
});
type LocalContainer = z.output<typeof localContainerSchema>;

/**
 * Returns the proxy hook that routes container requests and shoal upgrade requests from a manager to the right node.
 * The hook returns undefined for any other request.
 */
export function createRemoteRouter(
  deps: ApiDeps,
  audit = createContainerAudit(() => deps.nowMs()),
): NonNullable<ProxyUpstreams["choose"]> {
  const engine = createEngine(deps.engineSocket, () => deps.nowMs());
  const nodesOfExecs = createRecent<{ id: string; label: string }>(CACHE_ENTRIES_MAX);
  const localIds = createRecent<true>(CACHE_ENTRIES_MAX);
  /**
   * Caches lookups by container ID, because each lookup scans all tasks. The cache stays valid because a container
   * never moves to another node.
   */
  const foundById = createRecent<FoundContainer>(CACHE_ENTRIES_MAX);

  /** Returns undefined if the local engine has no such container. */
  const inspectLocally = async (ref: string): Promise<LocalContainer | undefined> => {
    try {
      const response = await engine.request(`/containers/${encodeURIComponent(ref)}/json`);
      const text = await response.text();
      if (response.status === 404) return undefined;
      return localContainerSchema.safeParse(parseJson(text)).data ?? {};
    } catch (error) {
      // If the engine is down, no local container is usable.
      if (error instanceof ClusterError) return undefined;
      throw error;
    }
  };

  const routeTo = (
    node: { id: string; label: string },
    head: Uint8Array,
    client: net.Socket,
  ): Forwarding => ({
    upstream: `node ${node.id}`,
    head,
    open: async () => {
      try {
        return await deps.openLine(node.id, nameOfClient(client));
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        throw new ClusterError(error.code, `Cannot reach ${node.label}: ${error.message}`);
      }
    },
  });

  /** Routes the request to this node. */
  const routeLocally = (call: ContainerCall, ref: string, head: Uint8Array): Forwarding =>
    call.kind === "forward"
      ? portRoute(engine, encodeURIComponent(ref), Number(call.rest.slice(1)))
      : { upstream: localUpstreamOf(call), head };

  const routeToContainer = (
    { containerId, nodeId, name, nodeName }: FoundContainer,
    call: ContainerCall,
    target: string,
    head: Uint8Array,
    client: net.Socket,
  ): Forwarding => {
    const rewritten = withTarget(head, targetOf({ ...call, ref: containerId }, target));
    if (nodeId === deps.localNode().nodeId) return routeLocally(call, containerId, rewritten);
    const node = { id: nodeId, label: `${name} on node ${nodeName}` };
    const route = routeTo(node, rewritten, client);
    if (call.rest !== "/exec") return route;
    return {
      ...route,
      watch: (upstream) => readExecId(upstream, (id) => nodesOfExecs.set(id, node)),
    };
  };

  const choose = async (
    { call, ...request }: { call: ContainerCall; method: string; client: net.Socket },
    target: string,
    head: Uint8Array,
  ): Promise<ProxyRejection | Forwarding> => {
    const { ref } = call;
    const auditAndRoute = (found: FoundContainer): ProxyRejection | Forwarding => {
      if (call.rest === "/wait" && isRemoteAndRemoved(deps, found)) {
        return { status: 404, message: `No such container: ${ref}` };
      }
      const entry = audit({ call, ...request }, found);
      if (entry) deps.writeEventLog(entry);
      return routeToContainer(found, call, target, head, request.client);
    };
    const cached = foundById.get(ref);
    if (cached) return auditAndRoute(cached);
    const mayBeId = ID.test(ref);
    const byName = deps.logs.readLocal((view) => findByName(view, ref));
    if (!byName && !mayBeId) return routeLocally(call, ref, head);
    const local = await inspectLocally(ref);
    if (local) {
      // Access to a task's container is audited even if the container is local.
      const { nodeId = "" } = deps.localNode();
      const isLongEnough = ref.length >= SHORT_ID_LENGTH;
      const localTask =
        isLongEnough && deps.logs.readLocal((view) => findOnNode(view, ref, nodeId));
      if (localTask) {
        if (mayBeId) foundById.set(ref, localTask);
        return auditAndRoute(localTask);
      }
      // Cache only references that keep their meaning. A name or a short prefix can match a task once this container is
      // removed, and a task's container must be audited once its node has reported it.
      const isTask = local.Config?.Labels?.[TASK_ID_LABEL] !== undefined;
      if (isLongEnough && local.Id?.startsWith(ref) && !isTask) localIds.set(ref, true);
      return routeLocally(call, ref, head);
    }
    const finding = byName ?? deps.logs.readLocal((view) => findById(view, ref));
    if (!finding) return routeLocally(call, ref, head);
    if ("hint" in finding) {
      return { status: 404, message: `No such container: ${ref}: ${finding.hint}` };
    }
    if (!byName && ref.length >= SHORT_ID_LENGTH) foundById.set(ref, finding.found);
    return auditAndRoute(finding.found);
  };

  /** Routes an upgrade request to the given node, which may be this one. */
  const routeUpgrade = (
    nodeId: string,
    target: string,
    head: Uint8Array,
    client: net.Socket,
  ): Forwarding => {
    const rewritten = withTarget(head, target);
    if (nodeId === deps.localNode().nodeId) return { upstream: "inner", head: rewritten };
    return routeTo({ id: nodeId, label: `node ${nodeId}` }, rewritten, client);
  };

  const logUpgradeEvent = (nodeId: string, client: net.Socket) => {
    const name = deps.logs.readLocal((view) => view.node(nodeId)?.description?.Hostname) ?? nodeId;
    const text = "shoal upgrade requested";
    deps.writeEventLog({
      atMs: deps.nowMs(),
      type: "node",
      id: nodeId,
      name,
      text,
      by: nameOfClient(client),
    });
  };

  return ({ method, target }, client, head) => {
    const upgrade = parseNodeUpgradeRequest(target);
    if (upgrade && deps.localNode().isManager) {
      if (upgrade.isExchange) logUpgradeEvent(upgrade.nodeId, client);
      return Promise.resolve(routeUpgrade(upgrade.nodeId, upgrade.target, head, client));
    }
    const call = containerCall(method, target);
    if (!call || !deps.localNode().isManager) return undefined;
    const request = { call, method, client };
    if (call.kind === "forward") return choose(request, target, head);
    if (localIds.get(call.ref)) return undefined;
    if (call.kind === "containers") return choose(request, target, head).catch(fallBackToEngine);
    const node = nodesOfExecs.get(call.ref);
    return node && Promise.resolve(routeTo(node, head, client));
  };
}

/**
 * Returns true if the container is on another node and its service has been removed. A wait request for such a
 * container gets "No such container", as in Swarm. Terraform relies on this: after removing a service it waits for each
 * container, and fails if the wait outlasts the stop grace period.
 */
function isRemoteAndRemoved(deps: ApiDeps, { nodeId, serviceId }: FoundContainer): boolean {
  if (nodeId === deps.localNode().nodeId) return false;
  return deps.logs.readLocal((view) => view.service(serviceId) === undefined);
}

/**
 * Error handler that routes the request to the local engine, so that a manager that cannot read the cluster state still
 * serves its own containers.
 */
function fallBackToEngine(error: unknown): "engine" {
  if (error instanceof ClusterError) return "engine";
  throw error;
}

/**
 * Watches the proxied response to an exec create request, and calls `onExecId` with the ID of the new exec instance.
 */
export function readExecId(upstream: net.Socket, onExecId: (id: string) => void): void {
  let text = "";
  const onData = (bytes: Uint8Array) => {
    text += Buffer.from(bytes).toString("latin1");
    const id = /"Id":\s*"([0-9a-f]{64})"/.exec(text)?.[1];
    if (id !== undefined) onExecId(id);
    if (id !== undefined || text.length > EXEC_RESPONSE_BYTES_MAX) upstream.off("data", onData);
  };
  // This listener must run before the response is forwarded, because the client may use the exec ID as soon as it
  // receives it.
  upstream.prependListener("data", onData);
}
