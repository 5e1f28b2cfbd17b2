/** Builds the objects of a new cluster: its CA, first certificate, cluster object, first node and networks. */
import {
  chooseSubnet,
  DEFAULT_ADDRESS_POOLS,
  DEFAULT_MESH_POOL,
  firstMeshAddress,
  validatePools,
} from "../../../core/allocator/ipam.ts";
import { ClusterError } from "../../../core/errors.ts";
import { newId, type UnixMs } from "../../../core/ids.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { type ClusterSpec, defaultClusterSpec } from "../../../core/objects/cluster.ts";
import type { NetworkSpec } from "../../../core/objects/network.ts";
import type { Random } from "../../../core/random.ts";
import type { CreateAction, Proposal } from "../../../core/store/action.ts";
import { createKeyAndCsr, createRootCa, issueCertificate } from "../../../net/pki/issue.ts";
import { makeJoinToken } from "../../../net/pki/join-token.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { NodeAddresses } from "../../platform/host/address.ts";
import type { InitRequest } from "./node-api.ts";
import { makeUnlockKey } from "../../platform/sealing/unlock-key.ts";
import { msOf } from "../../../core/objects/object-meta.ts";

export const DEFAULT_SUBNET_SIZE = 24;
const DATA_PATH_PORT_DEFAULT = 4789;
const CERTIFICATE_LIFETIME_MIN_MS = 3_600_000;

/**
 * The earliest plausible date, which is before shoal existed. If the host's clock shows an earlier date, the clock has
 * never been set.
 */
const EARLIEST_PLAUSIBLE_MS = Date.UTC(2025, 0, 1);

/**
 * The predefined node-local networks that services can attach to. Source: SwarmKit, label com.docker.swarm.predefined.
 */
const PREDEFINED = [
  { name: "host", driver: "host" },
  { name: "bridge", driver: "bridge" },
  { name: "none", driver: "null" },
] as const;

export type InitialCluster = {
  nodeId: string;
  clusterId: string;
  tls: TlsIdentity;
  dataPathPort: number;
  addressPools: string[];
  proposal: Proposal;
};

/**
 * Builds the first Raft proposal of a new cluster, without side effects.
 * @throws {ClusterError} with code `invalid-argument` and Docker's message if the request is invalid, or
 * `failed-precondition` if the host's clock was never set.
 */
