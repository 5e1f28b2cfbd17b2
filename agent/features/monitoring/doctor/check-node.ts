/**
 * Turns the results of one node's network probes into `shoal net doctor` findings, without I/O. The cluster-wide checks
 * are in check-cluster.ts.
 */
import { unreachable } from "../../../../core/assert.ts";
import { plural } from "../../../../core/text.ts";
import {
  DNS_SERVER_PORT,
  MARK_PERMIT,
  MESH_DEVICE,
  natTunnelPort,
  NEIGHBOUR_PORT,
} from "../../../../net/mesh/plan/names.ts";
import { overlayMtu } from "../../../../net/mesh/plan/docker-network.ts";
import type { NetFinding } from "../../../../net/rpc/methods.ts";
import { FIREWALL_REMEDY, FIREWALL_PROBLEM } from "../../../platform/engine/firewall.ts";
import { checkEngineRules } from "./engine-rules.ts";
import type { TcpOutcome } from "../../../../net/sockets/try-tcp.ts";
import { isReached, type NodeFacts, type PeerFact } from "./facts.ts";
import { checkFirewalld } from "./firewalld.ts";
import { checkPolicyRouting } from "./policy-routing.ts";
import { error, listNames, ok, warning } from "./report.ts";
import { checkSwarm } from "./swarm.ts";
import { checkLeftovers } from "./leftovers.ts";
import { SWARM_LEFTOVER_REMEDY } from "../../../platform/host/beside-swarm.ts";
import { PINGS_MAX } from "./targets.ts";

/** The kernel's text. `ip` has no exit code for this error. */
const VNI_TAKEN = "specified VNI already exists";

const CONNTRACK_WARNING = 0.8;
const CONNTRACK_ERROR = 0.95;

export function checkNode(facts: NodeFacts): NetFinding[] {
  return [
    ...checkSwarm(facts),
    ...checkLeftovers(facts),
    ...checkMesh(facts),
    ...checkTunnels(facts),
    ...checkEncryption(facts),
    ...checkMtu(facts),
    ...checkManagers(facts),
    ...checkEndpoints(facts),
    ...checkPorts(facts),
    ...checkDns(facts),
    ...checkConntrack(facts),
    ...checkSettings(facts),
    ...checkFirewall(facts),
    ...checkEngineRules(facts),
    ...checkFirewalld(facts),
    ...checkPolicyRouting(facts),
    ...checkListeners(facts),
  ];
}

/**
 * Reports the status of the thread that configures overlay networking in the kernel. This covers errors, skipped
 * configuration entries, repairs of kernel state, and missing kernel features.
 */
