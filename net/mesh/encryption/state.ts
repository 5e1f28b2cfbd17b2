/**
 * Compares the desired and actual state of encrypted networks and returns `ip -batch` and `bridge -batch` commands.
 * Also parses `ip xfrm` output. Does no I/O.
 *
 * An inbound security association (SA) can be recreated at any time. An outbound SA may be created only once, to avoid
 * nonce reuse (see esp.ts), so `chooseOutbound` handles outbound SAs separately.
 */
import { type DeviceState, type DeviceSteps, diffDevice, desiredDevice } from "../kernel/device.ts";
import { compareLines, countDrift } from "../kernel/drift.ts";
import type { EncryptionPlan, EncryptionPolicy } from "../plan/encryption-plan.ts";
import type { Association } from "../plan/esp.ts";
import { ENCRYPTED_DEVICE, XFRM_BLOCK_PRIORITY, XFRM_PRIORITY, XFRM_REQID } from "../plan/names.ts";

/** The anti-replay window, large enough for the reordering caused by multiple CPUs and queues. */
const REPLAY_WINDOW = 1_024;

export type EncryptionState = DeviceState & {
  /** The `ip xfrm policy` arguments of each policy, keyed by direction and addresses. */
  policies: Map<string, string>;
  /** The IPsec security associations, keyed by source address, destination address and SPI. */
  associations: Map<string, Association>;
};

// Returns the map key that identifies an IPsec policy.

export function policyKey({ direction, between }: EncryptionPolicy): string {
  return between ? `${direction} ${between.source} ${between.target}` : `${direction} all`;
}

/** Returns the arguments of `ip xfrm policy update`. */
export function policyLine({ direction, port, between }: EncryptionPolicy): string {
  const from = between ? `${between.source}/32` : "0.0.0.0/0";
  const to = between ? `${between.target}/32` : "0.0.0.0/0";
  const selector = `src ${from} dst ${to} proto udp dport ${port} dir ${direction}`;
  if (!between) return `${selector} action block priority ${XFRM_BLOCK_PRIORITY}`;
  const template = `src ${between.source} dst ${between.target} proto esp reqid ${XFRM_REQID} mode transport`;
  return `${selector} priority ${XFRM_PRIORITY} tmpl ${template}`;
}

function policyRemoval(line: string): string {
  return `xfrm policy delete ${line.split(/ (?:action|priority) /)[0] ?? ""}`;
}

export function associationKey(one: Pick<Association, "source" | "target" | "spi">): string {
  return `${one.source} ${one.target} 0x${one.spi.toString(16)}`;
}

function associationName({ source, target, spi }: Association): string {
  return `src ${source} dst ${target} proto esp spi 0x${spi.toString(16)}`;
}

function associationLine(one: Association): string {
  return (
    `xfrm state add ${associationName(one)} reqid ${XFRM_REQID} mode transport ` +
    `replay-window ${REPLAY_WINDOW} flag esn aead rfc4106(gcm(aes)) ${one.key} 128`
  );
}

/** Splits `ip xfrm` output into entries. Each entry starts with an unindented line. */
function blocksOf(text: string): string[] {
  return text
    .split(/\n(?=\S)/)
    .map((block) => block.replace(/\s+/g, " ").trim())
    .filter((block) => block !== "");
}

/**
 * Parses shoal's IPsec policies from `ip xfrm policy list`. If other software has modified a policy, it is given a
 * value that matches no desired policy, so that it gets replaced.
 */