export async function buildInitialCluster(input: {
  request: InitRequest;
  addresses: NodeAddresses;
  /** All IPv4 addresses of this host. */
  hostAddresses?: readonly string[];
  nowMs: UnixMs;
  random: Random;
}): Promise<InitialCluster> {
  const { request, addresses, hostAddresses = [], nowMs, random } = input;
  if (nowMs < EARLIEST_PLAUSIBLE_MS) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot initialize a cluster: this host's clock shows ${new Date(nowMs).toISOString()}, so the cluster's CA certificate would already be expired. Set the clock first`,
    );
  }
  const spec = mergeSpec(request);
  const dataPathPort = request.DataPathPort || DATA_PATH_PORT_DEFAULT;
  if (dataPathPort < 1024 || dataPathPort > 49_151) {
    throw new ClusterError(
      "invalid-argument",
      `Datapath port number is not in valid range (1024-49151) : ${dataPathPort}`,
    );
  }
  const subnetSize = request.SubnetSize || DEFAULT_SUBNET_SIZE;
  if (subnetSize < 1 || subnetSize > 29) {
    throw new ClusterError("invalid-argument", `subnet size is out of range: ${subnetSize}`);
  }
  const addressPools = request.DefaultAddrPool?.length
    ? request.DefaultAddrPool
    : [...DEFAULT_ADDRESS_POOLS];
  validatePools(addressPools, subnetSize, DEFAULT_MESH_POOL);

  const ca = request.rootCa ?? (await createRootCa());
  const nodeId = newId(random);
  const clusterId = newId(random);
  const { keyPem, csrPem } = await createKeyAndCsr();
  const certificatePem = await issueCertificate({
    ca,
    csrPem,
    nodeId,
    role: "manager",
    clusterId,
    lifetimeMs: msOf(spec.CAConfig.NodeCertExpiry),
    nowMs,
  });
  const ingress = chooseSubnet({
    addressPools,
    subnetSize,
    meshPool: DEFAULT_MESH_POOL,
    used: [],
    hostAddresses: [addresses.dataPath, ...hostAddresses],
  });
  const network = (name: string, driver: string, extra: Partial<NetworkSpec>): NetworkSpec => ({
    Name: name,
    Labels: {},
    Driver: driver,
    Options: {},
    Internal: false,
    Attachable: false,
    Ingress: false,
    EnableIPv6: false,
    IPAM: { Driver: "default", Config: [] },
    ...extra,
  });
  const networks: CreateAction[] = [
    {
      type: "create",
      table: "network",
      object: {
        id: newId(random),
        spec: network("ingress", "overlay", {
          Ingress: true,
          IPAM: {
            Driver: "default",
            Config: [{ Subnet: ingress.subnet, Gateway: ingress.gateway }],
          },
        }),
        subnet: ingress.subnet,
        gateway: ingress.gateway,
        vni: 4096,
      },
    },
    ...PREDEFINED.map(
      ({ name, driver }): CreateAction => ({
        type: "create",
        table: "network",
        object: { id: newId(random), spec: network(name, driver, {}), predefined: true },
      }),
    ),
  ];
  return {
    nodeId,
    clusterId,
    tls: { certificatePem, keyPem, caCertificatePem: ca.certificatePem },
    dataPathPort,
    addressPools,
    proposal: {
      id: newId(random),
      atMs: nowMs,
      mode: "all",
      actions: [
        {
          type: "create",
          table: "cluster",
          object: {
            id: clusterId,
            spec,
            rootCa: ca,
            ...(spec.EncryptionConfig.AutoLockManagers ? { unlockKey: makeUnlockKey() } : {}),
            joinTokens: {
              worker: makeJoinToken(ca.certificatePem, random),
              manager: makeJoinToken(ca.certificatePem, random),
            },
            addressPools,
            subnetSize,
            meshPool: DEFAULT_MESH_POOL,
            dataPathPort,
            level: OWN_LEVEL,
          },
        },
        {
          type: "create",
          table: "node",
          object: {
            id: nodeId,
            spec: { Labels: {}, Role: "manager", Availability: request.Availability ?? "active" },
            status: { state: "unknown", message: "", addr: addresses.advertise.host },
            role: "manager",
            managerAddr: `${addresses.advertise.host}:${addresses.advertise.port}`,
            index: 1,
            meshAddress: firstMeshAddress(DEFAULT_MESH_POOL),
            dataPathAddr: addresses.dataPath,
            level: OWN_LEVEL,
          },
        },
        ...networks,
      ],
    },
  };
}

/**
 * Merges the requested cluster spec over `base`. Docker does this for `swarm init`, but not for `swarm update`.
 * Source: moby daemon/cluster.
 */
export function mergeSpec(request: InitRequest, base = defaultClusterSpec()): ClusterSpec {
  const requested = request.Spec ?? {};
  const name = requested.Name || base.Name;
  if (name !== "default")
    throw new ClusterError("invalid-argument", 'swarm spec must be named "default"');
  const spec: ClusterSpec = {
    ...base,
    Name: name,
    Labels: requested.Labels ?? base.Labels,
    Orchestration: { ...base.Orchestration, ...requested.Orchestration },
    Raft: { ...base.Raft, ...withoutZeros(requested.Raft) },
    Dispatcher: { ...base.Dispatcher, ...withoutZeros(requested.Dispatcher) },
    CAConfig: { ...base.CAConfig, ...withoutZeros(requested.CAConfig) },
    TaskDefaults: { ...base.TaskDefaults, ...requested.TaskDefaults },
    EncryptionConfig: {
      AutoLockManagers:
        base.EncryptionConfig.AutoLockManagers ||
        request.AutoLockManagers === true ||
        requested.EncryptionConfig?.AutoLockManagers === true,
    },
  };
  if (msOf(spec.CAConfig.NodeCertExpiry) < CERTIFICATE_LIFETIME_MIN_MS) {
    throw new ClusterError("invalid-argument", "minimum certificate expiry time is: 1h0m0s");
  }
  return spec;
}

/** Drops zero values, which the Docker CLI sends for flags that were not set. */
function withoutZeros<T extends Record<string, unknown>>(fields: T | undefined): Partial<T> {
  const entries = Object.entries(fields ?? {}).filter(
    ([, value]) => value !== 0 && value !== null && value !== undefined,
  );
  // The cast is safe, because the entries are a subset of T's.
  return Object.fromEntries(entries) as Partial<T>;
}
