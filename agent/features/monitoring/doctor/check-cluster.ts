/** The `shoal net doctor` checks that need the cluster state or the reports of several nodes. They do no I/O. */
import {
  explainExhaustion,
  freeCount,
  openAddressPools,
  poolSize,
} from "../../../../core/allocator/ipam.ts";
import {
  describeOutage,
  engineOutageOf,
  outageRemedy,
} from "../../../../core/objects/engine-outage.ts";
import { mayServe, type NodeObject } from "../../../../core/objects/node.ts";
import { isJob, replicasOf } from "../../../../core/objects/service.ts";
import { isDisconnected } from "../../../../core/placement/disconnected-tasks.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { isInBlock, parseIpv4, parseIpv4Block } from "../../../../core/ipv4.ts";
import { plural } from "../../../../core/text.ts";
import type { NetFinding, NetNodeReport } from "../../../../net/rpc/methods.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { partitionedNetworks } from "../../../specs/validate/partitioned-networks.ts";
import { error, listNames, ok, warning } from "./report.ts";

const POOL_WARNING = 0.8;
const CLOCK_WARNING_MS = 500;
const CLOCK_ERROR_MS = 5_000;
/** For this long after an update, a service without ready tasks is a warning instead of an error. */
const STARTING_MS = 60_000;

/** Reports networks that are running out of IP addresses. */
export function checkPools(view: ClusterView): NetFinding[] {
  const findings: NetFinding[] = [];
  let good = 0;
  for (const pool of openAddressPools(view).values()) {
    const { spec, subnet = "" } = pool.network;
    const size = poolSize(pool);
    const used = size - freeCount(pool);
    const seen = `${used} of ${size} addresses of ${subnet} are in use (${Math.floor((100 * used) / Math.max(1, size))} %)`;
    if (used >= size) {
      findings.push(
        error(
          "addresses",
          spec.Name,
          explainExhaustion(pool).split("; ")[0] ?? seen,
          "remove unused services or tasks, or use a network with a larger subnet (docker network create --subnet)",
        ),
      );
    } else if (used >= size * POOL_WARNING) {
      findings.push(
        warning(
          "addresses",
          spec.Name,
          seen,
          "create a network with a larger subnet (docker network create --subnet) before this network runs out of addresses",
        ),
      );
    } else good += 1;
  }
  if (good > 0) {
    findings.push(ok("addresses", plural(good, "network"), "free addresses are available", good));
  }
  return findings;
}

/** Reports services that have no ready task. */
export function checkServices(view: ClusterView, nowMs: number): NetFinding[] {
  const findings: NetFinding[] = [];
  const running = new Set(
    view
      .tasks()
      .filter((task) => task.status.state === "running" && task.desiredState === "running")
      .filter((task) => !task.status.hasExited && !isDisconnected(view, task))
      .map((task) => task.serviceId),
  );
  let good = 0;
  for (const service of view.services()) {
    const { spec, endpoint } = service;
    if (isJob(spec)) continue;
    if (running.has(service.id)) {
      good += 1;
      continue;
    }
    const { Name } = spec;
    const ports = (endpoint?.ports ?? [])
      .filter((port) => port.PublishMode === "ingress")
      .map((port) => `${port.PublishedPort}/${port.Protocol}`);
    if (replicasOf(spec) === 0) {
      if (ports.length === 0) continue;
      findings.push(
        warning(
          "services",
          Name,
          `${Name} publishes ${ports.join(", ")} and is scaled to 0: connections are refused`,
          `docker service scale ${Name}=1, or docker service rm ${Name}`,
        ),
      );
      continue;
    }
    const isStarting = nowMs - service.updatedAtMs < STARTING_MS;
    const published =
      ports.length > 0 ? `, and connections to ${ports.join(", ")} are refused` : "";
    const make = isStarting ? warning : error;
    findings.push(
      make(
        "services",
        Name,
        `${Name} has no ready task${isStarting ? " yet" : ""}${published}`,
        `shoal why ${Name}`,
      ),
    );
  }
  if (good > 0)
    findings.push(
      ok("services", plural(good, "service"), "each service has at least one ready task", good),
    );
  return findings;
}

/** Reports connected nodes whose Docker Engine is down. */
export function checkEngines(view: ClusterView): NetFinding[] {
  return view.nodes().flatMap((node) => {
    const outage = engineOutageOf(node);
    if (!outage || !mayServe(node)) return [];
    const name = nodeName(node) || node.id;
    const seen = `the ${describeOutage(outage)}: the node accepts no tasks, and containers that still run on it cannot resolve names`;
    return [error("engine", name, seen, outageRemedy(name))];
  });
}

/** Reports encrypted networks with tasks on both sides of a NAT, which encrypted traffic cannot cross. */
export function checkPartitionedNetworks(view: ClusterView): NetFinding[] {
  return partitionedNetworks(view).map(({ name, seen, fix }) =>
    error("encryption", name, seen, fix),
  );
}

