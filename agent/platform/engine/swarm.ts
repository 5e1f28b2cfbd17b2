/**
 * Reads the state of Docker's built-in Swarm mode on this host, which runs beside shoal during a migration. Everything
 * here also works on a Swarm worker, whose API does not list services.
 */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { commandRunner, type RunCommand } from "../../../net/mesh/backends/backend.ts";
import { TASK_ID_LABEL } from "../host/engine-labels.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine } from "./client.ts";

const SWARM_TASK_ID_LABEL = "com.docker.swarm.task.id";
const SWARM_CONTROL_PORT = 2377;
const SWARM_DATA_PATH_PORT = 4789;
/** Source: moby, libnetwork/drivers/overlay. A network's namespace is named `1-` plus the start of its ID. */
const OVERLAY_NAMESPACE = "/run/docker/netns/1-";
/** While a Swarm loses its leader, the engine responds to GET /info only after its own timeout of 20 s. */
const INFO_TIMEOUT_MS = 30_000;

const labels = z.record(z.string(), z.string()).nullish();
const infoSchema = z.object({
  Swarm: z.object({
    LocalNodeState: z.string(),
    NodeID: z.string().nullish(),
    ControlAvailable: z.boolean().nullish(),
    RemoteManagers: z.array(z.object({ NodeID: z.string(), Addr: z.string() })).nullish(),
    Cluster: z.object({ DataPathPort: z.number().nullish() }).nullish(),
  }),
});
const networksSchema = z.array(
  z.object({
    Id: z.string(),
    Name: z.string(),
    Scope: z.string(),
    Ingress: z.boolean().nullish(),
    IPAM: z
      .object({ Config: z.array(z.object({ Subnet: z.string().nullish() })).nullish() })
      .nullish(),
  }),
);
const containersSchema = z.array(
  z.object({
    Names: z.array(z.string()),
    Labels: labels,
    Mounts: z.array(z.object({ Name: z.string().nullish() })).nullish(),
    Ports: z.array(z.object({ PublicPort: z.number().nullish(), Type: z.string() })).nullish(),
  }),
);

type Reader = Pick<Engine, "getJson">;

export type SwarmSettings = {
  /** The port of Swarm's managers. */
  controlPort: number;
  /** True if Swarm uses the control port on this host, or will once it is unlocked or has connected. */
  holdsControlPort: boolean;
  dataPathPort: number;
  /** The subnets of the Swarm networks that this host knows. */
  subnets: string[];
};
export type SwarmNetwork = { id: string; name: string; isIngress: boolean; subnets: string[] };
/** `ports` are the published host ports, such as `80/tcp`. */
export type SwarmContainer = { name: string; volumes: string[]; ports: string[] };

/** Returns true if the response to GET /info shows a Swarm membership in any state, including locked and pending. */
export function isInSwarm(info: unknown): boolean {
  const state = infoSchema.safeParse(info).data?.Swarm.LocalNodeState ?? "";
  return state !== "" && state !== "inactive";
}

/** Returns true for the labels of a Swarm task's container. shoal's containers have Swarm's labels too. */
export function isSwarmTask(containerLabels: z.infer<typeof labels>): boolean {
  const taskId = containerLabels?.[SWARM_TASK_ID_LABEL];
  return taskId !== undefined && containerLabels?.[TASK_ID_LABEL] !== taskId;
}

/** Returns true for a network in the engine's own list that belongs to Swarm. shoal's networks are local there. */
export function isSwarmNetwork(network: Record<string, unknown>): boolean {
  return network["Scope"] === "swarm";
}

/**
 * Returns Swarm's settings, or undefined if the engine is in no Swarm or is down. Settings that the engine does not
 * reveal, as in a locked Swarm, are assumed to be Swarm's defaults.
 */
