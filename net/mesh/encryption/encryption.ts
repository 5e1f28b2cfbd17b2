/**
 * Programs the VXLAN device, IPsec policies and security associations (SAs) of encrypted networks, as planned by
 * encryption-plan.ts.
 *
 * It also owns the sending generation, a random value that goes into this node's outbound keys (see esp.ts):
 *
 * 1. When an outbound SA is missing and cannot be created, a new generation is generated and reported to the managers.
 * 2. The generation comes back in this node's peer entry, which shows that the peers were sent it too.
 * 3. SAs are created with it, after a short delay for peers that an older SA still reaches.
 * 4. SAs of the previous generation remain until it is dropped. The kernel sends with the newest SA.
 *
 * An outbound SA is created only with a generation from this process, and is recorded in `made` before the command
 * runs. Policies are added before the device and removed after it. Keys are passed on standard input and never appear
 * in messages.
 */
import { randomBytes } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import { withFreeEpoch } from "../../../core/encryption/key-epochs.ts";
import type { NodeEncryption } from "../../../core/objects/node.ts";
import {
  type BackendName,
  commandReaders,
  errorSummary,
  errorLinesOf,
  type RunCommand,
} from "../backends/backend.ts";
import { observedDevice } from "../kernel/device.ts";
import type { DriftCounts } from "../kernel/drift.ts";
import type { EncryptionPlan } from "../plan/encryption-plan.ts";
import {
  chooseOutbound,
  diffEncryption,
  type EncryptionState,
  type EncryptionSteps,
  outboundLines,
  parseAssociations,
  parsePolicies,
  removalLines,
  type SenderState,
} from "./state.ts";
import { ENCRYPTED_DEVICE, XFRM_BLOCK_PRIORITY, XFRM_REQID } from "../plan/names.ts";
import { type Interface, parseForwarding, parseNeighbours } from "../kernel/observe.ts";
import type { MeshTable } from "../../endpoints/table.ts";

const GENERATION_BYTES = 16;
/**
 * The delay before using a new generation for peers that the old one still reaches, so that they can install its SAs.
 */
const HOLD_MS = 2_000;
/** The backoff range for creating generations. Each new generation is sent to every node. */
const GENERATION_PERIOD_MS = 5_000;
const GENERATION_PERIOD_MS_MAX = 300_000;
const PROBE_PERIOD_MS = 60_000;
/** Errors which mean that the object already exists or is already gone. */
const HARMLESS =
  /File exists|No such process|No such file or directory|Cannot find device|Cannot assign requested/;

export type Encryption = {
  canEncrypt(): boolean;
  /** Tests whether the kernel and the active backend support encryption. */
  probe(): Promise<void>;
  /** Repeats a failed probe at most once a minute, in case the modules have been loaded since. */
  probeAgain(): Promise<void>;
  /**
   * Creates the objects that the plan needs. Call this before applying routes and filter rules. `isCheck` compares with
   * the kernel even if the plan is unchanged, and `counts` then reports the drift. Errors are deferred to `end`.
   */
  begin(
    plan: EncryptionPlan | undefined,
    interfaces: readonly Interface[],
    isCheck: boolean,
  ): Promise<{ counts: DriftCounts; isLinkNew: boolean }>;
  /**
   * Removes the objects that the plan no longer has. Call this after applying routes and filter rules.
   * @throws {ClusterError} unavailable if a command failed here or in `begin`.
   */
  end(plan: EncryptionPlan | undefined): Promise<void>;
  /** Returns the error from `begin`. It is the root cause if routes over the missing device fail too. */
  failure(): unknown;
  /** Returns the encryption state to report to the managers. */
  reportedState(): NodeEncryption;
  /** Returns the delay after which another round is needed even without changes, if any. */
  nextRoundInMs(): number | undefined;
  wipe(): Promise<void>;
};