/** Compares a node's clock with the leader's. */
export function checkClock(clock: {
  hostname: string;
  /** The leader's time when it sent the request (`sentAtMs`) and when it received the response (`gotAtMs`). */
  sentAtMs: number;
  gotAtMs: number;
  answer: Pick<NetNodeReport, "receivedAtMs" | "answeredAtMs">;
}): NetFinding {
  const { sentAtMs, gotAtMs, answer, hostname } = clock;
  // Assumes equal latency in both directions, as NTP does (RFC 5905 §8).
  const aheadMs = (answer.receivedAtMs - sentAtMs + (answer.answeredAtMs - gotAtMs)) / 2;
  const offMs = Math.round(Math.abs(aheadMs));
  if (offMs <= CLOCK_WARNING_MS)
    return ok("clock", hostname, `within ${offMs} ms of the leader's clock`);
  const far = offMs >= 10_000 ? `${Math.round(offMs / 1_000)} s` : `${offMs} ms`;
  const seen = `the clock of ${hostname} is ${far} ${aheadMs > 0 ? "ahead of" : "behind"} the leader's clock`;
  const fix =
    "synchronize the clocks with NTP (timedatectl set-ntp true, or chrony); certificates, logs and restart windows depend on them";
  return offMs > CLOCK_ERROR_MS
    ? error("clock", hostname, seen, fix)
    : warning("clock", hostname, seen, fix);
}

/** Warns if the hosts' network interfaces have different MTUs. */
export function checkUnderlays(
  nodes: readonly { hostname: string; report?: NetNodeReport }[],
): NetFinding[] {
  const known = nodes.flatMap(({ hostname, report }) =>
    report?.underlayMtu === undefined ? [] : [{ hostname, mtu: report.underlayMtu }],
  );
  if (known.length < 2) return [];
  const groups = Map.groupBy(known, ({ mtu }) => mtu);
  if (groups.size === 1) {
    return [ok("mtu", "underlay", `MTU ${known[0]?.mtu ?? 0} on all nodes`, known.length)];
  }
  const parts = [...groups].map(
    ([mtu, some]) => `${mtu} on ${listNames(some.map(({ hostname }) => hostname))}`,
  );
  return [
    warning(
      "mtu",
      "underlay",
      `the hosts' network interfaces have different MTUs (${parts.join("; ")}): large packets to hosts with a smaller MTU are lost, so transfers hang`,
      `set the same MTU on all hosts (ip link set DEVICE mtu ${Math.min(...groups.keys())}), then recreate the overlay networks or restart their tasks`,
      known.length,
    ),
  ];
}

/**
 * Compares a node's data path (VXLAN) address with the source address of its connection to the leader. A difference
 * reveals NAT or a second network.
 */
export function checkDataPath(
  node: Pick<NodeObject, "dataPathAddr" | "status" | "description" | "spec" | "managerAddr">,
  hostname: string,
  prefixLength: number | undefined,
): NetFinding[] {
  const { addr } = node.status;
  if (prefixLength === undefined || addr === "" || addr.startsWith("127.")) return [];
  const block = parseIpv4Block(`${node.dataPathAddr}/${prefixLength}`);
  const value = parseIpv4(addr);
  if (!block || value === undefined) return [];
  const { publicAddr, behind, isMapped } = node.description ?? {};
  const isUnreachableManager = node.spec.Role === "manager" && node.managerAddr === undefined;
  const usesPublicAddr = addr === publicAddr || isMapped;
  if (usesPublicAddr && !(behind && isUnreachableManager)) {
    const seen = `${node.dataPathAddr} serves the node's own network; nodes behind NAT dial ${publicAddr}`;
    return [ok("data path", hostname, seen)];
  }
  if (behind) {
    if (isUnreachableManager) {
      return [
        error(
          "data path",
          hostname,
          `${hostname} was promoted to manager, but the other managers cannot reach it behind NAT (public address ${addr}, local address ${node.dataPathAddr})`,
          `run docker node demote ${hostname}, or forward 2377/tcp to the node and start its agent with --advertise-addr ${addr}`,
        ),
      ];
    }
    const seen = `${node.dataPathAddr} is behind NAT (public address ${addr}) and uses the NAT tunnel`;
    return [ok("data path", hostname, seen)];
  }
  if (isInBlock(block, value)) {
    return [
      ok(
        "data path",
        hostname,
        `${node.dataPathAddr} is on the same subnet as the node's connection to the leader`,
      ),
    ];
  }
  return [
    warning(
      "data path",
      hostname,
      `the data path address is ${node.dataPathAddr}/${prefixLength}, but the node connects to the leader from ${addr}: other nodes may be unable to reach the data path address (NAT or separate networks)`,
      `no action is needed if this is intended and the tunnel checks pass; otherwise leave the swarm and rejoin with --data-path-addr ${addr}`,
    ),
  ];
}

/** Returns the finding for a node that did not respond. */
export function unresponsiveNodeFinding(
  node: Pick<NodeObject, "status" | "spec">,
  hostname: string,
  why: string,
): NetFinding {
  return error(
    "node",
    hostname,
    `${hostname} did not respond: ${why} (docker node ls: ${node.status.state})`,
    node.status.addr === ""
      ? "the node has never connected: check its agent's log (journalctl -u shoal)"
      : `check that the node's agent is running (systemctl status shoal) and can reach the leader's port; the node was last seen at ${node.status.addr}`,
  );
}