export function checkMesh({ mesh, self, devices }: NodeFacts): NetFinding[] {
  if (mesh.type === "unknown") {
    return [
      error(
        "mesh",
        "data path",
        mesh.message,
        "check the agent's log (journalctl -u shoal), then restart the agent; a restart does not interrupt containers or their traffic",
      ),
    ];
  }
  const findings: NetFinding[] = [];
  const drift = Object.entries(mesh.repairs).filter(([, count]) => count > 0);
  const repairs = drift.map(([kind, count]) => `${kind} ${count}`).join(", ");
  if (mesh.lastError !== undefined) {
    findings.push(
      error(
        "mesh",
        "data path",
        `${mesh.backend}: ${mesh.lastError}`,
        mesh.hasConflicts
          ? "correct the listed entries, or remove one of each conflicting pair; all other entries are applied"
          : mesh.lastError.includes(VNI_TAKEN)
            ? `another VXLAN device has this ID and port, usually one that Docker Swarm has left behind: ${SWARM_LEFTOVER_REMEDY}. "ip -d link show type vxlan" lists the devices of other software`
            : "fix the cause of this error; the agent retries every 5 s",
      ),
    );
  } else if (!self) {
    findings.push(
      warning(
        "mesh",
        "data path",
        `${mesh.backend}: this node has not received its network configuration from the managers yet`,
        "wait for the node to connect to the leader; if it does not, check docker node ls and the agent's log",
      ),
    );
  } else if (devices && devices.mesh?.isUp !== true) {
    findings.push(
      error(
        "mesh",
        MESH_DEVICE,
        `the VXLAN device ${MESH_DEVICE} is ${devices.mesh ? "down" : "missing"}`,
        "the agent recreates the device within 5 s; if it does not, check the agent's log (journalctl -u shoal)",
      ),
    );
  } else {
    const repaired =
      repairs === "" ? "no repairs were needed" : `repairs since the agent started: ${repairs}`;
    const hiding = self.hidesClients
      ? "; tasks on other nodes see this host's address instead of the client's, because only the first 4,095 nodes preserve client addresses"
      : "";
    findings.push(ok("mesh", "data path", `${mesh.backend}, ${repaired}${hiding}`));
  }
  if (self && devices && !devices.underlay) {
    findings.push(
      error(
        "mesh",
        self.dataPathAddr,
        `no network device of this host has the data path address ${self.dataPathAddr}`,
        "restore that address on the host, or leave the swarm and rejoin with a local address as --data-path-addr; a public address that NAT maps to this host belongs in --advertise-addr",
      ),
    );
  }
  for (const note of mesh.notes ?? []) {
    findings.push(
      warning(
        "mesh",
        "data path",
        note,
        "no action is needed unless you rely on this feature; if you do, install the missing component and restart the agent",
      ),
    );
  }
  return findings;
}

/** Describes the port that must be open in the firewall for the tunnel to this peer. */
function requiredFirewallOpening(
  { translation, dataPathAddr, publicAddr }: PeerFact,
  self: NodeFacts["self"],
  port: number,
): string {
  const from = self?.dataPathAddr ?? "this node";
  const tunnel = `UDP ${natTunnelPort(port)}`;
  // Do not name the dialer's address, because NAT replaces it on the way.
  if (translation === "here") return `${tunnel} from this node to ${publicAddr ?? dataPathAddr}`;
  if (translation === "there") return `${tunnel} from anywhere to ${self?.publicAddr ?? from}`;
  return `UDP ${port} between ${from} and ${dataPathAddr}, in both directions`;
}

/** Checks that each peer responds through the VXLAN tunnel. */
export function checkTunnels(facts: NodeFacts): NetFinding[] {
  const { self, peers, dataPathPort } = facts;
  const findings = peers.flatMap((peer) => {
    if (isReached(peer.tcp)) return [];
    const ways = requiredFirewallOpening(peer, self, dataPathPort);
    if (peer.tcp.type === "failed") {
      return [
        error(
          "tunnel",
          peer.hostname,
          `failed to probe mesh address ${peer.meshAddress}: ${peer.tcp.message}`,
          `see this node's mesh check; the tunnel needs ${ways}`,
        ),
      ];
    }
    if (peer.smallPing === "answered") {
      return [
        warning(
          "tunnel",
          peer.hostname,
          `${peer.meshAddress} responds to ping through the tunnel, but TCP connections time out`,
          `a firewall on ${peer.hostname} may drop TCP ${NEIGHBOUR_PORT} on ${MESH_DEVICE}: allow that traffic. On VMware (driver vmxnet3), checksum offload corrupts tunnelled TCP: on both hosts run ethtool -K DEVICE tx-checksum-ip-generic off (here: ${facts.devices?.underlay?.name ?? "the device of the data path address"})`,
        ),
      ];
    }
    if (peer.translation === "both") {
      return [
        error(
          "tunnel",
          peer.hostname,
          `no response from ${peer.meshAddress} through the tunnel; both hosts are behind NAT`,
          `if the hosts are at the same site, open ${ways}. If they are at different sites, give them different site labels (docker node update --label-add shoal.site=NAME), so that a node that both can reach relays their traffic`,
        ),
      ];
    }
    if (peer.translation === "mapped") {
      return [
        error(
          "tunnel",
          peer.hostname,
          `no response from ${peer.meshAddress} through the tunnel, which uses the private address ${peer.dataPathAddr}`,
          `if the hosts share a private network, open ${ways}. Otherwise give them different site labels (docker node update --label-add shoal.site=NAME), so that they use their public addresses`,
        ),
      ];
    }
    // A ping to a private address across NAT says nothing about the peer.
    const isPrivate = peer.translation === "there" || (peer.translation && peer.publicAddr);
    const underlayPing = isPrivate ? undefined : peer.underlayPing;
    const host =
      underlayPing === "answered"
        ? `; the host responds to ping at ${peer.dataPathAddr}, so a firewall is probably blocking the tunnel`
        : underlayPing === "silent"
          ? `; the host does not respond to ping at ${peer.dataPathAddr} either`
          : "";
    return [
      error(
        "tunnel",
        peer.hostname,
        `no response from ${peer.meshAddress} through the tunnel${host}`,
        `check that ${peer.hostname} is up, and open ${ways} (host firewalls, security groups and any firewall in between)`,
      ),
    ];
  });
  const good = peers.filter((peer) => isReached(peer.tcp));
  if (good.length > 0) {
    const times = good.flatMap(({ tcp }) => ("ms" in tcp ? [tcp.ms] : []));
    const [min, max] = [Math.min(...times), Math.max(...times)];
    const range = min === max ? `${min}` : `${min} to ${max}`;
    findings.push(
      ok(
        "tunnel",
        listNames(good.map((peer) => peer.hostname)),
        `responded through the tunnel in ${range} ms${skippedSuffix(facts.leftOut.peers)}`,
        good.length,
      ),
    );
  }
  return findings;
}

