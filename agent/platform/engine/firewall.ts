/**
 * Detects Docker Engine's nftables firewall backend, which drops overlay traffic from other nodes to local containers.
 * With iptables, shoal allows that traffic with a rule in DOCKER-USER. The nftables backend uses its own base chains,
 * where no such rule is possible. Also detects that the host has lost what the engine sets up only when it starts.
 */
import { readFile } from "node:fs/promises";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { commandRunner, type RunCommand } from "../../../net/mesh/backends/backend.ts";
import { engineUsesIptables } from "../host/engine-config.ts";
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

/** The engine restores its chains by itself shortly after a reload of firewalld. */
const LOSS_CONFIRM_MS = 30_000;

/** Returns a check for lost forwarding and a flushed ruleset. It describes a problem once that has lasted. */
export function createHostCheck(
  engineSocket: string,
  {
    run = commandRunner(),
    readForwarding = () => readFile("/proc/sys/net/ipv4/ip_forward", "utf8").catch(() => ""),
    usesIptables = () => engineUsesIptables(engineSocket),
    nowMs = () => performance.now(),
  } = {},
): () => Promise<string | undefined> {
  let sinceMs: number | undefined;
  const find = async () => {
    if ((await readForwarding()).trim() === "0")
      return "net.ipv4.ip_forward is 0, so the host's tasks and published ports get no traffic: run sysctl -w net.ipv4.ip_forward=1, and remove the setting that disabled it from /etc/sysctl.d";
    if (!usesIptables()) return undefined;
    const { code, stdout } = await run(["iptables", "-w", "2", "-S"]);
    return code === 0 && !stdout.includes("-N DOCKER\n")
      ? 'iptables lacks the chain DOCKER, as after "nft flush ruleset", so tasks lose traffic or cannot start: drain the node, and run systemctl restart docker'
      : undefined;
  };
  return async () => {
    const problem = await find();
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
