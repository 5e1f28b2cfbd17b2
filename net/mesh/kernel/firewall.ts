/**
 * Computes the iptables rules that let shoal's traffic through the firewalls of Docker and the administrator. Does no
 * I/O.
 *
 * - At the end of DOCKER-USER, after the administrator's filters: accept rules for packets that shoal's own forward
 *   chain permitted. They match shoal's packet mark, or the DNAT state if other software has marked the packet.
 * - First in FORWARD: the jump to DOCKER-USER. A restarted dockerd inserts its bridge isolation before the jump, which
 *   would drop connections to published ports from other bridges.
 * - Directly after that jump: the same accept rules, if DOCKER-USER has early RETURN rules, as with ufw-docker.
 *   Docker's rules would otherwise drop traffic that the administrator allowed.
 * - In FORWARD and in Docker's isolation chain: standby rules for the moment without that jump (`standbyCommands`).
 * - In INPUT, if the host filters it: accept rules for DNS from shoal's bridges, for VXLAN (shoal's own rules admit
 *   only peers), for health checks and image layers between nodes, and for IPsec if a network is encrypted.
 * - In OUTPUT, if the host filters it: accept rules for the tunnel probes, and for the link-local addresses on shoal's
 *   own devices.
 * - In the raw table: an accept rule for packets from the VXLAN devices.
 *
 * Other software edits these chains too, so rules are deleted only by content and in one transaction
 * (`../shared-chains.ts`). IPv6 rules are added only if ip6tables filters traffic, which most engines do not enable.
 */
import {
  DNS_SERVER_PORT,
  ENCRYPTED_DEVICE,
  ENCRYPTED_PROBE_SUBNETS,
  encryptedPort,
  IPVS_MARK,
  LAYER_PORT,
  MARK_PERMIT,
  MESH_DEVICE,
  MESH_DEVICE_PREFIX,
  NAT_TUNNEL_DEVICE,
  NAT_TUNNEL_SUBNETS,
  NEIGHBOUR_PORT,
  natTunnelPort,
} from "../plan/names.ts";
import { BRIDGE_PATTERN } from "./render.ts";

const USER_CHAIN = "DOCKER-USER";
const MARK = `0x${MARK_PERMIT.toString(16)}`;
/** Accepts connections that are marked for IPVS, which pass through INPUT. */
export const IPVS_INPUT_RULE = `-m mark --mark 0x${IPVS_MARK.toString(16)}/0x${IPVS_MARK.toString(16)} -j ACCEPT`;
const USER_RULES = [
  `-o ${BRIDGE_PATTERN} -m mark ! --mark 0x0 -m conntrack --ctstate DNAT -j ACCEPT`,
  `-m mark --mark ${MARK}/${MARK} -j ACCEPT`,
];
/** Jumps to DOCKER-USER for exactly the packets that USER_RULES accept. */
const STANDBY_JUMPS = USER_RULES.map((rule) => rule.replace(/ACCEPT$/, USER_CHAIN));
/** Exempts the same packets from Docker's isolation chain. */
const ISOLATION_RETURNS = USER_RULES.map((rule) => rule.replace(/ACCEPT$/, "RETURN"));
/** The rules that count as shoal's in the isolation chain. Jumps and accepts there are always deleted. */
const ISOLATION_RULES = [...ISOLATION_RETURNS, ...STANDBY_JUMPS, ...USER_RULES];
const ISOLATION_CHAIN = "DOCKER-ISOLATION-STAGE-1";

/**
 * An ACCEPT target with the comment "shoal". The comment distinguishes shoal's rule from an otherwise identical rule of
 * the administrator, which must never be deleted.
 */
const TAGGED_ACCEPT = "-m comment --comment shoal -j ACCEPT";
const acceptUdp = (port: number) => `-p udp -m udp --dport ${port} ${TAGGED_ACCEPT}`;