/** Probes the kernel and starts from the generations and key IDs in this node's saved peer entry. */
export async function startEncryption(
  run: RunCommand,
  table: Pick<MeshTable, "peers" | "settings">,
  backendName: () => BackendName,
  options: { holdMs?: number; drawPeriodMs?: number } = {},
): Promise<Encryption> {
  const { holdMs = HOLD_MS, drawPeriodMs = GENERATION_PERIOD_MS } = options;
  const own = table.peers.get(`peer/${table.settings?.nodeId}`)?.encryption;
  let announced = { generations: own?.generations ?? [], keyIds: own?.keyIds ?? [] };
  const support = await probeSupport(run, backendName);
  let failure: unknown;
  let nextRoundInMs: number | undefined;
  let memory: SenderState = { made: new Set() };
  let drawnAtMs = Number.NEGATIVE_INFINITY;
  /** The number of generations created since all outbound SAs were last in place. */
  let drawCount = 0;
  let heldUntilMs = Number.NEGATIVE_INFINITY;
  let isBack = false;
  /** The removal commands to run at the end of the round. */
  let last: Pick<EncryptionSteps, "ipLast" | "bridgeLast"> = { ipLast: [], bridgeLast: [] };
  /** The plan that is known to be in the kernel. */
  let applied: EncryptionPlan | undefined;
  /** The kernel is known to have none of shoal's encryption objects. */
  let isClean = false;

  const { batch, observe, removeAll } = createCommands(run);

  /** Creates a new generation. `known` lists the generations that the managers have. */
  const draw = (known: readonly string[]) => {
    const before = memory.drawn === undefined ? known : [...known, memory.drawn];
    const drawn = withFreeEpoch(randomBytes(GENERATION_BYTES).toString("hex"), before);
    memory = { drawn, made: new Set() };
    drawnAtMs = performance.now();
    drawCount += 1;
    isBack = false;
  };
  const announce = (plan: EncryptionPlan) => {
    const { drawn } = memory;
    const { generations } = plan;
    const isNew = drawn !== undefined && !generations.includes(drawn);
    announced = {
      // Keep the previous generation, because peers still need it to decrypt traffic from existing SAs.
      generations: isNew ? [...generations.slice(-1), drawn] : generations,
      keyIds: plan.keyed?.keyIds ?? announced.keyIds,
    };
  };

  /** Creates outbound SAs. Returns the delay before the next attempt, if any, and the number of SAs that were lost. */
  const send = async (
    keyed: NonNullable<EncryptionPlan["keyed"]>,
    generations: readonly string[],
    found: EncryptionState,
  ) => {
    const nowMs = performance.now();
    if (memory.drawn !== undefined && !isBack && generations.includes(memory.drawn)) {
      isBack = true;
      heldUntilMs = nowMs + holdMs;
    }
    const choice = chooseOutbound(keyed, found.associations, memory, nowMs < heldUntilMs);
    for (const { name } of choice.add) memory.made.add(name);
    await batch("ip", outboundLines(choice));
    let nextRoundInMs = choice.isHeld ? heldUntilMs - nowMs : undefined;
    let lostCount = 0;
    if (choice.isGenerationWanted) {
      const periodMs = backOffMs(drawCount, drawPeriodMs, GENERATION_PERIOD_MS_MAX);
      const waitMs = drawnAtMs + periodMs - nowMs;
      if (waitMs > 0) nextRoundInMs = Math.min(nextRoundInMs ?? waitMs, waitMs);
      else {
        draw(generations);
        ({ lostCount } = choice);
      }
    } else if (choice.add.length === 0 && !choice.isHeld) drawCount = 0;
    return { nextRoundInMs, lostCount };
  };

  const clean = async () => {
    await removeAll();
    isClean = true;
  };

  const forget = () => {
    applied = undefined;
    memory = { made: new Set() };
    announced = { generations: [], keyIds: [] };
  };
  const make = async (plan: EncryptionPlan, interfaces: readonly Interface[]) => {
    isClean = false;
    applied = undefined;
    const found = await observe(interfaces);
    const steps = diffEncryption(plan, found);
    last = steps;
    await batch("ip", steps.ip);
    await batch("bridge", steps.bridge);
    const { keyed } = plan;
    const sent = keyed ? await send(keyed, plan.generations, found) : undefined;
    announce(plan);
    nextRoundInMs = sent?.nextRoundInMs;
    // If work is pending, leave `applied` unset so that the next round reads the kernel again.
    if (nextRoundInMs === undefined) applied = plan;
    const { counts, isLinkNew } = steps;
    if (sent?.lostCount) counts.ipsec = (counts.ipsec ?? 0) + sent.lostCount;
    return { counts, isLinkNew };
  };

  return {
    canEncrypt: () => support.lack() === undefined,
    probe: support.probe,
    probeAgain: support.probeAgain,
    begin: async (plan, interfaces, isCheck) => {
      const nothing = { counts: {}, isLinkNew: false };
      failure = undefined;
      nextRoundInMs = undefined;
      last = { ipLast: [], bridgeLast: [] };
      if (!plan) {
        forget();
        return nothing;
      }
      if (!isCheck && applied && isDeepStrictEqual(applied, plan)) return nothing;
      try {
        return await make(plan, interfaces);
      } catch (error) {
        failure = error;
        return nothing;
      }
    },
    end: async (plan) => {
      if (!plan && !isClean) await clean();
      const { ipLast, bridgeLast } = last;
      last = { ipLast: [], bridgeLast: [] };
      await batch("ip", ipLast);
      await batch("bridge", bridgeLast);
      if (failure !== undefined) throw failure;
    },
    failure: () => failure,
    reportedState: () => {
      const lack = support.lack();
      return { ...announced, ...(lack === undefined ? {} : { lack }) };
    },
    nextRoundInMs: () => nextRoundInMs,
    wipe: async () => {
      forget();
      await clean();
    },
  };
}

