/**
 * Compares the desired and actual state of encrypted networks and returns `ip -batch` and `bridge -batch` commands.
 * Also parses `ip xfrm` output. Does no I/O.
 *
 * An inbound security association (SA) can be recreated at any time. An outbound SA may be created only once, to avoid
 * nonce reuse (see esp.ts), so `chooseOutbound` handles outbound SAs separately.
 */
import { type DeviceState, type DeviceSteps, diffDevice, desiredDevice } from "../kernel/device.ts";
import { compareLines, countDrift } from "../kernel/drift.ts";
import type { Association } from "../plan/esp.ts";
import { ENCRYPTED_DEVICE, XFRM_BLOCK_PRIORITY, XFRM_PRIORITY, XFRM_REQID } from "../plan/names.ts";
import type { EncryptionPlan, EncryptionPolicy } from "../plan/plan.ts";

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

export function associationKey(
  association: Pick<Association, "source" | "target" | "spi">,
): string {
  return `${association.source} ${association.target} 0x${association.spi.toString(16)}`;
}

function associationName({ source, target, spi }: Association): string {
  return `src ${source} dst ${target} proto esp spi 0x${spi.toString(16)}`;
}

function associationLine(association: Association): string {
  return (
    `xfrm state add ${associationName(association)} reqid ${XFRM_REQID} mode transport ` +
    `replay-window ${REPLAY_WINDOW} flag esn aead rfc4106(gcm(aes)) ${association.key} 128`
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
    const isUnmodified =
      line.startsWith(`src ${from} dst ${to} `) && block.includes("action block") === !template;
    const key = policyKey(policy);
    // A second policy may have the same direction and addresses but a different port. Give it a key that matches no
    // desired policy, so that it is removed as an extra entry.
    const name = policies.has(key) ? `${key} ${port}` : key;
    const removable = `src ${from} dst ${to} proto udp dport ${port} dir ${direction} priority ${priority}`;
    policies.set(name, isUnmodified ? line : removable);
  }
  return policies;
}

/** Parses `ip xfrm state list reqid N`. Entries with SPI 0 are the kernel's pending key requests and are skipped. */
export function parseAssociations(text: string): Map<string, Association> {
  const associations = new Map<string, Association>();
  for (const block of blocksOf(text)) {
    const match = /^src (\S+) dst (\S+) proto esp spi 0x([0-9a-f]+)\S* reqid (\d+)/.exec(block);
    if (!match || Number(match[4]) !== XFRM_REQID) continue;
    const key = / aead rfc4106\(gcm\(aes\)\) (0x[0-9a-f]+)/.exec(block)?.[1] ?? "";
    const spi = Number.parseInt(match[3] ?? "", 16);
    if (spi === 0) continue;
    const association: Association = { source: match[1] ?? "", target: match[2] ?? "", spi, key };
    associations.set(associationKey(association), association);
  }
  return associations;
}

function isInstalled(actual: ReadonlyMap<string, Association>, association: Association): boolean {
  const key = actual.get(associationKey(association))?.key;
  // A kernel in lockdown mode lists all keys as zeros. In that case accept a matching SPI alone, since the SPI is
  // derived from the same inputs as the key.
  return key === association.key || (key !== undefined && /^0x0+$/.test(key));
}

/**
 * Records the outbound IPsec security associations (SAs) that this process has created, so that none is created twice.
 */
export type SenderState = {
  /**
   * The newest key generation (a random input to key derivation) that this process picked. New outbound SAs must use
   * this generation.
   */
  generation?: string;
  /**
   * The outbound security associations that were already created with the newest key generation. Each is identified by
   * peer ID and key ID.
   */
  created: Set<string>;
};

export type OutboundChoice = {
  /**
   * The outbound security associations to create now. The caller must record each `name` in the `SenderState` before
   * creating the association.
   */
  add: { name: string; association: Association }[];
  /**
   * True if the node must pick a new key generation (a random input to its keys). This happens when a missing security
   * association may have existed before, because recreating it with the same key would reuse nonces.
   */
  needsNewGeneration: boolean;
  /** The number of security associations that this process created and that have since disappeared from the kernel. */
  lostCount: number;
  /**
   * True if creating some IPsec security associations was postponed. The delay gives peers time to receive this node's
   * newest keys.
   */
  isPostponed: boolean;
};

