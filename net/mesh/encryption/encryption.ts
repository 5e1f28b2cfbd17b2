/**
 * Programs the VXLAN device, IPsec policies and security associations (SAs) of encrypted networks, as computed by
 * encryption-plan.ts.
 *
 * It also manages this node's "generation", a random value that is mixed into the node's outbound keys (see esp.ts):
 *
 * 1. An outbound SA must never be created twice with the same key. If an SA is lost, the node therefore picks a new
 *    generation and reports it to the managers.
 * 2. The managers send the generation to all nodes. When this node receives it back, its peers have been sent it too.
 * 3. The node creates SAs with the new generation. If an older SA to a peer still works, the node first waits briefly,
 *    so that the peer can install the new key.
 * 4. SAs of the previous generation remain until that generation is dropped. The kernel sends with the newest SA.
 *
 * Outbound SAs are created only with a generation that this process picked, and each is recorded before the command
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
import type { EncryptionPlan } from "../plan/plan.ts";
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
 * How long this node keeps sending with its old IPsec key after the managers confirm a new one. The delay gives peers
 * time to install the matching inbound keys.
 */
const HOLD_MS = 2_000;
/**
 * The minimum and maximum delay before this node picks a new key generation (a random input to its IPsec keys). The
 * rate is limited because each generation is sent to every node.
 */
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
  /**
   * Repeats a failed test of IPsec support, at most once a minute, in case the kernel modules have been loaded since.
   */
  probeAgain(): Promise<void>;
  /**
   * Creates the VXLAN device and IPsec objects that `plan` needs. Call this before applying routes and filter rules. It
   * does not throw: any error is thrown by the next call of `end()`.
   *
   * If `isCheck` is true, the kernel's state is read and repaired even if `plan` is unchanged. The returned `counts`
   * give the number of repaired objects.
   */
  begin(
    plan: EncryptionPlan | undefined,
    interfaces: readonly Interface[],
    isCheck: boolean,
  ): Promise<{ counts: DriftCounts; isLinkNew: boolean }>;
  /**
   * Removes the device and IPsec objects that `plan` no longer needs. Call this after applying routes and filter rules.
   * @throws {ClusterError} with code `unavailable` if a command failed here or in `begin()`.
   */
  end(plan: EncryptionPlan | undefined): Promise<void>;
  /**
   * Returns the error that occurred in `begin()`, if any. If the encrypted device could not be created, this error also
   * explains later route errors.
   */
  failure(): unknown;
  /** Returns the encryption state to report to the managers. */
  reportedState(): NodeEncryption;
  /** Returns how soon reconciliation must run again to finish delayed IPsec work, or undefined if none is pending. */
  nextReconcileInMs(): number | undefined;
  wipe(): Promise<void>;
};

/**
 * Tests the kernel's IPsec support and creates the component that manages encrypted networks. The key state that this
 * node last reported (key generations and key IDs) is restored from the saved endpoint table.
 */
