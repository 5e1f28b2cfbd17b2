/** The probe results of one node, from which check-node.ts derives findings. */
import type { PingOutcome } from "../../../../net/sockets/try-ping.ts";
import type { TcpOutcome } from "../../../../net/sockets/try-tcp.ts";

/** Returns true if the peer responded. A refused connection also proves that it is reachable. */
export function isReached(outcome: TcpOutcome): boolean {
  return outcome.type === "connected" || outcome.type === "refused";
}

export type DnsOutcome =
  | { type: "answered"; code: "NOERROR" | "NXDOMAIN" | "other"; isAuthority: boolean; ms: number }
  | { type: "silent" };

export type PeerTarget = {
  nodeId: string;
  hostname: string;
  dataPathAddr: string;
  meshAddress: string;
  /** The peer's advertised address, if it differs from `dataPathAddr`. */
  publicAddr?: string;
  /**
   * Which side is behind NAT: this node (`here`), the peer (`there`) or both. `mapped` means that one of them has a
   * mapped public address, and that they are assumed to share a private network.
   */
  translation?: "here" | "there" | "both" | "mapped";
  /**
   * True if this node cannot preserve client addresses on published ports, because its index is above 4,095. Tasks on
   * other nodes then see this node's address instead of the client's.
   */
  hidesClients?: true;
  /**
   * An address of the peer that only encrypted packets can reach, used to test encryption. Set if both nodes support
   * encryption.
   */
  encryptedAddress?: string;
};
export type ManagerTarget = { nodeId: string; hostname: string; addr: string };
export type EndpointTarget = {
  /** The task's name: `<service>.<slot>.<task id>`, or a description if its endpoint is unnamed. */
  name: string;
  taskId: string;
  service: string;
  hostname: string;
  isLocal: boolean;
  address: string;
  port: number;
};
export type PortTarget = { service: string; address: string; publishedPort: number };
export type DnsTarget = {
  network: string;
  gateway: string;
  /**
   * A ready local task on the network: its container, and its service's name, which must resolve inside that container.
   * For an unnamed task, `container` is only a description and `address` identifies the container.
   */
  task?: { container: string; name: string; address?: string };
};

export type PeerFact = PeerTarget & {
  tcp: TcpOutcome;
  /** The result of connecting to `encryptedAddress`. */
  encryptedTcp?: TcpOutcome;
  /** The result of a ping at the full overlay MTU. Absent if it was not attempted. */
  ping?: PingOutcome;
  /** The result of a small ping, sent if the full-size ping or TCP got no response. */
  smallPing?: PingOutcome;
  /** The result of pinging the peer's host address outside the tunnel. Tried only if the tunnel does not respond. */
  underlayPing?: PingOutcome;
};

/** The iptables rules of Docker Engine that are missing. */
export type EngineRulesFact = {
  /** Descriptions of missing chains and jumps that all networks need. */
  shared: string[];
  networks: { network: string; rules: string[] }[];
};

export type FirewalldZone = {
  name: string;
  isDefault: boolean;
  acceptsAll: boolean;
  interfaces: string[];
  sources: string[];
  /** The open ports, such as `4789/udp` or `2000-3000/tcp`, and the open IP protocols. */
  open: string[];
};

export type PolicyRoutingFact = {
  /** Overlay traffic that a rule of other software routes through the wrong device. */
  diverted: {
    traffic: string;
    device: string;
    table: string;
    priority: number;
    /** The priority of a reject rule that keeps the agent from bypassing the table. */
    rejectPriority?: number;
  }[];
  /** Routes of other software that cover subnets of overlay networks. */
  overlaps: { route: string; device: string; table: string; networks: string[] }[];
};

export type NodeFacts = {
  nodeId: string;
  hostname: string;
  /**
   * This node's own addresses. Absent if the network configuration from the managers does not include this node yet.
   */
  self?: PeerTarget;
  dataPathPort: number;
  mesh:
    | {
        type: "status";
        backend: string;
        repairs: Record<string, number>;
        lastError?: string;
        /**
         * True if `lastError` only lists conflicting entries that were skipped, and the rest of the configuration was
         * applied.
         */
        hasConflicts?: true;
        /** Limitations caused by missing kernel features. */
        notes?: string[];
      }
    | { type: "unknown"; message: string };
  /** Present if the cluster has an encrypted network. If this node cannot support encryption, `lack` is the reason. */
  encryption?: { lack?: string };
  /** The host's relevant network interfaces. Absent if listing them timed out. */
  devices?: {
    /** The interface that has the data path address. */
    underlay?: { name: string; mtu: number; prefixLength: number };
    mesh?: { mtu: number; isUp: boolean };
  };
  peers: PeerFact[];
  managers: (ManagerTarget & { tcp: TcpOutcome })[];
  endpoints: (EndpointTarget & { tcp: TcpOutcome })[];
  ports: (PortTarget & { tcp: TcpOutcome })[];
  /**
   * The results of three DNS queries per network:
   * - `unknown`: a name that does not exist.
   * - `own`: the gateway's PTR record.
   * - `inside`: a service name, queried from a task's network namespace where possible.
   */
  dns: (DnsTarget & { unknown: DnsOutcome; own: DnsOutcome; inside?: DnsOutcome })[];
  /** The number of targets of each type that were not probed in this run. */
  leftOut: { peers: number; endpoints: number; ports: number; networks: number };
  conntrack?: { count: number; max: number };
  /** Sysctl values by path. Sysctls that the kernel lacks are absent. */
  settings: Record<string, number>;
  /**
   * The `iptables -S` rules of the FORWARD and DOCKER-USER chains. Absent if they cannot be read. `isEngines` is true
   * if Docker uses its nftables firewall backend. These rules are then irrelevant.
   */
  firewall?: { forward: string[]; user: string[]; isEngines?: boolean };
  /**
   * The Docker Engine's missing iptables rules. Absent if the engine does not use iptables, or if its configuration or
   * rules cannot be read.
   */
  engineRules?: EngineRulesFact;
  /** Absent if firewalld is not running. */
  firewalld?: FirewalldZone[] | "timeout";
  /** Absent if no other software has a policy routing rule ahead of shoal's. */
  policyRouting?: PolicyRoutingFact;
  /** Present if the engine is also in a Docker Swarm. `ports` are its published ports, such as `80/tcp`. */
  swarm?: {
    dataPathPort: number;
    ports: string[];
    sharedVolumes: { volume: string; task: string; container: string }[];
  };
  /** The names of what earlier clusters and a former Docker Swarm have left in the engine. */
  leftovers?: { containers: string[]; networks: string[]; swarmNetworks: string[] };
  /** Host processes that listen on a published port. */
  listeners: { port: number; service: string; process: string }[];
};