/** Checks that this node supports encrypted networks and that peers respond through the encrypted tunnel. */
export function checkEncryption({ encryption, self, peers }: NodeFacts): NetFinding[] {
  if (!encryption) return [];
  if (encryption.lack !== undefined) {
    return [
      warning(
        "encryption",
        "this node",
        `encrypted networks are not supported here, so their tasks are not scheduled on this node and their published ports are closed on it: ${encryption.lack}`,
        "run modprobe esp4 and add the module to /etc/modules-load.d; the agent detects it within a minute",
      ),
    ];
  }
  const from = self?.dataPathAddr ?? "this node";
  const findings: NetFinding[] = [];
  const good: string[] = [];
  for (const { hostname, dataPathAddr, tcp, encryptedTcp } of peers) {
    // checkTunnels already reports peers that are unreachable without encryption.
    if (!encryptedTcp || !isReached(tcp)) continue;
    if (isReached(encryptedTcp)) {
      good.push(hostname);
      continue;
    }
    findings.push(
      error(
        "encryption",
        hostname,
        "the peer responds through the unencrypted tunnel, but not through the encrypted tunnel",
        `open IP protocol 50 (ESP) between ${from} and ${dataPathAddr}, in both directions (host firewalls, security groups and any firewall in between)`,
      ),
    );
  }
  if (good.length > 0) {
    findings.push(
      ok("encryption", listNames(good), "responded through the encrypted tunnel", good.length),
    );
  }
  return findings;
}