/** Returns shoal's INPUT rules in `iptables -S` form, without the chain. */
function inputRules(dataPathPort: number, backendRules: readonly string[]): string[] {
  return [
    ...backendRules,
    acceptUdp(dataPathPort),
    `-i ${MESH_DEVICE} -p tcp -m tcp --dport ${NEIGHBOUR_PORT} -j ACCEPT`,
    `-i ${MESH_DEVICE} -p tcp -m tcp --dport ${LAYER_PORT} -j ACCEPT`,
    `-i ${BRIDGE_PATTERN} -p tcp -m tcp --dport ${DNS_SERVER_PORT} -j ACCEPT`,
    `-i ${BRIDGE_PATTERN} -p udp -m udp --dport ${DNS_SERVER_PORT} -j ACCEPT`,
  ];
}

/**
 * The firewall rules that accepted DNS queries on port 53 in shoal 0.2.0 and earlier. They must be removed, because
 * they would now expose a user's own DNS server on the host to every task.
 */
const OLD_DNS_RULES = ["tcp", "udp"].map(
  (protocol) => `-i ${BRIDGE_PATTERN} -p ${protocol} -m ${protocol} --dport 53 -j ACCEPT`,
);

/** Returns the IPv4 INPUT rules for IPsec: ESP, the decrypted VXLAN packets, and the probes of `shoal net doctor`. */
export function encryptionInputRules(port: number | undefined): string[] {
  if (port === undefined) return [];
  return [
    `-p esp ${TAGGED_ACCEPT}`,
    acceptUdp(port),
    `-i ${ENCRYPTED_DEVICE} -p tcp -m tcp --dport ${NEIGHBOUR_PORT} -j ACCEPT`,
  ];
}

/**
 * The OUTPUT rules for shoal's link-local addresses. Oracle Cloud's images reject TCP and UDP to all of 169.254.0.0/16,
 * to protect the instance services there. These rules match shoal's own devices, so that protection is unchanged.
 */
export const NAT_TUNNEL_OUTPUT_RULE = `-d ${NAT_TUNNEL_SUBNETS[0]} -o ${NAT_TUNNEL_DEVICE} ${TAGGED_ACCEPT}`;
export const ENCRYPTION_OUTPUT_RULE = `-d ${ENCRYPTED_PROBE_SUBNETS[0]} -o ${ENCRYPTED_DEVICE} ${TAGGED_ACCEPT}`;
/** Task traffic does not pass OUTPUT, so a probe that is dropped there would report a working tunnel as broken. */
export const PROBE_OUTPUT_RULE = `-o ${MESH_DEVICE} -p tcp -m tcp --dport ${NEIGHBOUR_PORT} ${TAGGED_ACCEPT}`;
const OUTPUT_RULES = [NAT_TUNNEL_OUTPUT_RULE, ENCRYPTION_OUTPUT_RULE, PROBE_OUTPUT_RULE];

/** Accepts LAN peer discovery (agent/node/offline/peer-discovery.ts). Used only while no manager is reachable. */
export const PEER_DISCOVERY_RULE = acceptUdp(NEIGHBOUR_PORT);

/** Accepts NAT tunnel packets from nodes behind NAT (net/nat-tunnel). */
export function natTunnelRule(dataPathPort: number): string {
  return acceptUdp(natTunnelPort(dataPathPort));
}

/**
 * The rule that accepts packets from shoal's VXLAN devices in the raw table. Without it, Docker's rules in that table
 * would drop the packets (see `planRaw`). Shoal's own chains still filter them later.
 */
const ACCEPT_TUNNELS = `-i ${MESH_DEVICE_PREFIX}+ -j ACCEPT`;

/**
 * Returns the commands that repair the raw table's PREROUTING chain, given its `iptables -S` output.
 *
 * Docker 28 and later add rules there that drop packets to a container unless they come from its bridge. That also
 * drops packets from shoal's VXLAN devices. Docker appends its rules, so one accept rule before the first drop rule is
 * enough. Earlier rules, such as the iptables backend's jump rule, stay ahead of the accept rule.
 */
