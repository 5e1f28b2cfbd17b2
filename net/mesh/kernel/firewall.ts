/**
 * The few iptables rules that let our packets through other people's firewalls. Pure.
 *
 * - Accepts for packets that our own forward chain permitted, as the last rules of DOCKER-USER: the administrator's
 *   filters stand before them and hold. By mark; what has one of other software keeps that alone, and is accepted
 *   since it is translated.
 * - The jump to DOCKER-USER first in FORWARD: a restarted dockerd puts its isolation of bridges
 *   before it, which would drop a published port asked from another bridge.
 * - The same accepts behind that jump where rules of DOCKER-USER end it early for some, as ufw-docker's do for private
 *   addresses: what the administrator lets through so would be judged by the engine, which does not know it.
 * - Where INPUT filters at all: accepts for DNS from our bridges, for VXLAN (the nft table lets in peers only), and for
 *   what nodes without managers, and those of a site, tell each other through it.
 * - The same for IPsec while the cluster has an encrypted network.
 * - One accept for what comes by the tunnels, in the raw table.
 * The same `iptables` as dockerd's is used, whichever variant that is. Others edit these chains too: the commands of a
 * plan delete by content only and run as one transaction (`../shared-chains.ts`).
 *
 * IPv6 only where it filters: most engines leave ip6tables alone, and then there is nothing to pass.
 */
import {
  DNS_SERVER_PORT,
  encryptedPort,
  IPVS_MARK,
  LAYER_PORT,
  MARK_PERMIT,
  MESH_DEVICE,
  MESH_DEVICE_PREFIX,
  NEIGHBOUR_PORT,
  passagePort,
} from "../plan/names.ts";
import { BRIDGE_PATTERN } from "./render.ts";

const USER_CHAIN = "DOCKER-USER";
const MARK = `0x${MARK_PERMIT.toString(16)}`;
/** Accepts connections for service addresses, on their way to IPVS. */
export const IPVS_INPUT_RULE = `-m mark --mark 0x${IPVS_MARK.toString(16)}/0x${IPVS_MARK.toString(16)} -j ACCEPT`;
const USER_RULES = [
  `-o ${BRIDGE_PATTERN} -m mark ! --mark 0x0 -m conntrack --ctstate DNAT -j ACCEPT`,
  `-m mark --mark ${MARK}/${MARK} -j ACCEPT`,
];

/** Tags an accept that an administrator could have written too, so that only ours is ever deleted. */
const TAGGED_ACCEPT = "-m comment --comment shoal -j ACCEPT";
const acceptUdp = (port: number) => `-p udp -m udp --dport ${port} ${TAGGED_ACCEPT}`;

/** Rules in `iptables -S` form, without the chain. */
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

/** Versions up to 0.2.0 served DNS on port 53. Left in place, these would open a user's DNS server to every task. */
const OLD_DNS_RULES = ["tcp", "udp"].map(
  (protocol) => `-i ${BRIDGE_PATTERN} -p ${protocol} -m ${protocol} --dport 53 -j ACCEPT`,
);

/** Rules for IPsec: ESP from the peers, and what was inside of it. IPv4 only. */
export function encryptionInputRules(port: number | undefined): string[] {
  if (port === undefined) return [];
  return [`-p esp ${TAGGED_ACCEPT}`, acceptUdp(port)];
}

/**
 * Nodes that have moved say where they are (agent/node/offline/peer-discovery.ts): let in while no manager is in reach.
 */
export const WHEREABOUTS_RULE = acceptUdp(NEIGHBOUR_PORT);

/** Nodes behind address translation are heard there (net/nat-tunnel). */
export function passageRule(dataPathPort: number): string {
  return acceptUdp(passagePort(dataPathPort));
}

/** What comes by the tunnels is judged by our own chains; see `planRaw`. */
const ACCEPT_TUNNELS = `-i ${MESH_DEVICE_PREFIX}+ -j ACCEPT`;

/**
 * The commands that mend PREROUTING of the raw table, given `iptables -w -t raw -S PREROUTING`. Engines from 28 on
 * drop there whatever is for a container and does not come by its own bridge. They append, so one accept before the
 * first drop holds; behind other rules, such as the iptables back-end's.
 */
export function planRaw(output: string): string[][] {
  const rules = parseChains(output).chains.get("PREROUTING") ?? [];
  const place = rules.indexOf(ACCEPT_TUNNELS);
  const firstDrop = rules.findIndex((rule) => rule.endsWith("-j DROP"));
  if (place !== -1 && (firstDrop === -1 || place < firstDrop)) return [];
  const words = ACCEPT_TUNNELS.split(" ");
  const add =
    firstDrop === -1
      ? ["-A", "PREROUTING", ...words]
      : ["-I", "PREROUTING", String(firstDrop + 1), ...words];
  // Delete first: of two equal rules, iptables would delete the new one.
  return place === -1 ? [add] : [["-D", "PREROUTING", ...words], add];
}

