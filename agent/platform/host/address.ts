/** Chooses a node's listen and advertise addresses from the flags of `docker swarm init` and `join`. */
import { isIPv4 } from "node:net";
import { networkInterfaces } from "node:os";
import { ClusterError, isSystemError } from "../../../core/errors.ts";
import { ADDRESSES_MAX, type NodeDescription } from "../../../core/objects/node.ts";

export const DEFAULT_RPC_PORT = 2377;

/** IPv4 addresses by interface name, without loopback and container bridges. */
export type Interfaces = Record<string, string[]>;

const CONTAINER_INTERFACES =
  /^(docker|br-|veth|sh[0-9a-f]{8}$|shmesh|viashoal$|lo$|docker_gwbridge)/;

/**
 * Bridges created by other container and VM software. Their addresses do not identify a host: many hosts have the same
 * address, and some bridges exist only while a container runs.
 */
const OTHERS_BRIDGES = /^(podman|cni|virbr|lxdbr|lxcbr|incusbr|nerdctl|vmnet|vboxnet)/;

/** Reports whether other hosts could know this host by an address of the interface. */
export function isHostInterface(name: string): boolean {
  return !CONTAINER_INTERFACES.test(name) && !OTHERS_BRIDGES.test(name);
}

export function localInterfaces(): Interfaces {
  const found: Interfaces = {};
  for (const [name, addresses] of Object.entries(networkInterfaces())) {
    if (CONTAINER_INTERFACES.test(name)) continue;
    const own = (addresses ?? [])
      .filter((a) => a.family === "IPv4" && !a.internal)
      .map((a) => a.address);
    if (own.length > 0) found[name] = own;
  }
  return found;
}

/**
 * Returns this host's IPv4 and IPv6 addresses, sorted. Other nodes may see any of them as the source of a connection.
 * Container network gateways and link-local addresses are excluded.
 */
export function localAddresses(
  interfaces: ReturnType<typeof networkInterfaces> = networkInterfaces(),
): Pick<NodeDescription, "addresses4" | "addresses6"> {
  const own = Object.entries(interfaces).flatMap(([name, addresses]) =>
    CONTAINER_INTERFACES.test(name)
      ? []
      : (addresses ?? [])
          .filter((a) => a.family === "IPv6" || !OTHERS_BRIDGES.test(name))
          .filter((a) => !a.internal && !LINK_LOCAL.test(a.address)),
  );
  const of = (family: "IPv4" | "IPv6") =>
    own
      .flatMap((a) => (a.family === family ? [a.address] : []))
      .sort()
      .slice(0, ADDRESSES_MAX);
  const [addresses4, addresses6] = [of("IPv4"), of("IPv6")];
  return {
    ...(addresses4.length > 0 ? { addresses4 } : {}),
    ...(addresses6.length > 0 ? { addresses6 } : {}),
  };
}

/** Returns the address fields of the node's description. `advertiseAddr` is undefined outside a cluster. */
export function describeAddresses(
  advertiseAddr: string | undefined,
  interfaces = networkInterfaces(),
): Pick<NodeDescription, "addresses4" | "addresses6" | "isMapped"> {
  const [host] = advertiseAddr?.split(":") ?? [];
  const isMapped = host !== undefined && !isLocalAddress(host, interfaces);
  return { ...localAddresses(interfaces), ...(isMapped ? { isMapped } : {}) };
}

const LINK_LOCAL = /^(?:fe[89ab]|169\.254\.)/i;

/**
 * Calls `read`, and returns undefined if it fails with a system error (usually too many open files), so that the caller
 * can retry later.
 */
export function orNothing<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch (error) {
    if (isSystemError(error)) return undefined;
    throw error;
  }
}

/**
 * How often the host's addresses are polled. DHCP and VPNs assign addresses some time after boot, and can change them.
 */
const ADDRESSES_CHECK_MS = 15_000;

/** Calls `onChange` whenever the result of `read`, by default `localAddresses`, changes. */
export function watchAddresses(
  onChange: () => void,
  options: { periodMs?: number; read?: () => object } = {},
): { stop(): void } {
  const read = () => JSON.stringify(orNothing(options.read ?? localAddresses));
  let known = read();
  const timer = setInterval(() => {
    const now = read();
    if (now === undefined || now === known) return;
    known = now;
    onChange();
  }, options.periodMs ?? ADDRESSES_CHECK_MS);
  timer.unref();
  return { stop: () => clearInterval(timer) };
}

export type HostPort = { host: string; port: number };

/** Parses `host[:port]`. @throws {ClusterError} `invalid-argument` with Docker's message, which names `field`. */
export function parseHostPort(text: string, field: string, defaultPort: number): HostPort {
  const refuse = (why: string) =>
    new ClusterError("invalid-argument", `invalid ${field} "${text}": ${why}`);
  if (text === "") throw refuse("invalid empty address");
  const colon = text.lastIndexOf(":");
  const host = colon === -1 ? text : text.slice(0, colon);
  const portText = colon === -1 ? String(defaultPort) : text.slice(colon + 1);
  const port = Number(portText);
  if (!/^\d+$/.test(portText) || port < 1 || port > 65_535) {
    throw refuse(`port "${portText}" is not a number from 1 to 65535`);
  }
  if (host === "") throw refuse("the host part is empty; use HOST or HOST:PORT");
  return { host, port };
}

