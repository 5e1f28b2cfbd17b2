/** Routes under /shoal/v1 for status, backups, key rotation, port forwarding and diagnostics. */
import { freeCount, openAddressPools, poolSize } from "../../../../core/allocator/ipam.ts";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { clusterLevel, oldManagers, OWN_LEVEL } from "../../../../core/store/levels.ts";
import type { NodeAvailability } from "../../../../core/objects/node.ts";
import type { RaftStatus } from "../../../../core/threads/protocol.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { within } from "../../../../net/wait.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { vaultStatus } from "../../../platform/sealing/data-keys.ts";
import { currentCaller } from "../../request/caller.ts";
import { alertMetrics, routeAlertsOf } from "../monitoring/alerts.ts";
import { whyReport } from "../monitoring/why.ts";
import { readStandbys } from "../volumes/standby-info.ts";
import {
  foreignNames,
  filterConnections,
  filterMetrics,
  filterNetReport,
  redact,
} from "../common/response-filter.ts";
import { withTaskIds } from "../monitoring/connection-tasks.ts";
import { isVisibleNetwork } from "../../authz/stack-scope.ts";
import { listenerNotes, meshPortsOf } from "../monitoring/why-network.ts";
import { json, schemaRef } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import { proxyServiceOf } from "../../../../core/ingress/proxy-service.ts";

/** How long `shoal why` waits for nodes to report port conflicts. They usually respond within a second. */
const LISTENERS_WAIT_MS = 4_000;

