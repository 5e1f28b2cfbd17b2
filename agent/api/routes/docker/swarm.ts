/** Routes for /swarm. Source: Docker Engine API, tag Swarm; moby daemon/cluster/swarm.go. */
import { isDeepStrictEqual } from "node:util";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { CLEANUP_DEFAULT_LABEL } from "../../../../core/objects/image-cleanup.ts";
import {
  type Cluster,
  type ClusterSpec,
  type ExternalCa,
  HEARTBEAT_PERIOD_MS_MIN,
} from "../../../../core/objects/cluster.ts";
import type { NodeAvailability } from "../../../../core/objects/node.ts";
import { HEARTBEAT_FLOOR_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { makeJoinToken } from "../../../../net/pki/join-token.ts";
import { tlsInfo } from "../../../../net/pki/read.ts";
import { readEngineConfig } from "../../../platform/host/engine-config.ts";
import {
  openTokens,
  openUnlockKey,
  sealTokens,
  sealUnlockKey,
} from "../../../platform/sealing/cluster-secrets.ts";
import { makeUnlockKey, parseUnlockKey } from "../../../platform/sealing/unlock-key.ts";
import { readBody } from "../../../specs/request/body.ts";
import {
  type CaConfigRequest,
  externalCas,
  keptExternalCas,
  planCaChange,
  readSigningCa,
} from "./ca-config.ts";
import { type ApiContext, propose, proposeWithRetry } from "../common/context.ts";
import {
  isTruthy,
  omitEmpty,
  parseGoBool,
  parseVersion,
} from "../../../specs/request/go-values.ts";
import type { ApiDeps, InitRequest, JoinRequest } from "../../../node/lifecycle/node-api.ts";
import { controlError } from "../../../specs/request/problem.ts";
import { type Json, renderCluster } from "../../../specs/render/render.ts";
import {
  clusterSpecSchema,
  initSchema,
  joinSchema,
  type ParsedClusterSpec,
  unlockSchema,
} from "../../../specs/request/swarm-schema.ts";
import { route } from "../common/route.ts";
import { requireLongIntegers } from "../../../specs/validate/long-integers.ts";
import { msOf } from "../../../../core/objects/object-meta.ts";

const CERT_EXPIRY_NS_MIN = 3_600_000_000_000;
const ALREADY_IN_SWARM =
  'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.';
const NOT_IN_SWARM = "This node is not part of a swarm";
const NOT_LOCKED = "swarm is not locked";

/** Renders ClusterInfo. Parsing the root certificate is cheap enough to do for every response. */
export function clusterInfo(cluster: Cluster): Json {
  // During a CA rotation, show the new root.
  const { certificatePem } = cluster.caRotation ?? cluster.rootCa;
  return renderCluster(cluster, tlsInfo(certificatePem));
}

export const SWARM_ROUTES = [
  route({
    method: "POST",
    path: "/swarm/init",
    role: "all",
    scope: "cluster",
    handler: async (c, context) => {
      const { deps } = context;
      const { Availability, ...body } = await readBody(c, initSchema);
      const request: InitRequest = { ...body, ...availabilityField(Availability) } as InitRequest;
      // Outside a cluster, --force-new-cluster creates a new one, as in Swarm.
      const isMember = deps.localNode().state !== "inactive";
      if (isMember && !request.ForceNewCluster) {
        throw new ClusterError("unavailable", ALREADY_IN_SWARM);
      }
      if (!request.AdvertiseAddr && !isMember) {
        const { defaultAdvertiseAddr } = readEngineConfig(deps.engineSocket);
        if (defaultAdvertiseAddr !== undefined) request.AdvertiseAddr = defaultAdvertiseAddr;
      }
      const spec = request.Spec;
      if (spec?.Name && spec.Name !== "default") {
        throw invalid('swarm spec must be named "default"');
      }
      const dataPathPort = request.DataPathPort ?? 0;
      if (dataPathPort !== 0 && (dataPathPort < 1024 || dataPathPort > 49_151)) {
        throw invalid(`Datapath port number is not in valid range (1024-49151) : ${dataPathPort}`);
      }
      const { SigningCACert, SigningCAKey, ExternalCAs: given, ...ca } = body.Spec?.CAConfig ?? {};
      const signing = { SigningCACert: SigningCACert ?? "", SigningCAKey: SigningCAKey ?? "" };
      const ExternalCAs = externalCas(given);
      // The spec is stored unencrypted and shown, so it must not contain the CA's key.
      if (spec?.CAConfig) {
        const CAConfig = {
          NodeCertExpiry: 0,
          ...ca,
          ...(ExternalCAs.length > 0 ? { ExternalCAs } : {}),
        };
        request.Spec = { ...spec, CAConfig };
      }
      const rootCa = await readSigningCa(signing, deps.nowMs());
      if (isMember) return c.json(await forceWithSettings(context, request, signing));
      if (rootCa) request.rootCa = rootCa;
      else refuseUnknownRoot(ExternalCAs);
      return c.json(await deps.init(request));
    },
  }),

  route({
    method: "POST",
    path: "/swarm/join",
    role: "all",
    scope: "cluster",
    handler: async (c, { deps }) => {
      const { Availability, ...body } = await readBody(c, joinSchema);
      if (deps.localNode().state !== "inactive") {
        throw new ClusterError("unavailable", ALREADY_IN_SWARM);
      }
      if (body.RemoteAddrs.length === 0) {
        throw invalid("at least 1 RemoteAddr is required to join");
      }
      const request: JoinRequest = { ...body, ...availabilityField(Availability) };
      await deps.join(request);
      return c.body(null, 200);
    },
  }),

  route({
    method: "POST",
    path: "/swarm/leave",
    role: "all",
    scope: "cluster",
    handler: async (c, { deps }) => {
      await deps.leave({ force: isTruthy(c.req.query("force")) });
      return c.body(null, 200);
    },
  }),

  route({
    method: "GET",
    path: "/swarm",
    role: "all",
    scope: "cluster",
    handler: async (c, { deps }) => {
      const cluster = await deps.read((view) => view.cluster());
      if (!cluster) throw new ClusterError("unavailable", NOT_IN_SWARM);
      const tokens = openTokens(deps.vault, cluster);
      return c.json({
        ...clusterInfo(cluster),
        JoinTokens: { Worker: tokens.worker, Manager: tokens.manager },
      });
    },
  }),

  route({
    method: "POST",
    path: "/swarm/update",
    role: "all",
    scope: "cluster",
    handler: async (c, context) => {
      const version = parseVersion("swarm", c.req.query("version"));
      const flag = (name: string) => parseGoBool(name, c.req.query(name));
      const rotateWorker = flag("rotateWorkerToken");
      const rotateManager = flag("rotateManagerToken");
      const rotateUnlockKey = flag("rotateManagerUnlockKey");
      const parsed = await readBody(c, clusterSpecSchema);
      await updateCluster(context, () => parsed, {
        version,
        rotateWorker,
        rotateManager,
        rotateUnlockKey,
      });
      return c.body(null, 200);
    },
  }),

  route({
    method: "GET",
    path: "/swarm/unlockkey",
    role: "all",
    scope: "cluster",
    handler: async (c, { deps }) => {
      const cluster = await deps.read((view) => view.cluster());
      c.header("Cache-Control", "no-store");
      return c.json({ UnlockKey: (cluster && openUnlockKey(deps.vault, cluster)) ?? "" });
    },
  }),

  route({
    method: "POST",
    path: "/swarm/unlock",
    role: "all",
    scope: "cluster",
    handler: async (c, { deps }) => {
      const { UnlockKey } = await readBody(c, unlockSchema);
      const local = deps.localNode();
      if (local.state === "inactive") throw new ClusterError("unavailable", NOT_IN_SWARM);
      if (local.state !== "locked") {
        // On a worker, `read` throws the "not a manager" error.
        if (!local.isManager) await deps.read((view) => view.index);
        throw new ClusterError("name-conflict", NOT_LOCKED);
      }
      await deps.unlock(parseUnlockKey(UnlockKey ?? ""));
      return c.body(null, 200);
    },
  }),
];

type UpdateOptions = {
  /** The version that the client has read. */
  version?: number;
  rotateWorker?: boolean;
  rotateManager?: boolean;
  rotateUnlockKey?: boolean;
};

async function updateCluster(
  context: ApiContext,
  specOf: (current: ClusterSpec) => ParsedClusterSpec,
  { version, rotateWorker, rotateManager, rotateUnlockKey }: UpdateOptions = {},
): Promise<void> {
  const { deps } = context;
  await proposeWithRetry(context, async () => {
    const cluster = await deps.read((view) => view.cluster());
    if (!cluster) throw new ClusterError("unavailable", NOT_IN_SWARM);
    const parsed = specOf(cluster.spec);
    const entries = keptExternalCas(
      parsed.CAConfig,
      externalCas(parsed.CAConfig?.ExternalCAs),
      cluster,
    );
    const spec = checkClusterSpec(parsed, cluster.spec, entries);
    await deps.read((view) => {
      requireLongIntegers(view, spec, cluster.spec);
      requireHeartbeatFloor(view, spec);
    });
    const ca = await planCaChange(parsed.CAConfig, entries, cluster, deps);
    const token = () => makeJoinToken(cluster.rootCa.certificatePem, deps.random);
    const joinTokens = () =>
      sealTokens(deps.vault, {
        worker: rotateWorker ? token() : cluster.joinTokens.worker,
        manager: rotateManager ? token() : cluster.joinTokens.manager,
      });
    const isLocked = spec.EncryptionConfig.AutoLockManagers;
    const needsUnlockKey = isLocked && (cluster.unlockKey === undefined || rotateUnlockKey);
    return {
      type: "update",
      table: "cluster",
      id: cluster.id,
      ifVersion: deps.specVersions.checkVersion(cluster, version ?? cluster.version),
      set: {
        spec,
        ...(rotateWorker || rotateManager ? { joinTokens: joinTokens() } : {}),
        ...ca.set,
        ...(needsUnlockKey ? newUnlockKey(deps, cluster) : {}),
      },
      unset: [...ca.unset, ...(isLocked ? [] : ["unlockKey"])],
    };
  });
}

/**
 * Runs `--force-new-cluster`, and then applies the settings that the request names. They are checked first, because
 * forcing cannot be undone.
 */
async function forceWithSettings(
  context: ApiContext,
  request: InitRequest,
  signing: Required<Pick<CaConfigRequest, "SigningCACert" | "SigningCAKey">>,
): Promise<string> {
  const { mergeSpec } = await import("../../../node/lifecycle/initial-objects.ts");
  mergeSpec(request);
  const { deps } = context;
  const id = await deps.init(request);
  try {
    const { cluster, node } = await deps.read((view) => ({
      cluster: view.cluster(),
      node: view.node(id),
    }));
    const isChanged = cluster && !isDeepStrictEqual(mergeSpec(request, cluster.spec), cluster.spec);
    if (isChanged || signing.SigningCACert !== "") {
      await updateCluster(context, (current) => {
        const spec = mergeSpec(request, current);
        return { ...spec, CAConfig: { ...spec.CAConfig, ...signing } };
      });
    }
    const { Availability } = request;
    if (node && Availability) {
      const set = { spec: { ...node.spec, Availability } };
      await propose(context, [{ type: "update", table: "node", id, set }]);
    }
  } catch (cause) {
    if (!(cause instanceof ClusterError)) throw cause;
    const text = `This node is now the only manager, but the other options were not applied: ${cause.message}. Set them with docker swarm update or docker node update`;
    throw new ClusterError(cause.code, text, { cause });
  }
  return id;
}

/** A leader of 0.1.0 would use a period below the minimum, and mark every node down. */
function requireHeartbeatFloor(view: ClusterView, { Dispatcher }: ClusterSpec): void {
  if (Dispatcher.HeartbeatPeriod === view.cluster()?.spec.Dispatcher.HeartbeatPeriod) return;
  if (msOf(Dispatcher.HeartbeatPeriod) >= HEARTBEAT_PERIOD_MS_MIN) return;
  requireLevel(
    view,
    HEARTBEAT_FLOOR_LEVEL,
    `a heartbeat period below ${HEARTBEAT_PERIOD_MS_MIN} ms`,
  );
}

function availabilityField(availability: NodeAvailability | "" | undefined): {
  Availability?: NodeAvailability;
} {
  return availability ? { Availability: availability } : {};
}

/**
 * Creates a new unlock key. Also starts rotating the data key, which encrypts secrets, because anyone with the old
 * unlock key could have read the data key.
 */
function newUnlockKey(
  { vault, nowMs }: Pick<ApiDeps, "vault" | "nowMs">,
  { dataKeys }: Cluster,
): Pick<Cluster, "unlockKey" | "dataKeys"> {
  const nextId = dataKeys?.nextId ?? vault.createNextKey(nowMs());
  return {
    unlockKey: sealUnlockKey(vault, makeUnlockKey()),
    dataKeys: { ...dataKeys, nextId },
  };
}

/**
 * Rejects an external CA entry that has no root certificate (CACert) at `swarm init`. Such an entry would have to sign
 * with the cluster's own root key. No external CA can have that key, because init has not generated it yet.
 */
function refuseUnknownRoot(entries: readonly ExternalCa[]): void {
  if (entries.every(({ CACert }) => CACert !== "")) return;
  throw invalid(
    "an external CA cannot sign for the root CA that init generates: run init without it, then run docker swarm ca --rotate --ca-cert FILE --external-ca protocol=cfssl,url=URL",
  );
}

/**
 * Validates a cluster spec and returns it in stored form. As in Swarm, the new spec replaces the old one. The
 * exceptions are the Raft settings, the heartbeat period and the certificate expiry.
 */
function checkClusterSpec(
  parsed: ParsedClusterSpec,
  current: ClusterSpec,
  ExternalCAs: ExternalCa[],
): ClusterSpec {
  // An empty name means "default", as in Swarm.
  if (parsed.Name && parsed.Name !== "default") {
    throw invalid('swarm spec must be named "default"');
  }
  const ca = parsed.CAConfig;
  // Zero means that the field is not set.
  if (ca?.NodeCertExpiry && Number(ca.NodeCertExpiry) < CERT_EXPIRY_NS_MIN) {
    throw controlError("invalid-argument", "minimum certificate expiry time is: 1h0m0s");
  }
  const HeartbeatPeriod = parsed.Dispatcher?.HeartbeatPeriod || current.Dispatcher.HeartbeatPeriod;
  const periodMs = msOf(HeartbeatPeriod);
  if (periodMs < 0) {
    throw controlError("invalid-argument", "heartbeat time period cannot be a negative duration");
  }
  // Go clients send zero for ticks that they do not set.
  const raft = {
    ...current.Raft,
    ...omitEmpty(parsed.Raft ?? {}, ["KeepOldSnapshots", "LogEntriesForSlowFollowers"]),
  };
  // Clients such as docker-py omit the labels. Without this one, a node's cleanup would widen to all images.
  const { [CLEANUP_DEFAULT_LABEL]: cleanup } = current.Labels ?? {};
  return {
    Name: "default",
    Labels: {
      ...(cleanup !== undefined && { [CLEANUP_DEFAULT_LABEL]: cleanup }),
      ...parsed.Labels,
    },
    Orchestration: { TaskHistoryRetentionLimit: 0, ...parsed.Orchestration },
    Raft: raft,
    Dispatcher: { HeartbeatPeriod },
    CAConfig: {
      NodeCertExpiry: ca?.NodeCertExpiry || current.CAConfig.NodeCertExpiry,
      ...(ca?.ForceRotate === undefined ? {} : { ForceRotate: ca.ForceRotate }),
      ...(ExternalCAs.length > 0 ? { ExternalCAs } : {}),
    },
    TaskDefaults: parsed.TaskDefaults ?? {},
    EncryptionConfig: { AutoLockManagers: false, ...parsed.EncryptionConfig },
  };
}