/** The commands that read and change the kernel's IPsec state and the encrypted VXLAN device. */
function createCommands(run: RunCommand) {
  const { read, readOfDevice } = commandReaders(run);
  const batch = async (tool: "ip" | "bridge", lines: string[]) => {
    if (lines.length === 0) return;
    const result = await run([tool, "-force", "-batch", "-"], `${lines.join("\n")}\n`);
    const serious = errorLinesOf(result).filter((line) => !HARMLESS.test(line));
    if (serious.length === 0 && result.code !== 127) return;
    const words = errorSummary({ ...result, stderr: serious.join("\n") }).replace(KEY, "0x…");
    throw new ClusterError(
      "unavailable",
      `Failed to configure encrypted networks with ${tool}: ${words}`,
    );
  };
  const observe = async (interfaces: readonly Interface[]): Promise<EncryptionState> => {
    const [neighbours, forwarding, policies, associations] = await Promise.all([
      readOfDevice(["ip", "-j", "-4", "neigh", "show", "dev", ENCRYPTED_DEVICE]),
      readOfDevice(["bridge", "-j", "fdb", "show", "dev", ENCRYPTED_DEVICE]),
      read(["ip", "xfrm", "policy", "list"]),
      read(["ip", "xfrm", "state", "list", "reqid", String(XFRM_REQID)]),
    ]);
    return {
      ...observedDevice(interfaces, ENCRYPTED_DEVICE),
      neighbours: parseNeighbours(neighbours, ENCRYPTED_DEVICE),
      forwarding: parseForwarding(forwarding, ENCRYPTED_DEVICE),
      policies: parsePolicies(policies),
      associations: parseAssociations(associations),
    };
  };
  const removeAll = async () => {
    const [listed, states] = await Promise.all([
      run(["ip", "xfrm", "policy", "list"]),
      run(["ip", "xfrm", "state", "list", "reqid", String(XFRM_REQID)]),
    ]);
    // If the listing fails, the kernel has no IPsec. Objects are deleted one by one because `deleteall` silently ends a
    // batch.
    const policies = parsePolicies(listed.code === 0 ? listed.stdout : "");
    const associations = parseAssociations(states.code === 0 ? states.stdout : "");
    await batch("ip", removalLines({ policies, associations }));
  };
  return { batch, observe, removeAll };
}

