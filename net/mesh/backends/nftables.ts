/**
 * The nftables backend, with one table per address family. Changes that affect only set elements are sent over netlink.
 * All other changes, and changes that netlink rejects, use the `nft` command.
 *
 * - Tables are replaced or changed atomically, so the kernel always has a complete table.
 * - If the kernel's state is unknown, as after a failure, the next update replaces the whole table.
 * - The IPv6 table exists only while an overlay network uses IPv6. A leftover IPv6 table is removed once, at startup.
 * - Both tables change in one transaction. If that fails they are applied separately, so IPv6 cannot block IPv4.
 *
 * A periodic check looks for changes by other software, whenever the kernel's ruleset generation number has changed. It
 * checks that the table exists, because `nft flush ruleset` removes it. It also compares a hash of the table's listing
 * with the hash from after the last update. Listing a large table is slow, so that is done for at most 1% of the time.
 */
import { createHash } from "node:crypto";
import { ClusterError } from "../../../core/errors.ts";
import {
  errorSummary,
  type ConnectionCount,
  type MeshBackend,
  type RunCommand,
} from "./backend.ts";
import { countsOf } from "./connections.ts";
import { NFT_TABLE } from "../plan/names.ts";
import {
  isNftChangeEmpty,
  NO_NFT_CHANGE,
  type NftChange,
  nftChangesText,
  nftPlanChange,
  textNftChange,
} from "./nft-change.ts";
import type { Nft } from "../kernel/nft-netlink.ts";
import type { Family, FilterPlan } from "../plan/plan.ts";
import {
  ADDRESS_COUNTERS,
  type NftFeatures,
  nftDeleteText,
  nftTableName,
  nftTableText,
  PORT_COUNTERS,
  renderNftTable,
} from "../kernel/render.ts";

/** If an incremental update needs more commands or elements than this, the whole table is replaced instead. */
const CHANGE_COMMANDS_MAX = 2_000;
/**
 * After a full comparison of the table, wait 100 times its duration before the next one. This limits full comparisons
 * to 1% of the time.
 */
const FULL_CHECK_COST_FACTOR = 100;
/** The dual-stack table that early versions created. It is deleted if found. */
const LEGACY_TABLE = `inet ${NFT_TABLE}`;

type Table = {
  family: Family;
  /** The desired contents of the table. Undefined if the table should not exist. */
  desired?: FilterPlan;
  applied?: FilterPlan;
  /** True if the table may still exist in the kernel, left by an earlier agent process or a failed transaction. */
  mayExist: boolean;
  digest?: string;
};