/** Checks that full-size overlay packets reach each peer. */
export function checkMtu(facts: NodeFacts): NetFinding[] {
  const { devices, peers } = facts;
  const findings: NetFinding[] = [];
  const { underlay, mesh } = devices ?? {};
  if (underlay && mesh && mesh.mtu !== overlayMtu(underlay.mtu)) {
    findings.push(
      warning(
        "mtu",
        MESH_DEVICE,
        `${MESH_DEVICE} has MTU ${mesh.mtu}, expected ${overlayMtu(underlay.mtu)} because ${underlay.name} has MTU ${underlay.mtu}`,
        "the agent corrects the MTU within 5 s; if it does not, see this node's mesh check",
      ),
    );
  }
  const tried = peers.filter((peer) => peer.ping !== undefined && peer.ping !== "no-tool");
  const good: PeerFact[] = [];
  let isSilent = 0;
  for (const peer of tried) {
    if (peer.ping === "answered") good.push(peer);
    else if (peer.ping === "too-big" || peer.smallPing === "answered") {
      findings.push(
        error(
          "mtu",
          peer.hostname,
          `the tunnel to ${peer.hostname} passes small packets but drops ${mesh ? `packets of ${mesh.mtu} bytes` : "full-size packets"}, so transfers hang`,
          `raise the path MTU between ${facts.self?.dataPathAddr ?? "this node"} and ${peer.dataPathAddr} to ${underlay?.mtu ?? "the interface's MTU"}, or lower the MTU of ${underlay?.name ?? "the network interface"} on all nodes to the path MTU`,
        ),
      );
    } else isSilent += 1;
  }
  if (good.length > 0) {
    const size = `${mesh ? `packets of ${mesh.mtu} bytes` : "full-size packets"} pass without fragmentation`;
    findings.push(ok("mtu", listNames(good.map((peer) => peer.hostname)), size, good.length));
  }
  const reached = peers.filter((peer) => isReached(peer.tcp));
  const unchecked: [count: number, reason: string][] = [
    [isSilent, "no response to ping"],
    [
      reached.filter((peer) => peer.ping === "no-tool").length,
      "ping (package iputils) is not installed on this host",
    ],
    [
      reached.filter((peer) => peer.ping === undefined).length,
      mesh
        ? `skipped, because each doctor run pings at most ${PINGS_MAX} peers and has a time limit`
        : `the MTU of ${MESH_DEVICE} is unknown`,
    ],
  ];
  for (const [count, reason] of unchecked) {
    if (count === 0) continue;
    findings.push(ok("mtu", `${count} of ${peers.length} peers`, `not checked: ${reason}`, 0));
  }
  return findings;
}

/** Checks that this node can connect to each manager. */
export function checkManagers({ managers }: NodeFacts): NetFinding[] {
  const bad = managers
    .filter(({ tcp }) => tcp.type !== "connected")
    .map(({ hostname, addr, tcp }) =>
      error(
        "managers",
        hostname,
        `manager ${hostname} at ${addr}: ${describeOutcome(tcp)}`,
        `check that the manager's agent is running, and open TCP ${addr.split(":").at(-1) ?? "2377"} from this node to the manager; the node needs that connection when the leader changes`,
      ),
    );
  const good = managers.filter(({ tcp }) => tcp.type === "connected");
  if (good.length === 0) return bad;
  const names = listNames(good.map(({ hostname }) => hostname));
  return [...bad, ok("managers", names, "the manager port is reachable", good.length)];
}

/** Checks that each ready task accepts connections on its target port through the overlay. */
export function checkEndpoints(facts: NodeFacts): NetFinding[] {
  const { endpoints } = facts;
  const good = endpoints.filter(({ tcp }) => tcp.type === "connected");
  const findings: NetFinding[] = [];
  const bad = endpoints.filter(({ tcp }) => tcp.type !== "connected");
  const groups = Map.groupBy(
    bad,
    ({ service, hostname, port, tcp }) => `${service} ${hostname} ${port} ${tcp.type}`,
  );
  for (const group of groups.values()) {
    const [first] = group;
    if (!first) continue;
    const { service, hostname, port, tcp } = first;
    const names = listNames(group.map(({ name, address }) => `${name} (${address})`));
    const where = `${hostname}${first.isLocal ? " (this node)" : ""}`;
    const fix =
      tcp.type === "refused"
        ? `check that the process in the container listens on 0.0.0.0:${port} and that the target port of ${service} is correct; add a health check if the process needs time to start`
        : first.isLocal
          ? "check the firewall inside the container, and see this node's settings and firewall checks"
          : `see the tunnel check for ${hostname} and that node's firewall checks; if the tunnel works, a firewall on ${hostname} drops traffic forwarded to containers`;
    findings.push(
      error(
        "endpoints",
        `${service} on ${where}`,
        `port ${port} of ready tasks ${describePortOutcome(tcp)}: ${names}`,
        fix,
        group.length,
      ),
    );
  }
  if (good.length > 0) {
    const services = [...new Set(good.map(({ service }) => service))];
    findings.push(
      ok(
        "endpoints",
        listNames(services),
        `${plural(good.length, "ready task accepts", "ready tasks accept")} connections${skippedSuffix(facts.leftOut.endpoints)}`,
        good.length,
      ),
    );
  }
  return findings;
}