/** Probes the kernel for IPsec support and remembers the result. `lack` describes the missing support, if any. */
async function probeSupport(run: RunCommand, backendName: () => BackendName) {
  let lack: string | undefined;
  let probedAtMs = 0;
  const probe = async () => {
    probedAtMs = performance.now();
    lack = await probeEncryption(run, backendName());
    // A failed probe moves tasks off this node, so confirm it with a second attempt.
    if (lack !== undefined) lack = await probeEncryption(run, backendName());
  };
  await probe();
  return {
    lack: () => lack,
    probe,
    probeAgain: async () => {
      if (lack !== undefined && performance.now() - probedAtMs >= PROBE_PERIOD_MS) await probe();
    },
  };
}

const KEY = /0x[0-9a-f]{32,}/g;

/** Documentation addresses (RFC 5737), which never match real traffic. */
const PROBE_ADDRESSES = "src 192.0.2.1 dst 192.0.2.2";
const PROBE_STATE = `${PROBE_ADDRESSES} proto esp spi 0x1001`;
const PROBE_POLICY = "src 192.0.2.1/32 dst 192.0.2.2/32 proto udp dport 1 dir out";

/**
 * Creates and removes one of each object that encrypted networks need. Returns the problem and its remedy, or undefined
 * if encryption is supported.
 */
async function probeEncryption(run: RunCommand, backend: BackendName): Promise<string | undefined> {
  const key = `0x${randomBytes(36).toString("hex")}`;
  const state =
    `xfrm state add ${PROBE_STATE} reqid ${XFRM_REQID} mode transport replay-window 32 flag esn ` +
    `aead rfc4106(gcm(aes)) ${key} 128`;
  const made = await run(["ip", "-batch", "-"], `${state}\n`);
  await run(["ip", "xfrm", "state", "delete", ...PROBE_STATE.split(" ")]);
  if (made.code !== 0 && !made.stderr.includes("File exists"))
    return explainMissingSupport(errorSummary(made).replace(KEY, "0x…"));
  const policy = `xfrm policy add ${PROBE_POLICY} action block priority ${XFRM_BLOCK_PRIORITY}`;
  const policed = await run(["ip", ...policy.split(" ")]);
  await run(["ip", "xfrm", "policy", "delete", ...PROBE_POLICY.split(" ")]);
  if (policed.code !== 0 && !policed.stderr.includes("File exists"))
    return explainMissingSupport(errorSummary(policed));
  return probeGuard(run, backend);
}

/** Tests support for the filter rules that drop plaintext packets. */
async function probeGuard(run: RunCommand, backend: BackendName): Promise<string | undefined> {
  if (backend === "nftables") {
    const table =
      "table inet shprobe {\n  chain o { type filter hook output priority 0; udp dport 1 rt ipsec missing drop; }\n" +
      "  chain i { type filter hook input priority 0; udp dport 1 meta ipsec missing drop; }\n}\n";
    const result = await run(["nft", "-c", "-f", "-"], table);
    return result.code === 0
      ? undefined
      : `nftables cannot match IPsec packets (${errorSummary(result)})`;
  }
  const chain = "SH-PROBE-IPSEC";
  const rules =
    `*raw\n:${chain} -\n-A ${chain} -m policy --dir in --pol none -j DROP\nCOMMIT\n` +
    `*mangle\n:${chain} -\n-A ${chain} -p esp -m comment --comment shoal -j ACCEPT\nCOMMIT\n`;
  const result = await run(["iptables-restore", "-w", "-n"], rules);
  for (const table of ["raw", "mangle"]) {
    await run(["iptables", "-w", "-t", table, "-F", chain]);
    await run(["iptables", "-w", "-t", table, "-X", chain]);
  }
  return result.code === 0
    ? undefined
    : `iptables cannot match IPsec packets: load module xt_policy (${errorSummary(result)})`;
}

function explainMissingSupport(words: string): string {
  if (/Requested AEAD algorithm not found|Function not implemented/.test(words)) {
    return "kernel lacks AES-GCM for IPsec: load modules gcm and esp4";
  }
  // Linux 6.1 and later report "Requested type not found".
  if (/Protocol not supported|Requested type not found/.test(words))
    return "kernel lacks ESP: load module esp4";
  if (/Cannot open netlink|Operation not supported|Address family/.test(words)) {
    return "kernel lacks IPsec: load modules xfrm_user and esp4";
  }
  return `kernel rejected the IPsec configuration (${words})`;
}