export function parsePolicies(text: string): Map<string, string> {
  const policies = new Map<string, string>();
  for (const block of blocksOf(text)) {
    const priority = Number(/ priority (\d+)/.exec(block)?.[1]);
    if (priority !== XFRM_PRIORITY && priority !== XFRM_BLOCK_PRIORITY) continue;
    const selector =
      /^src (\S+) dst (\S+) proto udp (?:sport \S+ )?dport (\d+) .*?dir (in|out)\b/.exec(block);
    if (!selector) continue;
    const [, from = "", to = "", port = "", direction = ""] = selector;
    const template =
      / tmpl src (\S+) dst (\S+) proto esp .*?reqid (\d+)\S* mode transport(?! level use)/.exec(
        block,
      );
    const isOurs = priority === XFRM_BLOCK_PRIORITY || Number(template?.[3]) === XFRM_REQID;
    if (!isOurs || (direction !== "in" && direction !== "out")) continue;
    const policy: EncryptionPolicy = { direction, port: Number(port) };
    if (template) policy.between = { source: template[1] ?? "", target: template[2] ?? "" };
    const line = policyLine(policy);
    const isAsMade =
      line.startsWith(`src ${from} dst ${to} `) && block.includes("action block") === !template;
    const key = policyKey(policy);
    // A second policy may have the same direction and addresses but a different port. Give it a key that matches no
    // desired policy, so that it is removed as an extra entry.
    const name = policies.has(key) ? `${key} ${port}` : key;
    const removable = `src ${from} dst ${to} proto udp dport ${port} dir ${direction} priority ${priority}`;
    policies.set(name, isAsMade ? line : removable);
  }
  return policies;
}

/** Parses `ip xfrm state list reqid N`. Entries with SPI 0 are the kernel's pending key requests and are skipped. */
export function parseAssociations(text: string): Map<string, Association> {
  const associations = new Map<string, Association>();
  for (const block of blocksOf(text)) {
    const found = /^src (\S+) dst (\S+) proto esp spi 0x([0-9a-f]+)\S* reqid (\d+)/.exec(block);
    if (!found || Number(found[4]) !== XFRM_REQID) continue;
    const key = / aead rfc4106\(gcm\(aes\)\) (0x[0-9a-f]+)/.exec(block)?.[1] ?? "";
    const spi = Number.parseInt(found[3] ?? "", 16);
    if (spi === 0) continue;
    const one: Association = { source: found[1] ?? "", target: found[2] ?? "", spi, key };
    associations.set(associationKey(one), one);
  }
  return associations;
}

function isThere(found: ReadonlyMap<string, Association>, one: Association): boolean {
  const key = found.get(associationKey(one))?.key;
  // A kernel in lockdown mode lists all keys as zeros. In that case accept a matching SPI alone, since the SPI is
  // derived from the same inputs as the key.
  return key === one.key || (key !== undefined && /^0x0+$/.test(key));
}

/**
 * Records the outbound IPsec security associations (SAs) that this process has created, so that none is created twice.
 */
export type SenderState = {
  /**
   * The newest key generation (a random input to key derivation) that this process picked. New outbound SAs must use
   * this generation.
   */
  drawn?: string;
  /**
   * The outbound security associations that were already created with the newest key generation (`drawn`). Each is
   * identified by peer ID and key ID.
   */
  made: Set<string>;
};

export type OutboundChoice = {
  /**
   * The outbound security associations to create now. Before creating one, the caller must record its `name` in
   * `SenderState.made`.
   */
  add: { name: string; association: Association }[];
  /**
   * True if the node must pick a new key generation (a random input to its keys). This happens when a missing security
   * association may have existed before, because recreating it with the same key would reuse nonces.
   */
  isGenerationWanted: boolean;
  /** The number of security associations that this process created and that have since disappeared from the kernel. */
  lostCount: number;
  /**
   * True if creating some IPsec security associations was postponed. The delay gives peers time to receive this node's
   * newest keys.
   */
  isHeld: boolean;
};

/**
 * Decides which outbound IPsec security associations (SAs) to create.
 * @param isHolding true for a short time after the managers confirm this node's new key generation, while peers may not
 * have received it yet. During that time, no new SA is created for a peer that still has an older one.
 */
