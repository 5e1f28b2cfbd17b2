/** The validated arguments of `shoal cluster create` and `shoal node add`. */
import {
  DEFAULT_ADDRESS_POOLS,
  DEFAULT_MESH_POOL,
  validatePools,
} from "../../../core/allocator/ipam.ts";
import { cannotUse } from "../../../core/errors.ts";
import type { RepositoryAccess } from "../../../net/rpc/backup-schemas.ts";
import { BESIDE_SWARM } from "../../platform/host/beside-swarm.ts";
import { DEFAULT_SOCKET } from "../../platform/host/default-paths.ts";
import { parseSshTarget } from "../ssh.ts";
import { type AddressSelectors, parseSelectors } from "./addresses.ts";
import type { HostArgument } from "./remote.ts";

const HOSTS_MAX = 100;
const MANAGERS_MAX = 7;
/** The Docker CLI's rule for context names. */
const CONTEXT_NAME = /^[a-zA-Z0-9][a-zA-Z0-9_.+-]+$/;

export type Role = "manager" | "worker";

type HostFlags = {
  release?: string;
  besideSwarm?: boolean;
  advertiseAddr?: string[];
  dataPathAddr?: string[];
};
export type CreateFlags = HostFlags & {
  managers?: string;
  controlPort?: string;
  dataPathPort?: string;
  defaultAddrPool?: string[];
  defaultAddrPoolMaskLength?: string;
  contextName?: string;
  skipContext?: boolean;
};
export type AddFlags = HostFlags & { role?: Role };

/** The settings that are fixed when a cluster is created. Undefined means the default. */
export type InitSettings = {
  controlPort: number | undefined;
  dataPathPort: number | undefined;
  addressPools: string[] | undefined;
  subnetSize: number | undefined;
};

type Common = {
  hosts: HostArgument[];
  releaseDir: string | undefined;
  isBesideSwarm: boolean;
  advertise: AddressSelectors;
  dataPath: AddressSelectors;
};
/** The backup from which `--restore` creates the cluster. */
export type RestoreSource = {
  access: RepositoryAccess;
  snapshot: string | undefined;
  isRehearsal: boolean;
  withoutData: string[];
};
export type CreateRequest = Common & {
  type: "create";
  /** Undefined means the default for the number of hosts. */
  managerCount: number | undefined;
  settings: InitSettings;
  context: { name: string | undefined } | undefined;
  enablesIngress: boolean;
  restore?: RestoreSource;
};
export type AddRequest = Common & { type: "add"; role: Role | undefined };
export type Request = CreateRequest | AddRequest;

/** @throws {ClusterError} with code `invalid-argument`. */
export function parseCreate(
  names: string[],
  flags: CreateFlags,
  enablesIngress: boolean,
): CreateRequest {
  const common = parseCommon(names, flags);
  const managerCount = integer(
    "--managers",
    flags.managers,
    1,
    Math.min(MANAGERS_MAX, names.length),
  );
  if (managerCount !== undefined && managerCount % 2 === 0) {
    throw cannotUse(
      `--managers ${managerCount}`,
      `use an odd number; ${managerCount} managers tolerate no more failures than ${managerCount - 1}`,
    );
  }
  const beside = common.isBesideSwarm ? BESIDE_SWARM : undefined;
  const settings = {
    controlPort: integer("--control-port", flags.controlPort, 1, 65_535) ?? beside?.controlPort,
    dataPathPort:
      integer("--data-path-port", flags.dataPathPort, 1024, 49_151) ?? beside?.dataPathPort,
    addressPools:
      flags.defaultAddrPool?.flatMap((it) => it.split(",")) ?? (beside && [beside.addressPool]),
    subnetSize: integer("--default-addr-pool-mask-length", flags.defaultAddrPoolMaskLength, 1, 29),
  };
  validatePools(
    settings.addressPools ?? DEFAULT_ADDRESS_POOLS,
    settings.subnetSize ?? 24,
    DEFAULT_MESH_POOL,
  );
  const name = flags.contextName;
  if (name !== undefined && (name === "default" || !CONTEXT_NAME.test(name))) {
    throw cannotUse(
      `--context-name ${JSON.stringify(name)}`,
      'use two or more letters, digits or "_.+-", and not "default"',
    );
  }
  const context = flags.skipContext ? undefined : { name };
  return { ...common, type: "create", managerCount, settings, context, enablesIngress };
}

/** @throws {ClusterError} with code `invalid-argument`. */
export function parseAdd(names: string[], flags: AddFlags): AddRequest {
  return { ...parseCommon(names, flags), type: "add", role: flags.role };
}

function parseCommon(names: string[], flags: HostFlags): Common {
  if (names.length > HOSTS_MAX)
    throw cannotUse(
      `${names.length} hosts`,
      `give at most ${HOSTS_MAX}, and add more with "shoal node add"`,
    );
  if (flags.release === "") throw cannotUse("--release", "its value is empty");
  const hosts = names.map((name, index) => {
    const target = parseSshTarget(`ssh://${name.replace(/^ssh:\/\//, "")}`, DEFAULT_SOCKET);
    const port = Number(target?.port ?? 22);
    if (target?.path !== DEFAULT_SOCKET || port < 1 || port > 65_535)
      throw cannotUse(`the host ${JSON.stringify(name)}`, "expected [USER@]HOST[:PORT]");
    if (names.indexOf(name) < index) throw cannotUse(`the host ${name}`, "it is listed twice");
    return { name, target };
  });
  return {
    hosts,
    releaseDir: flags.release,
    isBesideSwarm: flags.besideSwarm === true,
    advertise: parseSelectors("--advertise-addr", flags.advertiseAddr ?? [], hosts),
    dataPath: parseSelectors("--data-path-addr", flags.dataPathAddr ?? [], hosts),
  };
}

function integer(
  flag: string,
  text: string | undefined,
  min: number,
  max: number,
): number | undefined {
  if (text === undefined) return undefined;
  if (/^\d+$/.test(text) && Number(text) >= min && Number(text) <= max) return Number(text);
  throw cannotUse(`${flag} ${JSON.stringify(text)}`, `expected a number from ${min} to ${max}`);
}