export async function startEncryption(
  run: RunCommand,
  table: Pick<MeshTable, "peers" | "settings">,
  backendName: () => BackendName,
  options: { holdMs?: number; drawPeriodMs?: number } = {},
): Promise<Encryption> {
  const { holdMs = HOLD_MS, drawPeriodMs = GENERATION_PERIOD_MS } = options;
  const reported = table.peers.get(`peer/${table.settings?.nodeId}`)?.encryption;
  let announced = { generations: reported?.generations ?? [], keyIds: reported?.keyIds ?? [] };
  const support = await probeSupport(run, backendName);
  let failure: unknown;
  let nextRoundInMs: number | undefined;
  let sender: SenderState = { created: new Set() };
  let generatedAtMs = Number.NEGATIVE_INFINITY;
  /**
   * The number of times that new keys were generated since all outbound IPsec SAs were last in place. It sets the
   * backoff before keys are generated again.
   */
  let generationCount = 0;
  let heldUntilMs = Number.NEGATIVE_INFINITY;
  let isConfirmed = false;
  /** The removal commands that `end()` runs after routes and filter rules have been updated. */
  let removals: Pick<EncryptionSteps, "ipLast" | "bridgeLast"> = { ipLast: [], bridgeLast: [] };
  /**
   * The encryption configuration that is known to be installed in the kernel. Undefined if the kernel must be read
   * again.
   */
  let applied: EncryptionPlan | undefined;
  /** True if the kernel is known to have none of shoal's encryption objects. */
  let isClean = false;

  const { batch, observe, removeAll } = createCommands(run);

  /**
   * Picks a new key generation, which is the random value mixed into this node's outbound IPsec keys. `published` lists
   * this node's generations that the managers already have.
   */
  const pickGeneration = (published: readonly string[]) => {
    const before = sender.generation === undefined ? published : [...published, sender.generation];
    const drawn = withFreeEpoch(randomBytes(GENERATION_BYTES).toString("hex"), before);
    sender = { generation: drawn, created: new Set() };
    generatedAtMs = performance.now();
    generationCount += 1;
    isConfirmed = false;
  };
  const announce = (plan: EncryptionPlan) => {
    const { generation: drawn } = sender;
    const { generations } = plan;
    const isNew = drawn !== undefined && !generations.includes(drawn);
    announced = {
      // Keep reporting the previous key generation (a random input to the keys) too. This node still sends with keys
      // derived from it, so peers need it to decrypt that traffic.
      generations: isNew ? [...generations.slice(-1), drawn] : generations,
      keyIds: plan.keyed?.keyIds ?? announced.keyIds,
    };
  };

  /**
   * Creates the missing outbound IPsec security associations (SAs). Returns the delay before the next attempt, if one
   * is needed, and the number of SAs that had disappeared from the kernel.
   */
  const createOutbound = async (
    keyed: NonNullable<EncryptionPlan["keyed"]>,
    generations: readonly string[],
    actual: EncryptionState,
  ) => {
    const nowMs = performance.now();
    if (
      sender.generation !== undefined &&
      !isConfirmed &&
      generations.includes(sender.generation)
    ) {
      isConfirmed = true;
      heldUntilMs = nowMs + holdMs;
    }
    const choice = chooseOutbound(keyed, actual.associations, sender, nowMs < heldUntilMs);
    for (const { name } of choice.add) sender.created.add(name);
    await batch("ip", outboundLines(choice));
    let nextRoundInMs = choice.isPostponed ? heldUntilMs - nowMs : undefined;
    let lostCount = 0;
    if (choice.needsNewGeneration) {
      const periodMs = backOffMs(generationCount, drawPeriodMs, GENERATION_PERIOD_MS_MAX);
      const waitMs = generatedAtMs + periodMs - nowMs;
      if (waitMs > 0) nextRoundInMs = Math.min(nextRoundInMs ?? waitMs, waitMs);
      else {
        pickGeneration(generations);
        ({ lostCount } = choice);
      }
    } else if (choice.add.length === 0 && !choice.isPostponed) generationCount = 0;
    return { nextRoundInMs, lostCount };
  };

  const clean = async () => {
    await removeAll();
    isClean = true;
  };

  const forget = () => {
    applied = undefined;
    sender = { created: new Set() };
    announced = { generations: [], keyIds: [] };
  };
  const applyPlan = async (plan: EncryptionPlan, interfaces: readonly Interface[]) => {
    isClean = false;
    applied = undefined;
    const actual = await observe(interfaces);
    const steps = diffEncryption(plan, actual);
    removals = steps;
    await batch("ip", steps.ip);
    await batch("bridge", steps.bridge);
    const { keyed } = plan;
    const sent = keyed ? await createOutbound(keyed, plan.generations, actual) : undefined;
    announce(plan);
    nextRoundInMs = sent?.nextRoundInMs;
    // If some IPsec changes were postponed, leave `applied` unset so that the next reconciliation reads the kernel
    // again.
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
      const noChanges = { counts: {}, isLinkNew: false };
      failure = undefined;
      nextRoundInMs = undefined;
      removals = { ipLast: [], bridgeLast: [] };
      if (!plan) {
        forget();
        return noChanges;
      }
      if (!isCheck && applied && isDeepStrictEqual(applied, plan)) return noChanges;
      try {
        return await applyPlan(plan, interfaces);
      } catch (error) {
        failure = error;
        return noChanges;
      }
    },
    end: async (plan) => {
      if (!plan && !isClean) await clean();
      const { ipLast, bridgeLast } = removals;
      removals = { ipLast: [], bridgeLast: [] };
      await batch("ip", ipLast);
      await batch("bridge", bridgeLast);
      if (failure !== undefined) throw failure;
    },
    failure: () => failure,
    reportedState: () => {
      const lack = support.lack();
      return { ...announced, ...(lack === undefined ? {} : { lack }) };
    },
    nextReconcileInMs: () => nextRoundInMs,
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
    const summary = errorSummary({ ...result, stderr: serious.join("\n") }).replace(KEY, "0x…");
    throw new ClusterError(
      "unavailable",
      `Failed to configure encrypted networks with ${tool}: ${summary}`,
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
    // A failed listing means that the kernel has no IPsec, so there is nothing to remove. Objects are deleted one by
    // one because `ip xfrm … deleteall` silently skips the rest of a batch.
    const policies = parsePolicies(listed.code === 0 ? listed.stdout : "");
    const associations = parseAssociations(states.code === 0 ? states.stdout : "");
    await batch("ip", removalLines({ policies, associations }));
  };
  return { batch, observe, removeAll };
}