export const SHOAL_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/status",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getStatus",
      summary:
        "Get the status of this node and of the Raft group, and the shoal and engine versions",
      responses: {
        200: json(
          "The status. A section that is unavailable is null and comes with an error.",
          schemaRef("Status"),
        ),
      },
    },
    handler: async (c, { deps, engine }) => {
      const node = deps.localNode();
      const raft = node.isManager ? await orError(() => deps.clusterStatus()) : undefined;
      const version = await orError(() => engine.version());
      const cluster = node.isManager ? await orError(() => deps.read(levelBody)) : undefined;
      return c.json({
        version: deps.version,
        node,
        level: {
          own: OWN_LEVEL,
          ...(cluster && "value" in cluster ? cluster.value : { cluster: null }),
        },
        raft: raft && "value" in raft ? raftBody(raft.value) : null,
        raftError: raft && "error" in raft ? raft.error : null,
        engine:
          "value" in version
            ? { version: version.value.Version, apiVersion: version.value.ApiVersion }
            : { error: version.error },
      });
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/access",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getAccess",
      summary: "Get the caller's name, role and stacks",
      responses: {
        200: json(
          "name: the user. access: look (viewer), run (operator), steer (deployer) or all (admin). stacks: absent if the user is not limited to some stacks.",
        ),
      },
    },
    handler: (c) => c.json(currentCaller() ?? { name: "root", access: "all" }),
  }),

  route({
    method: "GET",
    path: "/shoal/v1/managers",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getManagers",
      summary:
        "List the managers with their versions, disk space and certificates, and the time of the last backup",
      responses: {
        200: json(
          "managers: nodeId, name, isLeader, isLearner, isReachable, and either status or problem (why the manager did not respond). backedUpAtMs: time of the last backup.",
        ),
      },
    },
    handler: async (c, { deps }) => {
      const [{ leaderId, members }, reports] = await Promise.all([
        deps.clusterStatus(),
        deps.managers(),
      ]);
      const names = await deps.read(
        (view) => new Map(view.nodes().map((node) => [node.id, nodeName(node)])),
      );
      const backedUpAtMs = Math.max(0, ...reports.map(({ status }) => status?.backedUpAtMs ?? 0));
      const managers = members.map(({ nodeId, isLearner, isReachable }) => ({
        nodeId,
        name: names.get(nodeId) ?? nodeId,
        isLeader: nodeId === leaderId,
        isLearner,
        isReachable: nodeId === leaderId || isReachable !== false,
        ...reports.find((report) => report.nodeId === nodeId),
      }));
      return c.json({ managers, ...(backedUpAtMs === 0 ? {} : { backedUpAtMs }) });
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/backup",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "getBackup",
      summary:
        "Download a backup of the cluster, including the CA key, all secrets and their encryption key (managers only)",
      responses: {
        200: {
          description:
            "The backup file. If the Shoal-Stale header is set, the cluster had no leader and the latest changes may be missing.",
          content: { "application/octet-stream": {} },
        },
      },
    },
    handler: async (c, { deps }) => {
      const bytes = await deps.backup();
      const { clusterId: id = "" } = deps.localNode();
      const entry = {
        atMs: deps.nowMs(),
        type: "cluster",
        id,
        name: "default",
        text: "backup created",
      };
      deps.writeEventLog({ ...entry, by: currentCaller()?.name ?? "root" });
      c.header("Content-Type", "application/octet-stream");
      c.header("Cache-Control", "no-store");
      return c.body(new Uint8Array(bytes));
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/restore",
    role: "all",
    scope: "cluster",
    // No route-specific size limit. The server-wide limit in inner-server.ts still applies.
    bodyBytesMax: Number.POSITIVE_INFINITY,
    openapi: {
      operationId: "restore",
      summary:
        "Restore a backup, making this node the cluster's only manager. The node must not be in a cluster",
      query: {
        "listen-addr": "Same as in docker swarm init",
        "advertise-addr": "Same as in docker swarm init",
        "data-path-addr": "Same as in docker swarm init",
        availability: "active (default), pause or drain",
        recovery:
          "live or rehearsal: remove the former nodes, and hold the services back until their data is restored",
        snapshot: "For a recovery: the ID of the snapshot that the backup was read from",
      },
      requestBody: { required: true, content: { "application/octet-stream": {} } },
      responses: {
        200: "The node ID, the cluster ID and the number of restored objects",
        400: "The file is not a backup, or is corrupt, encrypted or in a newer format",
        503: "This node is already in a cluster",
      },
    },
    handler: async (c, { deps }) => {
      if (deps.localNode().state !== "inactive") {
        throw new ClusterError(
          "unavailable",
          'This node is already part of a swarm. To restore a backup, first leave with "docker swarm leave --force"',
        );
      }
      const query = (name: string) => c.req.query(name) || undefined;
      const [ListenAddr, AdvertiseAddr, DataPathAddr] = [
        query("listen-addr"),
        query("advertise-addr"),
        query("data-path-addr"),
      ];
      const availability = query("availability") ?? "active";
      if (!isAvailability(availability)) {
        throw new ClusterError(
          "invalid-argument",
          `invalid availability "${availability}": use active, pause or drain`,
        );
      }
      const [mode, snapshotId = ""] = [query("recovery"), query("snapshot")];
      if (![undefined, "live", "rehearsal"].includes(mode) || !/^[\da-f]{0,64}$/.test(snapshotId))
        throw invalid("invalid recovery: use live or rehearsal, and the ID of a snapshot");
      const recovery = { snapshotId, ...(mode === "rehearsal" && { isRehearsal: true as const }) };
      const result = await deps.restore({
        ...(mode && { recovery }),
        backup: new Uint8Array(await c.req.arrayBuffer()),
        ...(ListenAddr ? { ListenAddr } : {}),
        ...(AdvertiseAddr ? { AdvertiseAddr } : {}),
        ...(DataPathAddr ? { DataPathAddr } : {}),
        Availability: availability,
      });
      return c.json(result);
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/vault",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "getVault",
      summary:
        "Get the ID of the key that encrypts secrets, and the progress of a key rotation (managers only)",
      responses: {
        200: json("The state of the keys. Contains no key material.", schemaRef("Vault")),
      },
    },
    handler: async (c, { deps }) => {
      return c.json(await deps.read((view) => vaultStatus(view, deps.vault)));
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/vault/rotate",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "rotateVault",
      summary: "Start re-encrypting all secrets with a new key (managers only)",
      responses: { 200: "The rotation has started. GET /shoal/v1/vault reports its progress" },
    },
    handler: async (c, { deps }) => {
      await deps.rotateDataKey();
      return c.body(null, 200);
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/why/:ref",
    role: "look",
    scope: "object",
    openapi: {
      operationId: "why",
      summary: "Explain why a task, or the tasks of a service, are not running",
      params: { ref: { description: "Name, ID or unique ID prefix of a service or task" } },
      responses: {
        200: json("The reasons for each node, and the latest failures.", schemaRef("Why")),
        404: "No such service or task",
      },
    },
    handler: async (c, { deps }) => {
      const ref = c.req.param("ref");
      const { report, serviceId, published, usesIngress } = await deps.read((view) => {
        const explanation = whyReport(view, ref, deps.nowMs());
        // Redact the names of other stacks' objects. Scheduler messages name the tasks that occupy a node's ports and
        // resources, and those tasks may belong to any stack.
        const hiddenNames = foreignNames(view);
        for (const reason of explanation.pending
          .flatMap(({ nodes }) => nodes)
          .flatMap(({ reasons }) => reasons)) {
          reason.text = redact(reason.text, hiddenNames);
        }
        const service = explanation.kind === "service" ? view.service(explanation.id) : undefined;
        return {
          report: explanation,
          serviceId: view.task(explanation.id)?.serviceId ?? explanation.id,
          published: service ? meshPortsOf(service) : [],
          usesIngress:
            service?.routing !== undefined || proxyServiceOf(view)?.id === explanation.id,
        };
      });
      // A failover loses less than the restore or the empty volume that the other notes offer.
      const { slots } = await readStandbys(deps, serviceId);
      report.notes.unshift(...slots.flatMap(({ note }) => note ?? []));
      if (usesIngress) {
        const { ingressNotes } = await import("../ingress/ingress-handlers.ts");
        const [notes, alerts] = await Promise.all([
          ingressNotes(deps, report.id),
          routeAlertsOf(deps, [report.id]),
        ]);
        report.notes.push(...notes, ...alerts.values().map((text) => `${text}.`));
        if (alerts.size > 0) report.isHealthy = false;
      }
      if (published.length > 0) {
        // If the network check fails or times out, return the report without port conflicts.
        const diagnosis = await within(
          orError(() => deps.netDoctor({})),
          LISTENERS_WAIT_MS,
        );
        if (diagnosis && "value" in diagnosis)
          report.notes.push(...listenerNotes(diagnosis.value, published));
      }
      return c.json(report);
    },
  }),

  // The API proxy serves valid port forwarding requests itself (remote/remote-containers.ts). Only invalid requests
  // reach this handler, which reports the error.
  route({
    method: "POST",
    path: "/shoal/v1/forward/:ref/:port",
    role: "steer",
    scope: "container",
    openapi: {
      operationId: "forward",
      summary: "Open a TCP connection to a port of a task's container on any node (managers only)",
      responses: {
        101: "The connection now carries raw bytes to and from the port",
        503: "The port cannot be reached; the message gives the reason",
      },
    },
    handler: async (_c, { deps }) => {
      await deps.read((view) => view.index);
      throw new ClusterError(
        "invalid-argument",
        'Invalid port forwarding request: it needs a port number up to 65535 and the header "Upgrade: tcp". Use shoal forward',
      );
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/net/doctor",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "netDoctor",
      summary:
        "Check every node's networking and suggest fixes. Takes up to 6 s and changes nothing",
      query: { node: "Check only this node (name, ID or unique ID prefix)" },
      responses: {
        200: json(
          "The findings. On a worker, or without a leader, only the local node is checked, and `note` says so.",
          schemaRef("NetReport"),
        ),
        404: "No such node",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const node = c.req.query("node");
      return c.json(await filterNetReport(context, await deps.netDoctor(node ? { node } : {})));
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/net/use",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getNetUse",
      summary:
        "Get the free addresses of each network, and the open connections to published ports by node and task",
      responses: {
        200: json(
          "networks: id, name, subnet, addresses, free. nodes: nodeId, ports (port, protocol, taskId, count), and problem if the node did not respond.",
        ),
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const networks = await deps.read((view) =>
        [...openAddressPools(view).values()]
          .filter(({ network }) => isVisibleNetwork(network.spec.Labels))
          .map((pool) => ({
            id: pool.network.id,
            name: pool.network.spec.Name,
            subnet: pool.network.subnet ?? "",
            addresses: poolSize(pool),
            free: freeCount(pool),
          })),
      );
      const nodes = await orError(async () => {
        const counts = await deps.connections();
        return filterConnections(context, await deps.read((view) => withTaskIds(view, counts)));
      });
      return c.json({
        networks,
        nodes: "value" in nodes ? nodes.value : [],
        ...("error" in nodes ? { problem: nodes.error.message } : {}),
      });
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/metrics",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getMetrics",
      summary: "Get this node's metrics in the Prometheus text format",
      responses: { 200: { description: "The metrics.", content: { "text/plain": {} } } },
    },
    handler: async (c, context) => {
      const { deps } = context;
      c.header("Content-Type", "text/plain; version=0.0.4; charset=utf-8");
      const [metrics, alerts] = await Promise.all([deps.metrics(), alertMetrics(deps)]);
      return c.body(filterMetrics(context, metrics) + alerts);
    },
  }),
];

function isAvailability(text: string): text is NodeAvailability {
  return text === "active" || text === "pause" || text === "drain";
}

/**
 * Returns the cluster's feature level. Also returns the managers that block raising the level because they run an older
 * shoal version.
 */
function levelBody(view: ClusterView) {
  return { cluster: clusterLevel(view), heldBackBy: oldManagers(view, OWN_LEVEL) };
}

type OrError<T> = { value: T } | { error: { code: string; message: string } };

async function orError<T>(run: () => Promise<T>): Promise<OrError<T>> {
  try {
    return { value: await run() };
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return { error: { code: error.code, message: error.message } };
  }
}

function raftBody(status: RaftStatus) {
  return {
    term: status.term,
    leaderId: status.leaderId ?? null,
    isLeader: status.isLeader,
    commitIndex: status.commitIndex,
    appliedIndex: status.appliedIndex,
    members: status.members,
  };
}