export function planRaw(output: string): string[][] {
  const rules = parseChains(output).chains.get("PREROUTING") ?? [];
  const position = rules.indexOf(ACCEPT_TUNNELS);
  const firstDrop = rules.findIndex((rule) => rule.endsWith("-j DROP"));
  if (position !== -1 && (firstDrop === -1 || position < firstDrop)) return [];
  const ruleArgs = ACCEPT_TUNNELS.split(" ");
  const add =
    firstDrop === -1
      ? ["-A", "PREROUTING", ...ruleArgs]
      : ["-I", "PREROUTING", String(firstDrop + 1), ...ruleArgs];
  // Delete the old rule before adding the new one. The two are identical and iptables deletes the first match, which
  // would be the new rule.
  return position === -1 ? [add] : [["-D", "PREROUTING", ...ruleArgs], add];
}

/** Returns the commands that remove the ACCEPT rule that `planRaw` adds. */
export function planRawRemoval(output: string): string[][] {
  const rules = parseChains(output).chains.get("PREROUTING") ?? [];
  return rules
    .filter((rule) => rule === ACCEPT_TUNNELS)
    .map((rule) => ["-D", "PREROUTING", ...rule.split(" ")]);
}

type Chains = Map<string, string[]>;

function parseChains(text: string): { chains: Chains; policies: Map<string, string> } {
  const chains: Chains = new Map();
  const policies = new Map<string, string>();
  for (const line of text.split("\n")) {
    const [verb = "", chain = "", ...rest] = line.trim().split(" ");
    if (verb === "-P") {
      policies.set(chain, rest[0] ?? "");
      chains.set(chain, []);
    } else if (verb === "-N") chains.set(chain, []);
    else if (verb === "-A") chains.get(chain)?.push(rest.join(" "));
  }
  return { chains, policies };
}

/**
 * Returns the `iptables` commands that repair the filter table, given the output of `iptables -w -S`. Returns none if
 * the table is correct.
 */
export function planFirewall(
  output: string,
  dataPathPort: number,
  backendRules: readonly string[] = [],
  outputRules: readonly string[] = [],
): string[][] {
  const { chains, policies } = parseChains(output);
  return [
    ...userChainCommands(chains),
    ...acceptCommands("INPUT", chains, policies, inputRules(dataPathPort, backendRules), [
      ...OLD_DNS_RULES,
      PEER_DISCOVERY_RULE,
      natTunnelRule(dataPathPort),
    ]),
    ...acceptCommands("OUTPUT", chains, policies, outputRules, OUTPUT_RULES),
  ];
}

/**
 * Returns the commands that put shoal's accept rules last in DOCKER-USER, and the jump to DOCKER-USER first in FORWARD.
 */
function userChainCommands(chains: Chains): string[][] {
  const commands: string[][] = [];
  const run = (line: string) => commands.push(line.split(" "));
  const user = chains.get(USER_CHAIN);
  if (!user) run(`-N ${USER_CHAIN}`);
  const rules = user ?? [];
  // Insert before a final RETURN, or else append.
  const end = rules.at(-1) === "-j RETURN" ? rules.length - 1 : rules.length;
  const old = rules.filter((rule) => USER_RULES.includes(rule));
  const last = rules.slice(Math.max(0, end - USER_RULES.length), end);
  if (old.length !== USER_RULES.length || !Bun.deepEquals(last, USER_RULES)) {
    // Append the new rules first (rule numbers start at 1), then delete the old copies. If two rules are identical,
    // iptables deletes the first one, which is the old copy.
    for (const [position, rule] of USER_RULES.entries()) {
      run(
        end === rules.length
          ? `-A ${USER_CHAIN} ${rule}`
          : `-I ${USER_CHAIN} ${end + position + 1} ${rule}`,
      );
    }
    for (const rule of old) run(`-D ${USER_CHAIN} ${rule}`);
  }
  const forward = chains.get("FORWARD") ?? [];
  const jump = `-j ${USER_CHAIN}`;
  const endsEarly = rules.slice(0, end).some((rule) => /(^| )-j RETURN$/.test(rule));
  const first = endsEarly ? [jump, ...USER_RULES] : [jump];
  // Also look for duplicates further down FORWARD. Docker moves the jump to DOCKER-USER in two steps, and a repair
  // between those steps can leave a second copy.
  const isOwnRule = (rule: string) => rule === jump || USER_RULES.includes(rule);
  const isCorrect =
    Bun.deepEquals(forward.slice(0, first.length), first) &&
    !forward.slice(first.length).some(isOwnRule);
  if (!isCorrect) {
    for (const rule of forward.filter(isOwnRule)) run(`-D FORWARD ${rule}`);
    for (const rule of first.toReversed()) run(`-I FORWARD 1 ${rule}`);
  }
  return [...commands, ...standbyCommands(chains, endsEarly)];
}