/**
 * Tests the kernel for IPsec support and remembers the result. The returned `lack()` describes what is missing, or
 * returns undefined if IPsec works.
 */
async function probeSupport(run: RunCommand, backendName: () => BackendName) {
  let lack: string | undefined;
  let probedAtMs = 0;
  const probe = async () => {
    probedAtMs = performance.now();
    lack = await probeEncryption(run, backendName());
    // Probe a second time before reporting a failure. A reported failure makes the scheduler move all tasks that use
    // encrypted networks off this node.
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
 * Tests whether the kernel supports encrypted networks, by creating and removing each kind of object that they need.
 * Returns the problem and its remedy, or undefined if the test passes.
 */
async function probeEncryption(run: RunCommand, backend: BackendName): Promise<string | undefined> {
  const key = `0x${randomBytes(36).toString("hex")}`;
  const state =
    `xfrm state add ${PROBE_STATE} reqid ${XFRM_REQID} mode transport replay-window 32 flag esn ` +
    `aead rfc4106(gcm(aes)) ${key} 128`;
  const stateResult = await run(["ip", "-batch", "-"], `${state}\n`);
  await run(["ip", "xfrm", "state", "delete", ...PROBE_STATE.split(" ")]);
  if (stateResult.code !== 0 && !stateResult.stderr.includes("File exists"))
    return explainMissingSupport(errorSummary(stateResult).replace(KEY, "0x…"));
  const policy = `xfrm policy add ${PROBE_POLICY} action block priority ${XFRM_BLOCK_PRIORITY}`;
  const policyResult = await run(["ip", ...policy.split(" ")]);
  await run(["ip", "xfrm", "policy", "delete", ...PROBE_POLICY.split(" ")]);
  if (policyResult.code !== 0 && !policyResult.stderr.includes("File exists"))
    return explainMissingSupport(errorSummary(policyResult));
  return probePlaintextFilter(run, backend);
}

/** Tests support for the filter rules that drop plaintext packets. */
async function probePlaintextFilter(
  run: RunCommand,
  backend: BackendName,
): Promise<string | undefined> {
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

function explainMissingSupport(summary: string): string {
  if (/Requested AEAD algorithm not found|Function not implemented/.test(summary)) {
    return "kernel lacks AES-GCM for IPsec: load modules gcm and esp4";
  }
  // Linux 6.1 and later report "Requested type not found".
  if (/Protocol not supported|Requested type not found/.test(summary))
    return "kernel lacks ESP: load module esp4";
  if (/Cannot open netlink|Operation not supported|Address family/.test(summary)) {
    return "kernel lacks IPsec: load modules xfrm_user and esp4";
  }
  return `kernel rejected the IPsec configuration (${summary})`;
}