/** Checks that each published port accepts connections on this node's address. */
export function checkPorts(facts: NodeFacts): NetFinding[] {
  const { ports } = facts;
  const failing = new Set(
    facts.endpoints.flatMap(({ service, tcp }) => (tcp.type === "connected" ? [] : [service])),
  );
  const findings = ports
    .filter(({ tcp }) => tcp.type !== "connected")
    .map(({ service, address, publishedPort, tcp }) =>
      error(
        "ports",
        `${publishedPort}/tcp of ${service}`,
        `${address}:${publishedPort} on this node: ${describeOutcome(tcp)}, although ${service} has ready tasks`,
        failing.has(service)
          ? `fix the endpoints errors of ${service} first (listed above)`
          : "the tasks are reachable directly, so this node's load balancing rules are at fault: see its mesh, settings and firewall checks",
      ),
    );
  const good = ports.filter(({ tcp }) => tcp.type === "connected");
  if (good.length > 0) {
    const names = listNames(good.map(({ publishedPort }) => String(publishedPort)));
    const many =
      good.length === 1
        ? "published port accepts connections"
        : "published ports accept connections";
    findings.push(
      ok(
        "ports",
        names,
        `${good.length} ${many} on this node${skippedSuffix(facts.leftOut.ports)}`,
        good.length,
      ),
    );
  }
  return findings;
}

/** Checks that shoal's DNS server responds on each overlay network, and answers authoritatively for unknown names. */
export function checkDns(facts: NodeFacts): NetFinding[] {
  const findings: NetFinding[] = [];
  const good: string[] = [];
  for (const { network, gateway, own, unknown, task, inside } of facts.dns) {
    const about = `${network} (${gateway})`;
    if (unknown.type === "silent" || own.type === "silent") {
      findings.push(
        error(
          "dns",
          about,
          `the DNS server of network ${network} at ${gateway}:53 does not respond, so containers on that network cannot resolve names`,
          `allow UDP and TCP ${DNS_SERVER_PORT} to ${gateway} on this host (port 53 is redirected there), and check that no other process uses that port (ss -ulnp)`,
        ),
      );
    } else if (unknown.code !== "NXDOMAIN" || !unknown.isAuthority) {
      findings.push(
        error(
          "dns",
          about,
          `a DNS server other than shoal's responds at ${gateway}:53: a query for a nonexistent name returned ${unknown.code}${unknown.isAuthority ? "" : " (not authoritative)"}`,
          `remove any NAT rule that matches port 53 of ${gateway} before shoal's rule (nft list ruleset), or stop the process that uses port ${DNS_SERVER_PORT} (ss -ulnp)`,
        ),
      );
    } else if (!own.isAuthority) {
      findings.push(
        error(
          "dns",
          about,
          `the DNS server at ${gateway}:53 has no records for network ${network} yet`,
          "see this node's mesh check and its connection to the leader (docker node ls); restart the agent if the error persists",
        ),
      );
    } else if (task && inside?.type === "silent") {
      findings.push(
        error(
          "dns",
          about,
          `the DNS server ${gateway}:53 responds to this host but not to containers on network ${network} (queried from ${task.container})`,
          `a firewall on this host drops DNS queries from the network's bridge: accept incoming UDP and TCP ${DNS_SERVER_PORT} on the sh* interfaces, because port 53 is redirected there (nft list ruleset, ufw, firewalld)`,
        ),
      );
    } else if (task && inside?.type === "answered" && inside.code !== "NOERROR") {
      findings.push(
        error(
          "dns",
          about,
          `service ${task.name} does not resolve on network ${network} (${inside.code} from ${gateway}:53, queried from ${task.container})`,
          "see this node's mesh check and its connection to the leader (docker node ls); restart the agent if the error persists",
        ),
      );
    } else good.push(network);
  }
  if (good.length > 0) {
    findings.push(
      ok(
        "dns",
        listNames(good),
        `the DNS server responds${countInside(facts)}${skippedSuffix(facts.leftOut.networks)}`,
        good.length,
      ),
    );
  }
  return findings;
}