/**
 * Returns the commands that keep shoal's traffic flowing while Docker creates a network.
 *
 * Before version 28, Docker then moves its isolation chain to the top of FORWARD, deletes the jump to DOCKER-USER and
 * inserts it again, each with a separate command. In between, the isolation chain would drop connections to published
 * ports from other bridges, and the FORWARD policy would drop traffic from other nodes and from clients.
 *
 * The standby rules in FORWARD jump to DOCKER-USER instead of accepting, so the administrator's filters still apply.
 * While Docker's jump is first, the packets that they match never reach them, so no filter sees a packet twice.
 *
 * The rules in the isolation chain only return. An administrator may call that chain from DOCKER-USER at any time, and
 * the kernel would reject a jump back as a loop. No rule can jump to FORWARD, so the jumps there cannot form a loop.
 */
function standbyCommands(chains: Chains, endsEarly: boolean): string[][] {
  const lines: string[] = [];
  const forward = chains.get("FORWARD") ?? [];
  const isolation = chains.get(ISOLATION_CHAIN) ?? [];
  const hasReturns = !endsEarly && canSkipIsolation(chains);
  // With an early RETURN, FORWARD already has the accept rules, and a second jump would repeat the filters.
  const wanted = endsEarly ? [] : STANDBY_JUMPS;
  const existing = forward.filter((rule) => STANDBY_JUMPS.includes(rule));
  // A packet that skips the isolation chain must reach the standby jumps before Docker's accept rules for its bridge.
  const leading = forward
    .filter((rule) => rule !== `-j ${USER_CHAIN}` && rule !== `-j ${ISOLATION_CHAIN}`)
    .slice(0, wanted.length);
  if (!Bun.deepEquals(existing, wanted) || (hasReturns && !Bun.deepEquals(leading, wanted))) {
    lines.push(...existing.map((rule) => `-D FORWARD ${rule}`));
    lines.push(...wanted.map((rule, position) => `-I FORWARD ${position + 2} ${rule}`));
  }
  const first = hasReturns ? ISOLATION_RETURNS : [];
  const own = isolation.filter((rule) => ISOLATION_RULES.includes(rule));
  if (own.length !== first.length || !Bun.deepEquals(isolation.slice(0, own.length), first)) {
    lines.push(...own.map((rule) => `-D ${ISOLATION_CHAIN} ${rule}`));
    lines.push(...first.map((rule, position) => `-I ${ISOLATION_CHAIN} ${position + 1} ${rule}`));
  }
  return lines.map((line) => line.split(" "));
}

/**
 * Returns true if Docker moves its isolation chain for each new network, and only FORWARD calls that chain. An
 * administrator who calls it from another chain wants the isolation to apply to shoal's packets too.
 */
function canSkipIsolation(chains: Chains): boolean {
  // Docker 28 and later, which have DOCKER-FORWARD, do not reorder FORWARD for a new network.
  if (!chains.has(ISOLATION_CHAIN) || chains.has("DOCKER-FORWARD")) return false;
  return ![...chains].some(
    ([name, rules]) =>
      name !== "FORWARD" && rules.some((rule) => rule.endsWith(` ${ISOLATION_CHAIN}`)),
  );
}