export async function readSwarmSettings(
  engine: Reader,
  run: RunCommand = commandRunner(),
): Promise<SwarmSettings | undefined> {
  const info = await engine
    .getJson("/info", { timeoutMs: INFO_TIMEOUT_MS })
    .catch(unlessEngineFailed);
  if (!isInSwarm(info)) return undefined;
  const { Swarm: swarm } = checkShape(info, infoSchema);
  const networks = (await listSwarmNetworks(engine).catch(unlessEngineFailed)) ?? [];
  const managers = swarm.RemoteManagers ?? [];
  const manager = managers.find(({ NodeID }) => NodeID === swarm.NodeID) ?? managers[0];
  return {
    controlPort: Number(manager?.Addr.split(":").at(-1)) || SWARM_CONTROL_PORT,
    holdsControlPort: swarm.ControlAvailable === true || swarm.LocalNodeState !== "active",
    dataPathPort:
      swarm.Cluster?.DataPathPort || (await vxlanPort(networks, run)) || SWARM_DATA_PATH_PORT,
    subnets: networks.flatMap(({ subnets }) => subnets),
  };
}

function unlessEngineFailed(error: unknown): undefined {
  if (error instanceof ClusterError) return undefined;
  throw error;
}

/** Reads the port from the ingress network's VXLAN device, because a worker's API does not report it. */
async function vxlanPort(networks: SwarmNetwork[], run: RunCommand): Promise<number | undefined> {
  const ingress = networks.find(({ isIngress }) => isIngress);
  if (!ingress) return undefined;
  const namespace = `--net=${OVERLAY_NAMESPACE}${ingress.id.slice(0, 10)}`;
  const { stdout } = await run(["nsenter", namespace, "ip", "-d", "link", "show", "type", "vxlan"]);
  return Number(/ dstport (\d+)/.exec(stdout)?.[1]) || undefined;
}

/** Lists all of Swarm's networks on a manager, and those that local tasks use on a worker. */
export async function listSwarmNetworks(engine: Reader): Promise<SwarmNetwork[]> {
  return checkShape(await engine.getJson("/networks"), networksSchema)
    .filter(isSwarmNetwork)
    .map(({ Id, Name, Ingress, IPAM }) => ({
      id: Id,
      name: Name,
      isIngress: Ingress === true,
      subnets: (IPAM?.Config ?? []).flatMap(({ Subnet }) => Subnet ?? []),
    }));
}

/**
 * Lists Swarm's containers that run or may be about to. During a restart delay or an update, Swarm has already created
 * the task's next container.
 */
export async function listSwarmContainers(engine: Reader): Promise<SwarmContainer[]> {
  const status = ["created", "running", "paused", "restarting"];
  const filters = encodeURIComponent(JSON.stringify({ label: [SWARM_TASK_ID_LABEL], status }));
  return checkShape(
    await engine.getJson(`/containers/json?all=1&filters=${filters}`),
    containersSchema,
  )
    .filter(({ Labels }) => isSwarmTask(Labels))
    .map(({ Names, Mounts, Ports }) => ({
      name: Names[0]?.slice(1) ?? "",
      volumes: (Mounts ?? []).flatMap(({ Name }) => Name || []),
      ports: (Ports ?? []).flatMap(({ PublicPort, Type }) =>
        PublicPort ? `${PublicPort}/${Type}` : [],
      ),
    }))
    .toSorted((a, b) => (a.name < b.name ? -1 : 1));
}

/** Lists the ports of Swarm's routing mesh, such as `80/tcp`, from the NAT rules that Swarm keeps on each node. */
export async function listSwarmIngressPorts(
  run: RunCommand = commandRunner(),
): Promise<string[] | undefined> {
  const { code, stdout, stderr } = await run([
    "iptables",
    "-w",
    "2",
    "-t",
    "nat",
    "-S",
    "DOCKER-INGRESS",
  ]);
  // The chain exists only once Swarm has published a port. iptables-nft calls a missing chain "incompatible".
  if (code !== 0) return /No chain|does not exist|incompatible/.test(stderr) ? [] : undefined;
  return [...stdout.matchAll(/ -p (\w+) .*--dport (\d+) .*-j DNAT/g)].map(
    ([, protocol, port]) => `${port}/${protocol}`,
  );
}