/** Creates the nftables backend. It runs no command until it is used. */
export function nftablesBackend(run: RunCommand, netlink: Nft): MeshBackend {
  const ipv4: Table = { family: "ipv4", mayExist: true };
  const ipv6: Table = { family: "ipv6", mayExist: true };
  const executor = createExecutor(run, netlink);
  const { tableExists, legacyTableRemoval, listDigest, readConnections } = createReaders(run);
  let features: NftFeatures = { hasCounters: true };
  let mayLegacyTableExist = true;
  let problem: string | undefined;
  let fullCheckDueMs = 0;
  let seenGeneration: number | undefined;

  /**
   * Applies the changes in one nftables transaction. If it fails, the kernel state of `tables` is treated as unknown.
   */
  const transact = async (changes: readonly NftChange[], tables: Table[]) => {
    let isDone = false;
    try {
      await executor.execute(changes);
      isDone = true;
    } finally {
      for (const table of tables) {
        delete table.digest;
        if (!isDone || !table.desired) delete table.applied;
        else table.applied = table.desired;
        table.mayExist = !isDone;
      }
      seenGeneration = netlink.readGeneration();
    }
  };
  const fullReplacement = (table: Table) =>
    textNftChange(
      table.desired
        ? nftTableText(renderNftTable(table.desired, features))
        : nftDeleteText(table.family),
    );
  /** Returns the change that brings the table to its desired state, which may be empty. */
  const changeOf = async (table: Table) => {
    const { applied, desired } = table;
    if (!desired) {
      if (applied) return fullReplacement(table);
      if (table.mayExist) {
        if (await tableExists(nftTableName(table.family))) return fullReplacement(table);
        table.mayExist = false;
      }
      return NO_NFT_CHANGE;
    }
    if (!applied) return fullReplacement(table);
    return nftPlanChange(applied, desired, CHANGE_COMMANDS_MAX, features) ?? fullReplacement(table);
  };
  const applyOne = async (table: Table, changes: NftChange[]) => {
    if (changes.every(isNftChangeEmpty)) {
      markUnchanged(table);
      return;
    }
    try {
      await transact(changes, [table]);
    } catch {
      // The kernel's table differs from the expected state, so replace it.
      await transact([fullReplacement(table)], [table]);
    }
  };
  const markUnchanged = (table: Table) => {
    if (table.applied && table.desired) table.applied = table.desired;
  };
  const applyIpv6 = async (change: NftChange) => {
    try {
      await applyOne(ipv6, [change]);
      problem = undefined;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      problem = `Failed to configure IPv6 on this node (IPv4 is unaffected): ${error.message}`;
    }
  };

  return {
    name: "nftables",
    hasLocalVirtualIps: false,
    sysctls: [],
    inputRules: [],
    problem: () => problem,
    notes: () => limitations(features, executor.netlinkProblem()),
    probe: async (sample) => {
      features = await probeNftables(run, sample);
    },
    apply: async (plan, plan6) => {
      ipv4.desired = plan;
      if (plan6) ipv6.desired = plan6;
      else delete ipv6.desired;
      const [change, change6, old] = await Promise.all([
        changeOf(ipv4),
        changeOf(ipv6),
        mayLegacyTableExist ? legacyTableRemoval() : NO_NFT_CHANGE,
      ]);
      mayLegacyTableExist = false;
      if (problem === undefined && !isNftChangeEmpty(change6)) {
        try {
          await transact([old, change, change6], isNftChangeEmpty(change) ? [ipv6] : [ipv4, ipv6]);
          markUnchanged(ipv4);
          return;
        } catch {
          // Fall through and apply IPv4 and IPv6 separately, to find out which one failed.
        }
      }
      await applyOne(ipv4, [old, change]);
      await applyIpv6(change6);
    },
    repair: async () => {
      if (!ipv4.applied) return {};
      const tables = [ipv4, ipv6].filter(({ applied }) => applied !== undefined);
      if (problem !== undefined) await applyIpv6(await changeOf(ipv6));
      const generation = netlink.readGeneration();
      const isUntouched = generation !== undefined && generation === seenGeneration;
      // No table has changed since the last check, so skip the listing.
      if (isUntouched && tables.every(({ digest }) => digest !== undefined)) return {};
      const startMs = performance.now();
      const isListing = startMs >= fullCheckDueMs;
      const drifted: Table[] = [];
      for (const table of tables) {
        const isPresent = await tableExists(nftTableName(table.family));
        if (isPresent && !isListing) continue;
        const actualDigest = isPresent ? await listDigest(table) : undefined;
        if (
          actualDigest === undefined ||
          (table.digest !== undefined && table.digest !== actualDigest)
        ) {
          drifted.push(table);
        } else table.digest = actualDigest;
      }
      if (isListing) {
        const costMs = performance.now() - startMs;
        fullCheckDueMs = performance.now() + costMs * FULL_CHECK_COST_FACTOR;
        seenGeneration = generation;
      }
      if (drifted.length === 0) return {};
      await transact(drifted.map(fullReplacement), drifted);
      return { "nft-table": drifted.length };
    },
    readConnections: async () => (features.hasCounters ? readConnections([ipv4, ipv6]) : []),
    isPresent: async () => {
      for (const name of [nftTableName("ipv4"), LEGACY_TABLE, nftTableName("ipv6")]) {
        if (await tableExists(name)) return true;
      }
      return false;
    },
    wipe: async () => {
      delete ipv4.desired;
      delete ipv6.desired;
      ipv6.mayExist = true;
      const changes = [await legacyTableRemoval(), fullReplacement(ipv4), await changeOf(ipv6)];
      await transact(changes, [ipv4, ipv6]);
      problem = undefined;
    },
  };
}

/** Sends changes to the kernel: over netlink if they touch only set elements, otherwise with `nft -f`. */
function createExecutor(run: RunCommand, netlink: Nft) {
  /** The netlink error of the last element change that had to fall back to `nft`. */
  let netlinkProblem: string | undefined;
  /**
   * Returns the nftables set element changes. Returns undefined if any change also needs `nft` commands, such as
   * creating a chain.
   */
  const elementsOf = (changes: readonly NftChange[]) =>
    changes.every(({ before, after }) => before.length + after.length === 0)
      ? changes.flatMap(({ elements }) => elements)
      : undefined;
  /**
   * Sends the changes to the kernel in one transaction.
   * @throws {ClusterError} with code `unavailable` on failure. The changes may or may not have been applied.
   */
  const execute = async (changes: readonly NftChange[]) => {
    const elements = elementsOf(changes);
    let netlinkError: string | undefined;
    if (elements) {
      try {
        if (netlink.change(elements)) {
          netlinkProblem = undefined;
          return;
        }
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        netlinkError = error.message;
      }
    }
    const result = await run(["nft", "-f", "-"], nftChangesText(changes));
    if (result.code !== 0) {
      throw new ClusterError(
        "unavailable",
        `Failed to update nftables rules: ${errorSummary(result)}`,
      );
    }
    if (elements) netlinkProblem = netlinkError;
  };
  return { execute, netlinkProblem: () => netlinkProblem };
}