export function chooseOutbound(
  keyed: NonNullable<EncryptionPlan["keyed"]>,
  found: ReadonlyMap<string, Association>,
  memory: SenderState,
  isHolding: boolean,
): OutboundChoice {
  const choice: OutboundChoice = {
    add: [],
    isGenerationWanted: false,
    lostCount: 0,
    isHeld: false,
  };
  for (const { peerId, keyId, target, byGeneration } of keyed.outbound) {
    const newest = byGeneration.at(-1);
    if (newest && isThere(found, newest.association)) continue;
    const name = `${peerId} ${keyId}`;
    const isDrawn = newest !== undefined && newest.generation === memory.drawn;
    if (isDrawn && !memory.made.has(name)) {
      const hasOlder = keyed.allowed.some((one) => one.target === target && isThere(found, one));
      if (isHolding && hasOlder) choice.isHeld = true;
      else choice.add.push({ name, association: newest.association });
      continue;
    }
    if (isDrawn) choice.lostCount += 1;
    // Wait until the managers have confirmed this node's newest key generation before requesting another one.
    const isUnderWay =
      memory.drawn !== undefined && !byGeneration.some((one) => one.generation === memory.drawn);
    if (!isUnderWay) choice.isGenerationWanted = true;
  }
  return choice;
}

/**
 * The commands that configure encrypted networks. They add, in order, the IPsec policies, the VXLAN device and the
 * security associations. They run before routes and filter rules are applied.
 */
export type EncryptionSteps = DeviceSteps & { isLinkNew: boolean };

/**
 * Returns the commands that turn the kernel's encryption state (`found`) into the desired state (`plan`). Outbound
 * security associations are only removed here; `outboundLines` creates them.
 */
export function diffEncryption(plan: EncryptionPlan, found: EncryptionState): EncryptionSteps {
  const steps: EncryptionSteps = {
    ip: [],
    bridge: [],
    ipLast: [],
    bridgeLast: [],
    isLinkNew: false,
    counts: {},
  };
  // Add policies before the device and remove them after it, so that the device never sends plaintext.
  const policies = new Map(plan.policies.map((policy) => [policyKey(policy), policyLine(policy)]));
  const policyChanges = compareLines(
    policies,
    found.policies,
    (line) => steps.ip.push(`xfrm policy update ${line}`),
    (_key, line) => steps.ipLast.push(policyRemoval(line)),
  );
  const { link, addresses, peers } = plan;
  const wanted = desiredDevice(ENCRYPTED_DEVICE, {
    link,
    addresses,
    neighbours: peers,
    forwarding: peers,
  });
  steps.isLinkNew = diffDevice({ name: ENCRYPTED_DEVICE, link }, wanted, found, steps);
  countDrift(steps.counts, "ipsec", policyChanges + diffAssociations(plan, found, steps));
  return steps;
}

function diffAssociations(
  { keyed }: EncryptionPlan,
  found: EncryptionState,
  steps: EncryptionSteps,
): number {
  if (!keyed) return 0;
  let changes = 0;
  const known = new Set<string>();
  for (const one of [...keyed.inbound, ...keyed.allowed]) known.add(associationKey(one));
  for (const one of keyed.inbound) {
    if (isThere(found.associations, one)) continue;
    changes += 1;
    // The security association exists with a wrong key and cannot decrypt traffic, so replace it.
    if (found.associations.has(associationKey(one))) {
      steps.ip.push(`xfrm state delete ${associationName(one)}`);
    }
    steps.ip.push(associationLine(one));
  }
  for (const [key, one] of found.associations) {
    if (known.has(key)) continue;
    changes += 1;
    steps.ipLast.push(`xfrm state delete ${associationName(one)}`);
  }
  return changes;
}

/**
 * Returns the commands that create outbound IPsec security associations. No other code may create them, because each
 * must be created only once.
 */
export function outboundLines(choice: OutboundChoice): string[] {
  return choice.add.map(({ association }) => associationLine(association));
}

/**
 * Returns the commands that remove all encryption objects. The VXLAN device goes first, so that it never runs without
 * its IPsec policies.
 */
export function removalLines(found: Pick<EncryptionState, "policies" | "associations">): string[] {
  return [
    `link del ${ENCRYPTED_DEVICE}`,
    ...[...found.associations.values()].map((one) => `xfrm state delete ${associationName(one)}`),
    ...[...found.policies.values()].map((line) => policyRemoval(line)),
  ];
}