function countInside({ dns }: NodeFacts): string {
  const count = dns.filter(({ inside }) => inside?.type === "answered").length;
  return count > 0 ? `, also from inside a container on ${count} of ${dns.length} networks` : "";
}

/** Checks that the conntrack table has free capacity. */
export function checkConntrack({ conntrack }: NodeFacts): NetFinding[] {
  if (!conntrack || conntrack.max <= 0) {
    return [
      ok("conntrack", "connections", "not checked: the conntrack counters are unavailable", 0),
    ];
  }
  const { count, max } = conntrack;
  const seen = `${count} of ${max} connections (${Math.floor((100 * count) / max)} %)`;
  const fix = `raise the limit with sysctl -w net.netfilter.nf_conntrack_max=${max * 2} and persist it in /etc/sysctl.d; "conntrack -S" shows the number of drops`;
  if (count >= max * CONNTRACK_ERROR) {
    return [
      error(
        "conntrack",
        "connections",
        `${seen}: the conntrack table is nearly full, and a full table drops new connections`,
        fix,
      ),
    ];
  }
  if (count >= max * CONNTRACK_WARNING) return [warning("conntrack", "connections", seen, fix)];
  return [ok("conntrack", "connections", seen)];
}

type SettingRule = {
  path: string;
  wanted: number;
  /** The consequence of a wrong value. */
  effect: string;
  fix: string;
};
const SYSCTL_REPAIR_HINT =
  "the agent restores the value within 5 s; find and remove the setting that overrides it (/etc/sysctl.d)";
const SETTING_RULES: readonly SettingRule[] = [
  {
    path: "net/ipv4/ip_forward",
    wanted: 1,
    effect: "this host does not forward container traffic",
    fix: "run sysctl -w net.ipv4.ip_forward=1 and remove the setting that disabled it (/etc/sysctl.d); dockerd enables it only at startup",
  },
  {
    path: `net/ipv4/conf/${MESH_DEVICE}/rp_filter`,
    wanted: 2,
    effect: "replies from published ports are dropped",
    fix: SYSCTL_REPAIR_HINT,
  },
  {
    path: `net/ipv4/conf/${MESH_DEVICE}/forwarding`,
    wanted: 1,
    effect: "traffic from other nodes cannot reach containers on this node",
    fix: SYSCTL_REPAIR_HINT,
  },
];

/** Checks the sysctls that overlay networking depends on. Sysctls that this kernel lacks are skipped. */
export function checkSettings({ settings }: NodeFacts): NetFinding[] {
  const present = SETTING_RULES.filter(({ path }) => settings[path] !== undefined);
  const bad = present.filter(({ path, wanted }) => settings[path] !== wanted);
  const findings = bad.map(({ path, wanted, effect, fix }) =>
    error(
      "settings",
      path.replaceAll("/", "."),
      `${path.replaceAll("/", ".")} is ${settings[path]}, expected ${wanted}: ${effect}`,
      fix,
    ),
  );
  const count = present.length - bad.length;
  if (count > 0) findings.push(ok("settings", "kernel", "all required sysctls are set", count));
  return findings;
}

const MARK = `0x${MARK_PERMIT.toString(16)}`;
/** Matches a rule that drops or rejects every packet. */
const DROPS_ALL = /^-j (DROP|REJECT)\b/;