/** Resolves an interface name to its address. An IPv4 address is returned unchanged. */
export function resolveHost(host: string, field: string, interfaces: Interfaces): string {
  if (isIPv4(host)) return host;
  const addresses = interfaces[host];
  if (!addresses) {
    const known = Object.keys(interfaces).join(", ") || "none";
    throw new ClusterError(
      "invalid-argument",
      `invalid ${field} "${host}": neither an IPv4 address nor an interface of this host (interfaces: ${known})`,
    );
  }
  const [only, ...more] = addresses;
  if (only === undefined || more.length > 0) {
    throw new ClusterError(
      "invalid-argument",
      `interface ${host} has more than one IPv4 address (${addresses.join(", ")}); specify one of them as ${field}`,
    );
  }
  return only;
}

/**
 * Returns `preferred` if it is one of the host's addresses, or else the host's only address.
 * @throws {ClusterError} with code `invalid-argument` and Docker's message if the host has no address or several.
 */
function onlyAddress(interfaces: Interfaces, preferred?: string): string {
  const all = Object.entries(interfaces).flatMap(([name, list]) =>
    list.map((address) => ({ name, address })),
  );
  if (preferred !== undefined && all.some(({ address }) => address === preferred)) return preferred;
  const [first, ...rest] = all;
  if (!first) {
    throw new ClusterError("invalid-argument", "could not find the system's IP address");
  }
  if (rest.length > 0) {
    const names = new Set(all.map((a) => a.name));
    const list = all.map((a) => `${a.address} on ${a.name}`).join(" and ");
    const where =
      names.size > 1
        ? `since this system has multiple addresses on different interfaces (${list})`
        : `since this system has multiple addresses on interface ${first.name} (${all.map((a) => a.address).join(" and ")})`;
    throw new ClusterError(
      "invalid-argument",
      `could not choose an IP address to advertise ${where}`,
    );
  }
  return first.address;
}

export type NodeAddresses = {
  listen: HostPort;
  /** The node's own address and its RPC port. */
  advertise: HostPort;
  dataPath: string;
};

/**
 * Returns the local address that this host would use to reach `remotes`. It uses the first remote that has a route, and
 * sends no packet. On a host with two uplinks or a VPN, this is the address that the cluster sees.
 */
export async function addressTowards(remotes: readonly string[]): Promise<string | undefined> {
  for (const remote of remotes) {
    const { host: hostname, port } = parseHostPort(remote, "RemoteAddr", DEFAULT_RPC_PORT);
    try {
      const socket = await Bun.udpSocket({ connect: { hostname, port } });
      const { address } = socket.address;
      socket.close();
      if (isIPv4(address)) return address;
    } catch {
      // Unknown name or no route. The later connection attempt reports the error.
    }
  }
  return undefined;
}

/**
 * Chooses the addresses by Docker's rules. AdvertiseAddr defaults to the listen address or, if that is 0.0.0.0, to the
 * host's only address. A joining host with several addresses uses `onTheWay`, the source address of its route to the
 * managers. DataPathAddr defaults to the advertised address.
 */
export function chooseAddresses(
  request: { ListenAddr?: string; AdvertiseAddr?: string; DataPathAddr?: string },
  interfaces: Interfaces = localInterfaces(),
  onTheWay?: string,
): NodeAddresses {
  const listenRaw = parseHostPort(
    request.ListenAddr ?? "0.0.0.0:2377",
    "ListenAddr",
    DEFAULT_RPC_PORT,
  );
  const listen = {
    host:
      listenRaw.host === "0.0.0.0"
        ? listenRaw.host
        : resolveHost(listenRaw.host, "ListenAddr", interfaces),
    port: listenRaw.port,
  };
  let advertise: HostPort;
  if (request.AdvertiseAddr) {
    const raw = parseHostPort(request.AdvertiseAddr, "AdvertiseAddr", listen.port);
    if (raw.host === "0.0.0.0") {
      throw new ClusterError(
        "invalid-argument",
        "advertise address must be a non-zero IP address or network interface (with optional port number)",
      );
    }
    advertise = { host: resolveHost(raw.host, "AdvertiseAddr", interfaces), port: raw.port };
  } else if (listen.host !== "0.0.0.0") {
    advertise = listen;
  } else {
    advertise = { host: onlyAddress(interfaces, onTheWay), port: listen.port };
  }
  const dataPath = request.DataPathAddr
    ? resolveHost(request.DataPathAddr, "DataPathAddr", interfaces)
    : advertise.host;
  return { listen, advertise, dataPath };
}

/** Returns true if any interface of this host has the address, including loopback and container bridges. */
export function isLocalAddress(address: string, interfaces = networkInterfaces()): boolean {
  const all = Object.values(interfaces).flatMap((list) => list ?? []);
  return address.startsWith("127.") || all.some((own) => own.address === address);
}

/**
 * Replaces a default data path address that no interface has, because VXLAN needs a local address. Such an advertised
 * address is mapped by one-to-one NAT. The replacement is the listen address, or else the source address of the route
 * to the advertised address.
 */
export async function withLocalDataPath(
  addresses: NodeAddresses,
  request: { DataPathAddr?: string },
): Promise<NodeAddresses> {
  const { listen, dataPath } = addresses;
  if (request.DataPathAddr || isLocalAddress(dataPath)) return addresses;
  const local = listen.host === "0.0.0.0" ? await addressTowards([dataPath]) : listen.host;
  return { ...addresses, dataPath: local ?? dataPath };
}

export function formatHostPort(address: HostPort): string {
  return `${address.host}:${address.port}`;
}
