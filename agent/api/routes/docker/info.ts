/** Serves /_ping, /version and /info by adding cluster information to the engine's responses. */
import type { Context } from "hono";
import { z } from "zod";
import {
  massDisconnectedNodes,
  MASS_DISCONNECT_HOLD_MS,
} from "../../../../core/dispatcher/absence.ts";
import { ClusterError } from "../../../../core/errors.ts";
import {
  type Cluster,
  defaultClusterSpec,
  HEARTBEAT_PERIOD_MS_MIN,
} from "../../../../core/objects/cluster.ts";
import { clusterLevel, oldManagers, OWN_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import type { ApiContext } from "../common/context.ts";
import { certificateExpiryWarning } from "../../authz/credential-expiry.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import type { LocalNode } from "../../../node/lifecycle/node-api.ts";
import type { Json } from "../../../specs/render/render.ts";
import { clusterInfo } from "./swarm.ts";
import { engineConfigWarnings, readEngineConfig } from "../../../platform/host/engine-config.ts";
import { firewallProblem } from "../../../platform/engine/firewall.ts";
import { ENGINE_API_TESTED, isOlder } from "../../../platform/engine/api-version.ts";
import { versionPrefix } from "../../request/paths.ts";
import { API_VERSION_MIN } from "../../request/version.ts";
import { route } from "../common/route.ts";

const objectSchema = z.looseObject({});
const infoSchema = z.looseObject({ Warnings: z.array(z.string()).nullish() });
const versionSchema = z.looseObject({
  MinAPIVersion: z.string().optional(),
  Components: z.array(objectSchema).nullish(),
});

export const INFO_ROUTES = [
  // Hono also uses this handler for HEAD, and drops the body.
  route({
    method: "GET",
    path: "/_ping",
    role: "look",
    scope: "filtered",
    handler: ping,
  }),

  route({
    method: "GET",
    path: "/version",
    role: "look",
    scope: "filtered",
    handler: async (c, { deps, engine }) => {
      const version = checkShape(await engine.getJson("/version"), versionSchema);
      const min = version.MinAPIVersion;
      const shoalComponent = {
        Name: "shoal",
        Version: deps.version,
        Details: { "Feature level": String(OWN_LEVEL) },
      };
      return c.json({
        ...version,
        Components: [...(version.Components ?? []), shoalComponent],
        MinAPIVersion: min !== undefined && isOlder(API_VERSION_MIN, min) ? min : API_VERSION_MIN,
      });
    },
  }),

  route({
    method: "GET",
    path: "/info",
    role: "look",
    scope: "filtered",
    handler: async (c, context) => {
      const { engine } = context;
      const info = checkShape(await engine.getJson(`${versionPrefix(c.req.url)}/info`), infoSchema);
      const swarm = await swarmInfo(context);
      // The Docker CLI prints only the top-level Warnings field, so copy the warnings of the Swarm section there.
      const { Warnings: swarmWarnings } = swarm;
      const firewall = await firewallProblem(info);
      const added = [
        ...(Array.isArray(swarmWarnings) ? swarmWarnings : []),
        ...apiWarnings(context),
        ...engineWarnings(context, info),
        ...(firewall === undefined ? [] : [`WARNING: ${firewall}`]),
      ];
      const warnings = [...(info.Warnings ?? []), ...added];
      return c.json({ ...info, ...(added.length > 0 ? { Warnings: warnings } : {}), Swarm: swarm });
    },
  }),
];

async function ping(c: Context, { deps, engine }: ApiContext): Promise<Response> {
  // Respond even if the engine is down: cluster routes still work, and clients need this to negotiate the API version.
  const response = await engine.request("/_ping").catch((error: unknown) => {
    if (error instanceof ClusterError) return undefined;
    throw error;
  });
  c.header("Cache-Control", "no-cache, no-store, must-revalidate");
  c.header("Pragma", "no-cache");
  c.header("Content-Type", "text/plain; charset=utf-8");
  const builder = response?.headers.get("builder-version");
  if (builder) c.header("Builder-Version", builder);
  if (!c.res.headers.has("Api-Version")) c.header("Api-Version", ENGINE_API_TESTED);
  c.header("Swarm", swarmHeader(deps.localNode()));
  if (c.req.method === "HEAD") c.header("Content-Length", "0");
  return c.body("OK", 200);
}

function engineWarnings({ deps }: ApiContext, info: unknown): string[] {
  if (deps.localNode().state === "inactive") return [];
  const warnings = engineConfigWarnings(readEngineConfig(deps.engineSocket), info);
  return warnings.map((warning) => `WARNING: ${warning}`);
}

/**
 * Returns warnings about swarm settings that shoal ignores. They appear in `docker info`, because the responses to
 * swarm init and swarm update have no field for warnings.
 */
function settingWarnings({ spec: { Raft, Dispatcher } }: Cluster): string[] {
  const defaults = defaultClusterSpec().Raft;
  const reasons = [
    [
      "KeepOldSnapshots",
      "use shoal backup to keep old states, and reset the setting with docker swarm update --max-snapshots 0",
    ],
    ["ElectionTick", "shoal's Raft timing is fixed"],
    ["HeartbeatTick", "shoal's Raft timing is fixed"],
  ] as const;
  const warnings = reasons
    .filter(([name]) => Raft[name] !== 0 && Raft[name] !== defaults[name])
    .map(
      ([name, reason]) =>
        `WARNING: The swarm setting Raft.${name}=${Raft[name]} has no effect: ${reason}.`,
    );
  const periodNs = Number(Dispatcher.HeartbeatPeriod);
  if (periodNs > 0 && periodNs / 1e6 < HEARTBEAT_PERIOD_MS_MIN)
    warnings.push(
      `WARNING: The swarm setting Dispatcher.HeartbeatPeriod=${periodNs} (nanoseconds) is too short: shoal uses the minimum of ${HEARTBEAT_PERIOD_MS_MIN} ms. Change it with docker swarm update --dispatcher-heartbeat.`,
    );
  return warnings;
}

/** Warns about an expiring API certificate, on any node including workers and nodes outside a cluster. */
function apiWarnings({ deps }: ApiContext): string[] {
  const { apiCertificate } = deps.localNode();
  const text = apiCertificate && certificateExpiryWarning(apiCertificate, deps.nowMs());
  return text === undefined ? [] : [`WARNING: ${text}`];
}

/**
 * Returns the value of the `Swarm` header in the /_ping response. Source: moby daemon/server/router/system,
 * pingHandler.
 */
function swarmHeader(node: LocalNode): string {
  if (node.state !== "active") return node.state;
  return `active/${node.isManager ? "manager" : "worker"}`;
}

async function swarmInfo(context: ApiContext): Promise<Json> {
  const node = context.deps.localNode();
  const info: Json = {
    NodeID: node.nodeId ?? "",
    NodeAddr: node.nodeAddr ?? "",
    LocalNodeState: node.state,
    ControlAvailable: node.isManager && node.state === "active",
    Error: node.error ?? "",
    RemoteManagers:
      node.managers.length === 0
        ? null
        : node.managers.map(({ nodeId, addr }) => ({ NodeID: nodeId, Addr: addr })),
  };
  if (!node.isManager || node.state !== "active") return info;
  try {
    const counts = await context.deps.read((view) => {
      const cluster = view.cluster();
      const managers = view.nodes().filter((node) => node.managerAddr !== undefined).length;
      const warnings = [
        ...(managers === 2 ? [TWO_MANAGERS] : []),
        ...(clusterLevel(view) < OWN_LEVEL ? [levelWarning(view)] : []),
        ...massDisconnectWarnings(view),
        ...(cluster ? settingWarnings(cluster) : []),
      ];
      return {
        Nodes: view.nodes().length,
        Managers: managers,
        ...(cluster ? { Cluster: clusterInfo(cluster) } : {}),
        ...(warnings.length > 0 ? { Warnings: warnings } : {}),
      };
    });
    return { ...info, ...counts };
  } catch (error) {
    // Without a leader, still report the node's own state, together with the error.
    if (!(error instanceof ClusterError)) throw error;
    return { ...info, Error: error.message };
  }
}

/**
 * Returns a warning that the cluster's feature level is lower than this binary's, which is normal during an upgrade.
 * The feature level identifies the features that all managers support.
 */
function levelWarning(view: ClusterView): string {
  const old = oldManagers(view, OWN_LEVEL);
  const reason =
    old.length > 0
      ? `${old.join(", ")} still ${old.length === 1 ? "runs" : "run"} an older version of shoal`
      : "it will be raised within a minute";
  return `WARNING: The cluster is at feature level ${clusterLevel(view)}, but this version of shoal supports ${OWN_LEVEL}: ${reason}.`;
}

/**
 * Returns a warning if many nodes became unreachable at the same time. The leader then delays rescheduling their tasks.
 */
function massDisconnectWarnings(view: ClusterView): string[] {
  const unreachableNodes = massDisconnectedNodes(view);
  if (unreachableNodes.length === 0) return [];
  const names = unreachableNodes.slice(0, NAMES_MAX).map((node) => nodeName(node));
  if (unreachableNodes.length > names.length) names.push("others");
  const summary = `${unreachableNodes.length} of ${view.nodes().length} nodes became unreachable at the same time (${names.join(", ")})`;
  return [
    `WARNING: ${summary}. The fault may be on the leader's side: check the leader's network and load. The tasks of these nodes will not be rescheduled for ${MASS_DISCONNECT_HOLD_MS / 1_000} s.`,
  ];
}
const NAMES_MAX = 5;

const TWO_MANAGERS =
  "WARNING: The cluster has two managers: losing either one loses quorum. Run one or three managers.";