/** Checks that forwarded packets reach shoal's ACCEPT rule in DOCKER-USER. */
export function checkFirewall({ firewall, self }: NodeFacts): NetFinding[] {
  if (!firewall)
    return [ok("firewall", "iptables", "not checked: failed to list the iptables rules", 0)];
  if (!self) return [];
  const { forward, user } = firewall;
  if (firewall.isEngines) return [error("firewall", "nftables", FIREWALL_PROBLEM, FIREWALL_REMEDY)];
  const place = forward.findIndex((rule) => rule === "-j DOCKER-USER");
  const own = (rule: string) => / -j S[HI]-|^-j S[HI]-/.test(rule);
  const before = forward.slice(0, Math.max(0, place)).filter((rule) => !own(rule));
  const accept = user.findIndex((rule) => rule.includes(MARK) && rule.endsWith("-j ACCEPT"));
  const findings: NetFinding[] = [];
  if (place === -1) {
    findings.push(
      error(
        "firewall",
        "FORWARD",
        "FORWARD has no jump to DOCKER-USER, so shoal's rules for accepting overlay traffic are skipped",
        "the agent restores the jump within 5 s; if it disappears again, configure the tool that rewrites iptables to keep DOCKER-USER",
      ),
    );
  } else if (before.length > 0) {
    findings.push(
      warning(
        "firewall",
        "FORWARD",
        `FORWARD has ${before.length} other rules before the jump to DOCKER-USER, starting with: ${before[0] ?? ""}`,
        "the agent moves the jump back to the top within 5 s; if another tool keeps inserting rules before it, move those rules to DOCKER-USER",
      ),
    );
  }
  if (accept === -1) {
    findings.push(
      error(
        "firewall",
        "DOCKER-USER",
        `DOCKER-USER lacks shoal's ACCEPT rule (mark ${MARK}), so traffic from other nodes to containers is dropped`,
        "the agent restores the rule within 5 s; if it disappears again, stop the tool that flushes DOCKER-USER from doing so",
      ),
    );
  }
  const blocker = user.slice(0, Math.max(0, accept)).find((rule) => DROPS_ALL.test(rule));
  if (blocker !== undefined) {
    findings.push(
      error(
        "firewall",
        "DOCKER-USER",
        `the rule "${blocker}" in DOCKER-USER drops all traffic before shoal's ACCEPT rule`,
        `restrict the rule to the external interface (-i DEVICE), or remove it: iptables -D DOCKER-USER ${blocker}`,
      ),
    );
  }
  if (findings.length === 0) {
    findings.push(
      ok("firewall", "iptables", "DOCKER-USER is first in FORWARD and accepts overlay traffic"),
    );
  }
  return findings;
}

/** Reports host processes that listen on a port that a service publishes. */
export function checkListeners({ listeners, swarm }: NodeFacts): NetFinding[] {
  // The mesh leaves Swarm's ports to Swarm, and the mesh check reports them.
  const shadowed = listeners.filter(({ port }) => !swarm?.ports.includes(`${port}/tcp`));
  return shadowed.map(({ port, service, process }) =>
    error(
      "listeners",
      `${port}/tcp`,
      `${process} on this host listens on port ${port}, which service ${service} publishes: connections go to the service and never reach that process`,
      `stop the process or move it to another port, or publish ${service} on another port (docker service update --publish-rm ${port} --publish-add …)`,
    ),
  );
}

function describeOutcome(outcome: TcpOutcome): string {
  switch (outcome.type) {
    case "connected":
      return "connected";
    case "refused":
      return "connection refused";
    case "silent":
      return `connection timed out after ${outcome.ms} ms`;
    case "failed":
      return `connection failed (${outcome.message})`;
  }
  return unreachable(outcome);
}

function describePortOutcome(outcome: TcpOutcome): string {
  return outcome.type === "refused"
    ? "refuses connections"
    : `is unreachable (${describeOutcome(outcome)})`;
}

function skippedSuffix(count: number): string {
  return count > 0 ? `; ${count} more will be checked in later runs` : "";
}
