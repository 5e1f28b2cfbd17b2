/**
 * Detects Docker Engine's nftables firewall backend, which drops overlay traffic from other nodes to local containers.
 * With iptables, shoal allows that traffic with a rule in DOCKER-USER. The nftables backend uses its own base chains,
 * where no such rule is possible. Also detects that the host has lost what the engine sets up only when it starts.
 */
import { readFile } from "node:fs/promises";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { cidrsOverlap } from "../../../core/ipv4.ts";
import { commandRunner, type RunCommand } from "../../../net/mesh/backends/backend.ts";
import { parseInterfaces } from "../../../net/mesh/kernel/observe.ts";
import { engineLacksProxy, engineUsesIptables } from "../host/engine-config.ts";
import { createEngine } from "./client.ts";

/**
 * Matches the engine's table in the output of `nft list tables`. Source: moby,
 * libnetwork/drivers/bridge/internal/nftabler.
 */
const ENGINE_TABLE = /^table ip6? docker-bridges$/m;
export const FIREWALL_REMEDY =
  'set "firewall-backend": "iptables" in /etc/docker/daemon.json, then: systemctl restart docker';
export const FIREWALL_PROBLEM =
  "Docker Engine uses its nftables firewall backend, which drops traffic from other nodes to this host's containers";

const infoSchema = z.looseObject({
  FirewallBackend: z.looseObject({ Driver: z.string().nullish() }).nullish(),
});

/**
 * Returns true if the engine has created its nftables table. The table is absent if the engine runs with `"iptables":
 * false`, even when the nftables backend is selected.
 */
export async function hasEngineTable(run: RunCommand = commandRunner()): Promise<boolean> {
  const { stdout } = await run(["nft", "list", "tables"]);
  return ENGINE_TABLE.test(stdout);
}

/**
 * Checks the firewall backend in the engine's /info response. Returns a description of the problem and its fix, or
 * undefined if the backend is compatible.
 */
export async function firewallProblem(
  info: unknown,
  run?: RunCommand,
): Promise<string | undefined> {
  const driver = infoSchema.safeParse(info).data?.FirewallBackend?.Driver ?? "";
  if (!driver.startsWith("nftables") || !(await hasEngineTable(run))) return undefined;
  return `${FIREWALL_PROBLEM}: ${FIREWALL_REMEDY}`;
}

const NO_FORWARDING =
  "net.ipv4.ip_forward is 0, so the host's tasks and published ports get no traffic: run sysctl -w net.ipv4.ip_forward=1, and remove the setting that disabled it from /etc/sysctl.d";
const NO_JUMPS =
  "iptables lacks the jumps from FORWARD to Docker's chains, as after \"iptables -F\", so it drops tasks' traffic: drain the node, and run systemctl restart docker";
const NO_DNAT =
  'iptables lacks Docker\'s NAT rules, as after "iptables -t nat -F", so ports in host mode get no traffic: drain the node, and run systemctl restart docker';

const forwardingSetting = () => readFile("/proc/sys/net/ipv4/ip_forward", "utf8").catch(() => "");

async function listRules(run: RunCommand, table: "filter" | "nat"): Promise<string | undefined> {
  const { code, stdout } = await run(["iptables", "-w", "2", "-t", table, "-S"]);
  return code === 0 ? stdout : undefined;
}

/**
 * Reports whether FORWARD drops the packets that the engine's rules for this bridge should accept. Source: moby
 * libnetwork/drivers/bridge. Docker 28.0.0 lists its bridges in an ipset, and later versions use DOCKER-FORWARD.
 */
function dropsBridge(filter: string, bridge: string): boolean {
  const has = (rule: string) => filter.includes(`${rule}\n`);
  if (!has("-P FORWARD DROP") || filter.includes("--match-set docker-ext-bridges")) return false;
  return !has("-A FORWARD -j DOCKER-FORWARD") && !has(`-A FORWARD -o ${bridge} -j DOCKER`);
}

/** Describes the published ports that get no traffic from other hosts. `hostPorts` has the form `tcp/80`. */
export type BlockedPorts = { reason: string; hasIngress: boolean; hostPorts: string[] };

const LIST_TIMEOUT_MS = 2_000;
const containersSchema = z.array(
  z.looseObject({
    Ports: z
      .array(
        z.looseObject({
          IP: z.string().default(""),
          PublicPort: z.number().optional(),
          Type: z.string(),
        }),
      )
      .nullish(),
  }),
);

/** Returns the ports that the engine publishes to other hosts without docker-proxy, or none if it does not respond. */
export async function listUnproxiedPorts(engineSocket: string): Promise<string[]> {
  if (!engineLacksProxy(engineSocket)) return [];
  const list = await createEngine(engineSocket)
    .getJson("/containers/json", { timeoutMs: LIST_TIMEOUT_MS })
    .catch(() => []);
  return (containersSchema.safeParse(list).data ?? [])
    .flatMap(({ Ports }) => Ports ?? [])
    .filter(({ IP, PublicPort }) => PublicPort && /^(?!127\.)\d+\./.test(IP))
    .map(({ Type, PublicPort }) => `${Type}/${PublicPort}`);
}

