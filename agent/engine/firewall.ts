/**
 * An engine that drops what the mesh brings to its containers: Docker Engine with its nftables back-end. Its chains are
 * base chains of their own, so that no accept of ours counts, as one in DOCKER-USER does.
 */
import { z } from "zod";
import { ClusterError } from "../../core/errors.ts";
import { commandRunner, type RunCommand } from "../../net/mesh/backends/backend.ts";
import { createEngine } from "./client.ts";

/** Source: moby, libnetwork/drivers/bridge/internal/nftabler. */
const ENGINE_TABLE = /^table ip6? docker-bridges$/m;
export const FIREWALL_CURE =
  'set "firewall-backend": "iptables" in /etc/docker/daemon.json, then: systemctl restart docker';
export const FIREWALL_PROBLEM =
  "Docker Engine filters by its nftables back-end, which drops what other nodes send to containers here";

const infoSchema = z.looseObject({
  FirewallBackend: z.looseObject({ Driver: z.string().nullish() }).nullish(),
});

/** With `"iptables": false` the engine has the back-end and no rules. */
export async function hasEngineTable(run: RunCommand = commandRunner()): Promise<boolean> {
  const { stdout } = await run(["nft", "list", "tables"]);
  return ENGINE_TABLE.test(stdout);
}

/** What is wrong and what to set, by the engine's answer to /info; undefined when the mesh can reach its containers. */
export async function firewallProblem(
  info: unknown,
  run?: RunCommand,
): Promise<string | undefined> {
  const driver = infoSchema.safeParse(info).data?.FirewallBackend?.Driver ?? "";
  if (!driver.startsWith("nftables") || !(await hasEngineTable(run))) return undefined;
  return `${FIREWALL_PROBLEM}: ${FIREWALL_CURE}`;
}

/**
 * Before this host becomes a node.
 * @throws {ClusterError} failed-precondition
 */
export async function refuseFirewall(engineSocket: string): Promise<void> {
  let info: unknown;
  try {
    info = await createEngine(engineSocket).getJson("/info");
  } catch (error) {
    // An engine that is away may come later; `docker info` tells it then.
    if (error instanceof ClusterError) return;
    throw error;
  }
  const problem = await firewallProblem(info);
  if (problem !== undefined) throw new ClusterError("failed-precondition", problem);
}