/** Takes the accept out again. */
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
): string[][] {
  const { chains, policies } = parseChains(output);
  return [
    ...userChainCommands(chains),
    ...inputCommands(chains, policies, inputRules(dataPathPort, backendRules), [
      ...OLD_DNS_RULES,
      WHEREABOUTS_RULE,
      passageRule(dataPathPort),
    ]),
  ];
}

/** Our accepts last in DOCKER-USER, and the jump to that first in FORWARD. */
function userChainCommands(chains: Chains): string[][] {
  const commands: string[][] = [];
  const run = (line: string) => commands.push(line.split(" "));
  const user = chains.get(USER_CHAIN);
  if (!user) run(`-N ${USER_CHAIN}`);
  const rules = user ?? [];
  // Before a closing RETURN, else at the end.
  const end = rules.at(-1) === "-j RETURN" ? rules.length - 1 : rules.length;
  const old = rules.filter((rule) => USER_RULES.includes(rule));
  const last = rules.slice(Math.max(0, end - USER_RULES.length), end);
  if (old.length !== USER_RULES.length || !Bun.deepEquals(last, USER_RULES)) {
    // Rule numbers count from 1. Of two equal rules, iptables deletes the first: the old one.
    for (const [place, rule] of USER_RULES.entries()) {
      run(
        end === rules.length
          ? `-A ${USER_CHAIN} ${rule}`
          : `-I ${USER_CHAIN} ${end + place + 1} ${rule}`,
      );
    }
    for (const rule of old) run(`-D ${USER_CHAIN} ${rule}`);
  }
  const forward = chains.get("FORWARD") ?? [];
  const jump = `-j ${USER_CHAIN}`;
  const endsEarly = rules.slice(0, end).some((rule) => /(^| )-j RETURN$/.test(rule));
  const first = endsEarly ? [jump, ...USER_RULES] : [jump];
  // The engine moves the jump in two steps: a check between them leaves a second jump.
  const isPlaced = (rule: string) => rule === jump || USER_RULES.includes(rule);
  const isAsWanted =
    Bun.deepEquals(forward.slice(0, first.length), first) &&
    !forward.slice(first.length).some(isPlaced);
  if (!isAsWanted) {
    for (const rule of forward.filter(isPlaced)) run(`-D FORWARD ${rule}`);
    for (const rule of first.toReversed()) run(`-I FORWARD 1 ${rule}`);
  }
  return commands;
}

function inputCommands(
  chains: Chains,
  policies: ReadonlyMap<string, string>,
  ours: readonly string[],
  /** Of these those that are not among ours any more are taken out. */
  passing: readonly string[] = [],
): string[][] {
  const found = chains.get("INPUT") ?? [];
  const isOver = (rule: string) => passing.includes(rule) && !ours.includes(rule);
  const input = found.filter((rule) => !isOver(rule));
  const removal = found.filter(isOver).map((rule) => `-D INPUT ${rule}`.split(" "));
  const isOurs = (rule: string) => ours.includes(rule) || / -j S[HI]-/.test(rule);
  if (policies.get("INPUT") === "ACCEPT" && input.every(isOurs)) return removal;
  // Present is enough: an order that other tools change would be a fight without end.
  const missing = ours.filter((rule) => !input.includes(rule));
  return [...removal, ...missing.map((rule) => `-I INPUT 1 ${rule}`.split(" "))];
}

/** Neighbours are asked for by ICMPv6; names only over IPv4. */
function inputRules6(backendRules: readonly string[]): string[] {
  return [...backendRules, `-i ${BRIDGE_PATTERN} -p ipv6-icmp -j ACCEPT`];
}

/**
 * As `planFirewall`, given the output of `ip6tables -w -S`. Forwarding only where that filters, or
 * somebody (the engine, our back-end) has made the chain.
 */
export function planFirewall6(output: string, backendRules: readonly string[] = []): string[][] {
  const { chains, policies } = parseChains(output);
  const isForwardOpen =
    policies.get("FORWARD") === "ACCEPT" && (chains.get("FORWARD") ?? []).length === 0;
  return [
    ...(chains.has(USER_CHAIN) || !isForwardOpen ? userChainCommands(chains) : []),
    ...inputCommands(chains, policies, inputRules6(backendRules)),
  ];
}

/** Commands that take our rules out again; Docker's own chain and jump stay. */
export function planFirewallRemoval(output: string, dataPathPort: number): string[][] {
  return removalCommands(output, [
    ...inputRules(dataPathPort, [IPVS_INPUT_RULE]),
    ...encryptionInputRules(encryptedPort(dataPathPort)),
    ...OLD_DNS_RULES,
    WHEREABOUTS_RULE,
    passageRule(dataPathPort),
  ]);
}

/** As `planFirewallRemoval`. */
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
    ...remove("FORWARD", USER_RULES),
    ...surplusJumps(chains),
    ...remove("INPUT", ownInputRules),
  ];
}

/** The engine may put its jump in while we move it: of two, one is nobody's. */
function surplusJumps(chains: Chains): string[][] {
  const jumps = (chains.get("FORWARD") ?? []).filter((rule) => rule === `-j ${USER_CHAIN}`);
  return jumps.slice(1).map(() => ["-D", "FORWARD", "-j", USER_CHAIN]);
}
