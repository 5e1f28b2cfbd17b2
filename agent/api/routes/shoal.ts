/** /shoal/v1: what Docker's API has no word for. */
import { Hono } from "hono";
import { freeCount, openAddressPools, poolSize } from "../../../core/allocator/ipam.ts";
import { ClusterError } from "../../../core/errors.ts";
import { clusterLevel, oldManagers, OWN_LEVEL } from "../../../core/store/levels.ts";
import type { NodeAvailability } from "../../../core/objects/node.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nodeName } from "../../specs/request/lookup.ts";
import { vaultStatus } from "../../sealing/data-keys.ts";
import { currentCaller } from "../request/caller.ts";
import type { ApiContext } from "./context.ts";
import { whyReport } from "./why.ts";
import {
  foreignNames,
  ownConnections,
  ownMetrics,
  ownNetReport,
  redact,
} from "./response-filter.ts";
import { isVisibleNetwork } from "../authz/stack-scope.ts";
import { OPENAPI } from "./openapi.ts";
import { listenerNotes, meshPortsOf } from "./why-network.ts";

/** How long nodes may take to tell what they see of a service's ports; they usually answer within a second. */
const LISTENERS_WAIT_MS = 4_000;

export function shoalRoutes(context: ApiContext): Hono {
  const { ports, engine } = context;
  const app = new Hono();

  app.get("/v1/status", async (c) => {
    const node = ports.localNode();
    const raft = node.isManager ? await orError(() => ports.clusterStatus()) : undefined;
    const version = await orError(() => engine.version());
    const cluster = node.isManager ? await orError(() => ports.read(levelBody)) : undefined;
    return c.json({
      version: ports.version,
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
  });

  app.get("/v1/access", (c) => c.json(currentCaller() ?? { name: "root", access: "all" }));

  app.get("/v1/managers", async (c) => {
    const [{ leaderId, members }, lines] = await Promise.all([
      ports.clusterStatus(),
      ports.managers(),
    ]);
    const names = await ports.read(
      (view) => new Map(view.nodes().map((node) => [node.id, nodeName(node)])),
    );
    const backedUpAtMs = Math.max(0, ...lines.map(({ status }) => status?.backedUpAtMs ?? 0));
    const managers = members.map(({ nodeId, isLearner, isReachable }) => ({
      nodeId,
      name: names.get(nodeId) ?? nodeId,
      isLeader: nodeId === leaderId,
      isLearner,
      isReachable: nodeId === leaderId || isReachable !== false,
      ...lines.find((line) => line.nodeId === nodeId),
    }));
    return c.json({ managers, ...(backedUpAtMs === 0 ? {} : { backedUpAtMs }) });
  });

  app.get("/v1/backup", async (c) => {
    const bytes = await ports.backup();
    const { clusterId: id = "" } = ports.localNode();
    const entry = {
      atMs: ports.nowMs(),
      type: "cluster",
      id,
      name: "default",
      text: "backup made",
    };
    ports.note({ ...entry, by: currentCaller()?.name ?? "root" });
    c.header("Content-Type", "application/octet-stream");
    c.header("Cache-Control", "no-store");
    return c.body(new Uint8Array(bytes));
  });

  app.post("/v1/restore", async (c) => {
    if (ports.localNode().state !== "inactive") {
      throw new ClusterError(
        "unavailable",
        'This node is already part of a swarm: a backup is restored on a node that is in none. Leave with "docker swarm leave --force" first',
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
        `invalid availability "${availability}": active, pause and drain are possible`,
      );
    }
    const result = await ports.restore({
      backup: new Uint8Array(await c.req.arrayBuffer()),
      ...(ListenAddr ? { ListenAddr } : {}),
      ...(AdvertiseAddr ? { AdvertiseAddr } : {}),
      ...(DataPathAddr ? { DataPathAddr } : {}),
      Availability: availability,
    });
    return c.json(result);
  });

  app.get("/v1/vault", async (c) => {
    return c.json(await ports.read((view) => vaultStatus(view, ports.vault)));
  });
  app.post("/v1/vault/rotate", async (c) => {
    await ports.rotateDataKey();
    return c.body(null, 200);
  });

  app.get("/v1/why/:ref", async (c) => {
    const ref = c.req.param("ref");
    const { report, published } = await ports.read((view) => {
      const found = whyReport(view, ref, ports.nowMs());
      // The scheduler names the tasks that hold a node's ports and resources.
      const foreign = foreignNames(view);
      for (const reason of found.pending
        .flatMap(({ nodes }) => nodes)
        .flatMap(({ reasons }) => reasons)) {
        reason.text = redact(reason.text, foreign);
      }
      const service = found.kind === "service" ? view.service(found.id) : undefined;
      return { report: found, published: service ? meshPortsOf(service) : [] };
    });
    if (published.length > 0) {
      const late = Bun.sleep(LISTENERS_WAIT_MS).then(() => undefined);
      // A node that does not answer says nothing of its programs; the rest of the report stands.
      const seen = await Promise.race([orError(() => ports.netDoctor({})), late]);
      if (seen && "value" in seen) report.notes.push(...listenerNotes(seen.value, published));
    }
    return c.json(report);
  });

  // Those that can be are taken before they come here (remote/remote-containers.ts).
  app.post("/v1/forward/:ref/:port", async () => {
    await ports.read((view) => view.index);
    throw new ClusterError(
      "invalid-argument",
      "A forwarded port is a number up to 65535, and the connection a stream (Upgrade: tcp): see shoal forward",
    );
  });

  app.get("/v1/net/doctor", async (c) => {
    const node = c.req.query("node");
    return c.json(await ownNetReport(context, await ports.netDoctor(node ? { node } : {})));
  });

  app.get("/v1/net/use", async (c) => {
    const networks = await ports.read((view) =>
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
    const nodes = await orError(async () => ownConnections(context, await ports.connections()));
    return c.json({
      networks,
      nodes: "value" in nodes ? nodes.value : [],
      ...("error" in nodes ? { problem: nodes.error.message } : {}),
    });
  });

  app.get("/v1/metrics", async (c) => {
    c.header("Content-Type", "text/plain; version=0.0.4; charset=utf-8");
    return c.body(ownMetrics(context, await ports.metrics()));
  });

  app.get("/v1/openapi.json", (c) => c.json(OPENAPI));
  return app;
}

function isAvailability(text: string): text is NodeAvailability {
  return text === "active" || text === "pause" || text === "drain";
}

/** The cluster's feature level, and who holds back a higher one. */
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