/** With `"userland-proxy": false`, a rule does not name its bridge, so the container's address has to show it. */
async function bridgeFinder(run: RunCommand): Promise<(target: string) => string | undefined> {
  const { code, stdout } = await run(["ip", "-j", "-d", "addr", "show"]);
  const bridges = parseInterfaces(code === 0 ? stdout : "").filter((it) => "isFiltered" in it);
  return (target) =>
    bridges.find(({ addresses }) =>
      addresses.some((it) => cidrsOverlap(`${it.address}/${it.prefixLength}`, `${target}/32`)),
    )?.name;
}

/**
 * Finds the published ports that the host blocks now. Ports in ingress mode need only forwarding, because the agent
 * repairs their rules. A port in host mode that the engine does not translate in iptables is served by docker-proxy,
 * unless it is one of `unproxied`.
 */
export async function findBlockedPorts(
  unproxied: readonly string[],
  run = commandRunner(),
  readForwarding = forwardingSetting,
): Promise<BlockedPorts | undefined> {
  const [forwarding, filter = "", nat, bridgeOf] = await Promise.all([
    readForwarding(),
    listRules(run, "filter"),
    listRules(run, "nat"),
    unproxied.length > 0 ? bridgeFinder(run) : undefined,
  ]);
  const hasIngress = forwarding.trim() === "0";
  const matches =
    nat && /^-A PREROUTING .*-j DOCKER$/m.test(nat)
      ? nat.matchAll(
          /^-A DOCKER (?:-d (?!127\.)\S+ )?(?:! -i (\S+) )?-p (\w+) .*--dport (\d+) -j DNAT --to-destination ([\d.]+)/gm,
        )
      : [];
  const translated = [...matches].map(([, bridge, protocol, port, target = ""]) => ({
    port: `${protocol}/${port}`,
    bridge: bridge ?? bridgeOf?.(target),
  }));
  const dropped = translated.flatMap(({ port, bridge }) =>
    hasIngress || (bridge && dropsBridge(filter, bridge)) ? port : [],
  );
  const ruled = new Set(translated.map(({ port }) => port));
  const lost = nat === undefined ? [] : unproxied.filter((it) => !ruled.has(it));
  const hostPorts = [...dropped, ...lost];
  if (!hasIngress && hostPorts.length === 0) return undefined;
  const reason = hasIngress ? NO_FORWARDING : dropped.length > 0 ? NO_JUMPS : NO_DNAT;
  return { reason, hasIngress, hostPorts };
}

/** The engine restores its chains by itself shortly after a reload of firewalld. */
const LOSS_CONFIRM_MS = 30_000;

/** Returns a check for lost forwarding and a flushed ruleset. It describes a problem once that has lasted. */
export function createHostCheck(
  engineSocket: string,
  {
    run = commandRunner(),
    readForwarding = forwardingSetting,
    usesIptables = () => engineUsesIptables(engineSocket),
    listUnproxied = () => listUnproxiedPorts(engineSocket),
    nowMs = () => performance.now(),
  } = {},
): () => Promise<string | undefined> {
  let sinceMs: number | undefined;
  let problem: string | undefined;
  const find = async () => {
    if ((await readForwarding()).trim() === "0") return NO_FORWARDING;
    if (!usesIptables()) return undefined;
    // Rules that cannot be read, as while another program holds the lock, do not show that they are back.
    const unchanged = problem === NO_FORWARDING ? undefined : problem;
    const filter = await listRules(run, "filter");
    if (filter === undefined) return unchanged;
    if (!filter.includes("-N DOCKER\n"))
      return 'iptables lacks the chain DOCKER, as after "nft flush ruleset", so tasks lose traffic or cannot start: drain the node, and run systemctl restart docker';
    const unproxied = await listUnproxied();
    const blocked =
      unproxied.length > 0 && (await findBlockedPorts(unproxied, run, readForwarding));
    if (blocked) return blocked.reason;
    // Each new network gets its rules, but only a restart restores those of the default bridge, if there is one.
    if (!dropsBridge(filter, "docker0")) return undefined;
    const nat = await listRules(run, "nat");
    if (nat === undefined) return unchanged;
    return nat.includes("! -o docker0 -j MASQUERADE") ? NO_JUMPS : undefined;
  };
  return async () => {
    problem = await find();
    sinceMs = problem === undefined ? undefined : (sinceMs ?? nowMs());
    return sinceMs !== undefined && nowMs() - sinceMs >= LOSS_CONFIRM_MS ? problem : undefined;
  };
}

/**
 * Checks the engine's firewall backend before this host creates or joins a cluster.
 * @throws {ClusterError} with code `failed-precondition` if the check fails.
 */
export async function checkEngineFirewall(engineSocket: string): Promise<void> {
  let info: unknown;
  try {
    info = await createEngine(engineSocket).getJson("/info");
  } catch (error) {
    // Skip the check if the engine is down. Once it has started, `docker info` reports any firewall problem.
    if (error instanceof ClusterError) return;
    throw error;
  }
  const problem = await firewallProblem(info);
  if (problem !== undefined) throw new ClusterError("failed-precondition", problem);
}
