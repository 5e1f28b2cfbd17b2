/**
 * Detects Docker Engine's nftables firewall backend, which drops overlay traffic from other nodes to local containers.
 * With iptables, shoal allows that traffic with a rule in DOCKER-USER. The nftables backend uses its own base chains,
 * where no such rule is possible.
 */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { commandRunner, type RunCommand } from "../../../net/mesh/backends/backend.ts";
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