/** Read-only queries of the kernel's tables. */
function createReaders(run: RunCommand) {
  // Checks whether the table exists by dry-running `create table`, which fails for an existing table. Listing would be
  // slow, because nft reads the whole table to list any part of it.
  const tableExists = async (name: string) => {
    const result = await run(["nft", "-c", "-f", "-"], `create table ${name}\n`);
    return result.code !== 0 && /File exists/.test(result.stderr);
  };
  const legacyTableRemoval = async () =>
    (await tableExists(LEGACY_TABLE))
      ? textNftChange(`delete table ${LEGACY_TABLE}`)
      : NO_NFT_CHANGE;
  const listDigest = async (table: Table) => {
    const result = await run([
      "nft",
      "-s",
      "list",
      "table",
      ...nftTableName(table.family).split(" "),
    ]);
    if (result.code !== 0) return undefined;
    return createHash("sha256").update(result.stdout).digest("hex");
  };
  /** Reads the per-element counters of a set. */
  const readCounters = async (table: Table, set: string) => {
    const name = nftTableName(table.family).split(" ");
    const result = await run(["nft", "-j", "list", "set", ...name, set]);
    if (result.code !== 0) {
      throw new ClusterError(
        "unavailable",
        `Failed to read nftables counters: ${errorSummary(result)}`,
      );
    }
    return parseNftCounters(result.stdout);
  };
  const readConnections = async (tables: readonly Table[]) => {
    const counts: ConnectionCount[] = [];
    for (const table of tables) {
      const plan = table.applied;
      if (!plan) continue;
      const [byAddress, byPort] = await Promise.all([
        readCounters(table, ADDRESS_COUNTERS),
        readCounters(table, PORT_COUNTERS),
      ]);
      counts.push(...countsOf(plan, { byAddress, byPort }));
    }
    return counts;
  };
  return { tableExists, legacyTableRemoval, listDigest, readConnections };
}

function limitations(features: NftFeatures, netlinkProblem: string | undefined): string[] {
  return [
    ...(features.hasCounters
      ? []
      : [
          "nftables: connections per service are not counted because this version of nft or the kernel does not support counters in sets; upgrade to enable them",
        ]),
    ...(netlinkProblem === undefined
      ? []
      : [
          `nftables: netlink updates failed, so changes use the slower nft command: ${netlinkProblem}`,
        ]),
  ];
}

/**
 * Detects optional nftables features by dry-running (`nft -c`) a table rendered from `sample`.
 * @throws {ClusterError} with code `unavailable` if nft is missing or too old, or if the kernel rejects the table.
 */
async function probeNftables(run: RunCommand, sample: FilterPlan): Promise<NftFeatures> {
  const version = await run(["nft", "--version"]);
  if (version.code === 127) {
    throw new ClusterError(
      "unavailable",
      'Cannot use the nftables back-end: command "nft" not found; install package nftables',
    );
  }
  const [, major = "0", minor = "0", patch = "0"] =
    /v(\d+)\.(\d+)(?:\.(\d+))?/.exec(version.stdout) ?? [];
  const number = Number(major) * 1_000_000 + Number(minor) * 1_000 + Number(patch);
  // Interval sets with concatenated keys require nft 0.9.3 and Linux 5.6.
  if (number < 9_003) {
    throw new ClusterError(
      "unavailable",
      `Cannot use the nftables back-end: nft ${major}.${minor}.${patch} is older than 0.9.3; upgrade package nftables`,
    );
  }
  const dryRun = (features: NftFeatures) =>
    run(["nft", "-c", "-f", "-"], nftTableText(renderNftTable(sample, features)));
  if ((await dryRun({ hasCounters: true })).code === 0) return { hasCounters: true };
  const plain = await dryRun({ hasCounters: false });
  if (plain.code === 0) return { hasCounters: false };
  throw new ClusterError(
    "unavailable",
    `Cannot use the nftables back-end: the kernel rejected its rules (requires nf_tables with nat, fib, numgen, hash and conntrack zones, Linux 5.6 or later): ${errorSummary(plain)}`,
  );
}

/**
 * Parses `nft -j list set` output into packet counts by address or by `<port>/<protocol>`. Unrecognized elements are
 * skipped.
 */
export function parseNftCounters(output: string): Map<string, number> {
  const counters = new Map<string, number>();
  // The cast is safe because all fields are optional and each is checked before use.
  const listed = JSON.parse(output) as {
    nftables?: {
      set?: { elem?: { elem?: { val?: unknown; counter?: { packets?: number } } }[] };
    }[];
  };
  for (const { set } of listed.nftables ?? []) {
    for (const { elem } of set?.elem ?? []) {
      const frontend = frontendOf(elem?.val);
      const packets = elem?.counter?.packets;
      if (frontend !== undefined && packets !== undefined) counters.set(frontend, packets);
    }
  }
  return counters;
}

function frontendOf(value: unknown): string | undefined {
  if (typeof value === "string") return value;
  if (typeof value !== "object" || value === null || !("concat" in value)) return undefined;
  if (!Array.isArray(value.concat)) return undefined;
  const [protocol, port]: unknown[] = value.concat;
  return typeof protocol === "string" && typeof port === "number"
    ? `${port}/${protocol}`
    : undefined;
}