/**
 * Decides which outbound IPsec security associations (SAs) to create.
 * @param isHolding true while peers may not have this node's newest key yet, which is for a short time after the
 * managers confirm it. During that time, a peer that still has a working older SA gets no new one.
 */
export function chooseOutbound(
  keyed: NonNullable<EncryptionPlan["keyed"]>,
  actual: ReadonlyMap<string, Association>,
  sender: SenderState,
  isHolding: boolean,
): OutboundChoice {
  const choice: OutboundChoice = {
    add: [],
    needsNewGeneration: false,
    lostCount: 0,
    isPostponed: false,
  };
  for (const { peerId, keyId, target, byGeneration } of keyed.outbound) {
    const newest = byGeneration.at(-1);
    if (newest && isInstalled(actual, newest.association)) continue;
    const name = `${peerId} ${keyId}`;
    const isOwnGeneration = newest !== undefined && newest.generation === sender.generation;
    if (isOwnGeneration && !sender.created.has(name)) {
      const hasOlder = keyed.allowed.some(
        (candidate) => candidate.target === target && isInstalled(actual, candidate),
      );
      if (isHolding && hasOlder) choice.isPostponed = true;
      else choice.add.push({ name, association: newest.association });
      continue;
    }
    if (isOwnGeneration) choice.lostCount += 1;
    // Wait until the managers have confirmed this node's newest key generation before requesting another one.
    const isUnconfirmed =
      sender.generation !== undefined &&
      !byGeneration.some((candidate) => candidate.generation === sender.generation);
    if (!isUnconfirmed) choice.needsNewGeneration = true;
  }
  return choice;
}

/**
 * The commands that configure encrypted networks. They add, in order, the IPsec policies, the VXLAN device and the
 * security associations. They run before routes and filter rules are applied.
 */
export type EncryptionSteps = DeviceSteps & { isLinkNew: boolean };

/**
 * Returns the commands that turn the kernel's encryption state (`actual`) into the desired state (`plan`). Outbound
 * security associations are only removed here; `outboundLines` creates them.
 */
export function diffEncryption(plan: EncryptionPlan, actual: EncryptionState): EncryptionSteps {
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
    actual.policies,
    (line) => steps.ip.push(`xfrm policy update ${line}`),
    (_key, line) => steps.ipLast.push(policyRemoval(line)),
  );
  const { link, addresses, peers } = plan;
  const desired = desiredDevice(ENCRYPTED_DEVICE, {
    link,
    addresses,
    neighbours: peers,
    forwarding: peers,
  });
  steps.isLinkNew = diffDevice({ name: ENCRYPTED_DEVICE, link }, desired, actual, steps);
  countDrift(steps.counts, "ipsec", policyChanges + diffAssociations(plan, actual, steps));
  return steps;
}

function diffAssociations(
  { keyed }: EncryptionPlan,
  actual: EncryptionState,
  steps: EncryptionSteps,
): number {
  if (!keyed) return 0;
  let changes = 0;
  const desiredKeys = new Set<string>();
  for (const association of [...keyed.inbound, ...keyed.allowed])
    desiredKeys.add(associationKey(association));
  for (const association of keyed.inbound) {
    if (isInstalled(actual.associations, association)) continue;
    changes += 1;
    // The security association exists with a wrong key and cannot decrypt traffic, so replace it.
    if (actual.associations.has(associationKey(association))) {
      steps.ip.push(`xfrm state delete ${associationName(association)}`);
    }
    steps.ip.push(associationLine(association));
  }
  for (const [key, association] of actual.associations) {
    if (desiredKeys.has(key)) continue;
    changes += 1;
    steps.ipLast.push(`xfrm state delete ${associationName(association)}`);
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
export function removalLines(actual: Pick<EncryptionState, "policies" | "associations">): string[] {
  return [
    `link del ${ENCRYPTED_DEVICE}`,
    ...[...actual.associations.values()].map(
      (association) => `xfrm state delete ${associationName(association)}`,
    ),
    ...[...actual.policies.values()].map((line) => policyRemoval(line)),
  ];
}
