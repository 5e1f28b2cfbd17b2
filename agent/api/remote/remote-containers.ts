/**
 * Forwards container requests (`docker exec web.2`, `logs`, `cp` and so on) from a manager to the node that runs the
 * container. The bytes travel unchanged over a node-to-node stream (../../streams/streams.ts).
 *
 * If a container on the manager itself has the requested name or ID, it takes precedence over a task. This check costs
 * a request to the local engine, so its result is cached for container IDs.
 */
import type net from "node:net";
import { ClusterError } from "../../../core/errors.ts";
import { createEngine } from "../../engine/client.ts";
import { createRecent } from "../../host/recent.ts";
import type { ApiDeps } from "../../node/lifecycle/node-api.ts";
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
import type { ProxyUpstreams, ProxyRejection, Forwarding } from "../proxy/connection.ts";

/** The maximum number of entries in each cache that maps exec or container IDs to nodes. */
const KNOWN_MAX = 10_000;
/** Maximum number of response bytes that are searched for the ID of a new exec instance. */
const EXEC_RESPONSE_BYTES_MAX = 16_384;
/** Matches a possible container ID. Shorter strings are probably names, so they go to the local engine. */
const ID = /^[0-9a-f]{4,64}$/;
/**
 * The length of a short container ID, as Docker prints it. Lookups with fewer characters are not cached, because a
 * local container could later get that string as its name.
 */
const SHORT_ID_LENGTH = 12;

/**
 * Returns the proxy hook that routes container requests and shoal upgrade requests from a manager to the right node.
 * The hook returns undefined for any other request.
 */