/** Returns the commands that add the accept rules `ours` to a chain, unless the chain accepts everything anyway. */
function acceptCommands(
  chain: "INPUT" | "OUTPUT",
  chains: Chains,
  policies: ReadonlyMap<string, string>,
  ours: readonly string[],
  /**
   * Rules that are obsolete, or that only some configurations need. They are deleted unless they are also in
   * `ours`.
   */
  optional: readonly string[] = [],
): string[][] {
  const existing = chains.get(chain) ?? [];
  const isObsolete = (rule: string) => optional.includes(rule) && !ours.includes(rule);
  const rules = existing.filter((rule) => !isObsolete(rule));
  const removal = existing.filter(isObsolete).map((rule) => `-D ${chain} ${rule}`.split(" "));
  const isOurs = (rule: string) => ours.includes(rule) || / -j S[HI]-/.test(rule);
  if (policies.get(chain) === "ACCEPT" && rules.every(isOurs)) return removal;
  // Only ensure that the rules exist. Enforcing their position would fight with other firewall tools.
  const missing = ours.filter((rule) => !rules.includes(rule));
  return [...removal, ...missing.map((rule) => `-I ${chain} 1 ${rule}`.split(" "))];
}

/** Returns the IPv6 INPUT rules. Neighbour discovery needs ICMPv6, and DNS is served over IPv4 only. */
function inputRules6(backendRules: readonly string[]): string[] {
  return [...backendRules, `-i ${BRIDGE_PATTERN} -p ipv6-icmp -j ACCEPT`];
}

/**
 * Like `planFirewall`, but for the output of `ip6tables -w -S`. Forwarding rules are added only if the FORWARD chain
 * can drop packets or the DOCKER-USER chain exists.
 */
export function planFirewall6(output: string, backendRules: readonly string[] = []): string[][] {
  const { chains, policies } = parseChains(output);
  const isForwardOpen =
    policies.get("FORWARD") === "ACCEPT" && (chains.get("FORWARD") ?? []).length === 0;
  return [
    ...(chains.has(USER_CHAIN) || !isForwardOpen ? userChainCommands(chains) : []),
    ...acceptCommands("INPUT", chains, policies, inputRules6(backendRules)),
  ];
}

/**
 * Returns the commands that remove shoal's firewall rules. Docker's DOCKER-USER chain and the jump to it are left in
 * place.
 */
export function planFirewallRemoval(output: string, dataPathPort: number): string[][] {
  return removalCommands(output, [
    ...inputRules(dataPathPort, [IPVS_INPUT_RULE]),
    ...encryptionInputRules(encryptedPort(dataPathPort)),
    ...OLD_DNS_RULES,
    PEER_DISCOVERY_RULE,
    natTunnelRule(dataPathPort),
  ]);
}

/** Like `planFirewallRemoval`, for IPv6. */
export function planFirewall6Removal(output: string): string[][] {
  return removalCommands(output, inputRules6([IPVS_INPUT_RULE]));
}

function removalCommands(output: string, ownInputRules: readonly string[]): string[][] {
  const { chains } = parseChains(output);
  const remove = (chain: string, ours: readonly string[]) =>
    (chains.get(chain) ?? [])
      .filter((rule) => ours.includes(rule))
      .map((rule) => ["-D", chain, ...rule.split(" ")]);
  return [
    ...remove(USER_CHAIN, USER_RULES),
    ...remove("FORWARD", [...STANDBY_JUMPS, ...USER_RULES]),
    ...remove(ISOLATION_CHAIN, ISOLATION_RULES),
    ...surplusJumps(chains),
    ...remove("INPUT", ownInputRules),
    ...remove("OUTPUT", OUTPUT_RULES),
  ];
}

/**
 * Removes duplicate jumps to DOCKER-USER. A duplicate appears if Docker adds the jump at the same time as shoal moves
 * it.
 */
function surplusJumps(chains: Chains): string[][] {
  const jumps = (chains.get("FORWARD") ?? []).filter((rule) => rule === `-j ${USER_CHAIN}`);
  return jumps.slice(1).map(() => ["-D", "FORWARD", "-j", USER_CHAIN]);
}