export function createRemoteRouter(
  ports: ApiDeps,
  visits = createContainerAudit(() => ports.nowMs()),
): NonNullable<ProxyUpstreams["choose"]> {
  const engine = createEngine(ports.engineSocket, () => ports.nowMs());
  const nodesOfExecs = createRecent<{ id: string; label: string }>(KNOWN_MAX);
  const idsHere = createRecent<true>(KNOWN_MAX);
  /**
   * Caches lookups by container ID, because each lookup scans all tasks. The cache stays valid because a container
   * never moves to another node.
   */
  const foundById = createRecent<FoundContainer>(KNOWN_MAX);

  const isHere = async (ref: string): Promise<boolean> => {
    try {
      const answer = await engine.request(`/containers/${encodeURIComponent(ref)}/json`);
      await answer.arrayBuffer();
      return answer.status !== 404;
    } catch (error) {
      // If the engine is down, no local container is usable.
      if (error instanceof ClusterError) return false;
      throw error;
    }
  };

  const routeTo = (node: { id: string; label: string }, head: Uint8Array): Forwarding => ({
    upstream: `node ${node.id}`,
    head,
    open: async () => {
      try {
        return await ports.openLine(node.id);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        throw new ClusterError(error.code, `Cannot reach ${node.label}: ${error.message}`);
      }
    },
  });

  /** Routes the request to this node. */
  const stay = (call: ContainerCall, ref: string, head: Uint8Array): Forwarding =>
    call.kind === "forward"
      ? portRoute(engine, encodeURIComponent(ref), Number(call.rest.slice(1)))
      : { upstream: localUpstreamOf(call), head };

  const leadTo = (
    { containerId, nodeId, name, nodeName }: FoundContainer,
    call: ContainerCall,
    target: string,
    head: Uint8Array,
  ): Forwarding => {
    const rewritten = withTarget(head, targetOf({ ...call, ref: containerId }, target));
    if (nodeId === ports.localNode().nodeId) return stay(call, containerId, rewritten);
    const node = { id: nodeId, label: `${name} on node ${nodeName}` };
    const route = routeTo(node, rewritten);
    if (call.rest !== "/exec") return route;
    return {
      ...route,
      watch: (upstream) => readExecId(upstream, (id) => nodesOfExecs.set(id, node)),
    };
  };

  const choose = async (
    { call, ...visit }: { call: ContainerCall; method: string; client: net.Socket },
    target: string,
    head: Uint8Array,
  ): Promise<ProxyRejection | Forwarding> => {
    const { ref } = call;
    const visited = (found: FoundContainer): ProxyRejection | Forwarding => {
      if (call.rest === "/wait" && isRemovedElsewhere(ports, found)) {
        return { status: 404, message: `No such container: ${ref}` };
      }
      const entry = visits({ call, ...visit }, found);
      if (entry) ports.writeEventLog(entry);
      return leadTo(found, call, target, head);
    };
    const known = foundById.get(ref);
    if (known) return visited(known);
    const mayBeId = ID.test(ref);
    const named = ports.logs.readLocal((view) => findByName(view, ref));
    if (!named && !mayBeId) return stay(call, ref, head);
    if (await isHere(ref)) {
      // Access to a task's container is audited even if the container is local.
      const { nodeId = "" } = ports.localNode();
      const isWhole = ref.length >= SHORT_ID_LENGTH;
      const own = isWhole && ports.logs.readLocal((view) => findOnNode(view, ref, nodeId));
      if (own) {
        if (mayBeId) foundById.set(ref, own);
        return visited(own);
      }
      if (mayBeId) idsHere.set(ref, true);
      return stay(call, ref, head);
    }
    const finding = named ?? ports.logs.readLocal((view) => findById(view, ref));
    if (!finding) return stay(call, ref, head);
    if ("hint" in finding) {
      return { status: 404, message: `No such container: ${ref}: ${finding.hint}` };
    }
    if (!named && ref.length >= SHORT_ID_LENGTH) foundById.set(ref, finding.found);
    return visited(finding.found);
  };

  /** Routes an upgrade request to the given node, which may be this one. */
  const toProgram = (nodeId: string, target: string, head: Uint8Array): Forwarding => {
    const rewritten = withTarget(head, target);
    if (nodeId === ports.localNode().nodeId) return { upstream: "inner", head: rewritten };
    return routeTo({ id: nodeId, label: `node ${nodeId}` }, rewritten);
  };

  const noteExchange = (nodeId: string, client: net.Socket) => {
    const name = ports.logs.readLocal((view) => view.node(nodeId)?.description?.Hostname) ?? nodeId;
    const text = "shoal upgrade requested";
    ports.writeEventLog({
      atMs: ports.nowMs(),
      type: "node",
      id: nodeId,
      name,
      text,
      by: nameOfClient(client),
    });
  };

  return ({ method, target }, client, head) => {
    const asked = parseNodeUpgradeRequest(target);
    if (asked && ports.localNode().isManager) {
      if (asked.isExchange) noteExchange(asked.nodeId, client);
      return Promise.resolve(toProgram(asked.nodeId, asked.target, head));
    }
    const call = containerCall(method, target);
    if (!call || !ports.localNode().isManager) return undefined;
    const visit = { call, method, client };
    if (call.kind === "forward") return choose(visit, target, head);
    if (idsHere.get(call.ref)) return undefined;
    if (call.kind === "containers") return choose(visit, target, head).catch(orEngine);
    const node = nodesOfExecs.get(call.ref);
    return node && Promise.resolve(routeTo(node, head));
  };
}

/**
 * Returns true if the container is on another node and its service has been removed. A wait request for such a
 * container gets "No such container", as in Swarm. Terraform relies on this: after removing a service it waits for each
 * container, and fails if the wait outlasts the stop grace period.
 */
function isRemovedElsewhere(ports: ApiDeps, { nodeId, serviceId }: FoundContainer): boolean {
  if (nodeId === ports.localNode().nodeId) return false;
  return ports.logs.readLocal((view) => view.service(serviceId) === undefined);
}

/**
 * Error handler that routes the request to the local engine, so that a manager that cannot read the cluster state still
 * serves its own containers.
 */
function orEngine(error: unknown): "engine" {
  if (error instanceof ClusterError) return "engine";
  throw error;
}

/** Watches a proxied response and calls `take` with the ID of the new exec instance in it. */
export function readExecId(upstream: net.Socket, take: (id: string) => void): void {
  let text = "";
  const onData = (bytes: Uint8Array) => {
    text += Buffer.from(bytes).toString("latin1");
    const id = /"Id":\s*"([0-9a-f]{64})"/.exec(text)?.[1];
    if (id !== undefined) take(id);
    if (id !== undefined || text.length > EXEC_RESPONSE_BYTES_MAX) upstream.off("data", onData);
  };
  // This listener must run before the response is forwarded, because the client may use the exec ID as soon as it
  // receives it.
  upstream.prependListener("data", onData);
}
