/**
 * Handles a change of the node's address after it has joined. A manager must be given its new address with
 * `--advertise-addr`, because other nodes dial it. A worker only dials out, so it automatically adopts the new address
 * of the network interface that had the old one.
 */
import { ClusterError } from "../../../core/errors.ts";
import {
  chooseAddresses,
  DEFAULT_RPC_PORT,
  formatHostPort,
  type Interfaces,
  isLocalAddress,
  localInterfaces,
  orNothing,
  parseHostPort,
} from "../../platform/host/address.ts";
import { type Lifecycle, updateIdentityBestEffort } from "./context.ts";
import type { Identity, Member } from "./state.ts";

/**
 * Interval at which a worker checks whether its address has changed. This bounds how long other nodes keep using the
 * old address.
 */
const POLL_PERIOD_MS = 1_000;

/**
 * Returns the identity with a new advertised address. The port is kept unless a new one is given. The listen and data
 * path addresses are kept if the host's interfaces have the old address but not the new one. That happens when the new
 * address is a NAT's public address.
 */
export function withAddress(
  identity: Identity,
  advertiseAddr: string,
  interfaces: Interfaces = localInterfaces(),
): Identity {
  const oldAddress = parseHostPort(identity.advertiseAddr, "AdvertiseAddr", DEFAULT_RPC_PORT);
  const listen = parseHostPort(identity.listenAddr, "ListenAddr", DEFAULT_RPC_PORT);
  const { advertise } = chooseAddresses(
    { ListenAddr: `0.0.0.0:${oldAddress.port}`, AdvertiseAddr: advertiseAddr },
    interfaces,
  );
  const addr = formatHostPort(advertise);
  if (addr === identity.advertiseAddr) return identity;
  const managers = identity.managers.map((manager) =>
    manager.nodeId === identity.nodeId ? { ...manager, addr } : manager,
  );
  const hostAddresses = Object.values(interfaces).flat();
  if (hostAddresses.includes(oldAddress.host) && !hostAddresses.includes(advertise.host)) {
    return { ...identity, advertiseAddr: addr, managers };
  }
  // Drop the stored network interface name, so that it is detected again for the new address.
  const { dataPathDevice: _, ...rest } = identity;
  return {
    ...rest,
    advertiseAddr: addr,
    // If the node was listening on the old advertised address, listen on the new one.
    listenAddr: listen.host === oldAddress.host ? addr : identity.listenAddr,
    dataPathAddr:
      identity.dataPathAddr === oldAddress.host ? advertise.host : identity.dataPathAddr,
    managers,
  };
}

/**
 * Returns the identity with a new data path address, given as an address or an interface name.
 * @throws {ClusterError} `invalid-argument` if it is neither.
 */
export function withDataPath(
  identity: Identity,
  DataPathAddr: string,
  interfaces: Interfaces = localInterfaces(),
): Identity {
  const { dataPathDevice: _, ...rest } = identity;
  const request = { AdvertiseAddr: identity.advertiseAddr, DataPathAddr };
  return { ...rest, dataPathAddr: chooseAddresses(request, interfaces).dataPath };
}

/**
 * Updates the node's stored addresses to the host's current addresses. Returns the same object if nothing changed. An
 * address is kept if it never belonged to a local interface, such as the public address of a NAT gateway.
 */
export function withCurrentAddress(identity: Identity, interfaces: Interfaces): Identity {
  const { dataPathAddr: oldAddress, dataPathDevice: device } = identity;
  if (device === undefined) {
    const deviceName = Object.keys(interfaces).find((name) =>
      interfaces[name]?.includes(oldAddress),
    );
    return deviceName === undefined ? identity : { ...identity, dataPathDevice: deviceName };
  }
  const all = Object.values(interfaces).flat();
  // If the configured interface has no address, wait, because it may be about to get one. Switch to another interface
  // only if the whole host has exactly one address.
  const candidates =
    interfaces[device] ?? (all.length === 1 || all.includes(oldAddress) ? all : []);
  const newAddress = candidates.includes(oldAddress) ? oldAddress : candidates[0];
  if (newAddress === undefined || newAddress === oldAddress) return identity;
  const replaceHost = (addr: string) => {
    const { host, port } = parseHostPort(addr, "address", DEFAULT_RPC_PORT);
    return host === oldAddress ? formatHostPort({ host: newAddress, port }) : addr;
  };
  return {
    ...identity,
    advertiseAddr: replaceHost(identity.advertiseAddr),
    listenAddr: replaceHost(identity.listenAddr),
    dataPathAddr: newAddress,
    hasMoved: true,
  };
}

/** Polls a worker's IP address, and reports a change to the local mesh thread, to other nodes and to the managers. */
export function followAddress(
  lifecycle: Lifecycle,
  read: () => Interfaces = localInterfaces,
  periodMs = POLL_PERIOD_MS,
) {
  let lastReported: { member: Member; dataPathAddr: string } | undefined;
  /**
   * The address found at the previous poll. A new address is accepted only after two polls in a row, because an
   * interface briefly loses its address while the network restarts.
   */
  let previousAddress: string | undefined;
  const poll = () => {
    const { state, isStopping } = lifecycle.now;
    if (isStopping || state.type !== "member" || state.duty.type !== "worker") return;
    const stored = state.identity;
    const interfaces = orNothing(read);
    if (!interfaces) return;
    const detected = withCurrentAddress(stored, interfaces);
    const isStable =
      detected.dataPathAddr === stored.dataPathAddr || detected.dataPathAddr === previousAddress;
    previousAddress = detected.dataPathAddr;
    const identity = isStable ? detected : stored;
    const { dataPathAddr, hasMoved } = identity;
    if (identity !== stored) updateIdentityBestEffort(lifecycle, state, identity);
    if (dataPathAddr !== stored.dataPathAddr) {
      lifecycle.log.warn(
        { was: stored.dataPathAddr, is: dataPathAddr },
        "This host's address has changed",
      );
    }
    // Report each address change only once per agent process. A restarted agent reports it again, because the overlay
    // network may still be configured with the old address.
    if (!hasMoved || (lastReported?.member === state && lastReported.dataPathAddr === dataPathAddr))
      return;
    lastReported = { member: state, dataPathAddr };
    state.local.moved({ nodeId: identity.nodeId, dataPathAddr });
    state.session?.descriptionChanged();
  };
  const timer = setInterval(poll, periodMs);
  return { stop: () => clearInterval(timer) };
}

/**
 * Wraps `connect` so that a manager can always connect to itself. A host often cannot reach its own public address,
 * because its router lacks hairpin NAT or a security group blocks it. The manager then switches to its local address.
 *
 * The public address is tried first, because nodes on version 0.2.0 route to this manager based on the source address
 * of its session.
 */
export function withLocalFallback<Options extends { addr: string }, Connection>(
  connect: (options: Options) => Promise<Connection>,
  identity: () => Pick<Identity, "advertiseAddr" | "listenAddr" | "dataPathAddr"> | undefined,
): (options: Options) => Promise<Connection> {
  let unreachableAddr: string | undefined;
  return async (options) => {
    const self = identity();
    if (self?.advertiseAddr !== options.addr) return connect(options);
    const listen = parseHostPort(self.listenAddr, "ListenAddr", DEFAULT_RPC_PORT);
    const host = listen.host === "0.0.0.0" ? self.dataPathAddr : listen.host;
    const local = { ...options, addr: formatHostPort({ host, port: listen.port }) };
    if (unreachableAddr === options.addr) return connect(local);
    try {
      return await connect(options);
    } catch (error) {
      const advertised = parseHostPort(options.addr, "AdvertiseAddr", DEFAULT_RPC_PORT);
      const isMapped = orNothing(() => !isLocalAddress(advertised.host));
      if (!(error instanceof ClusterError) || !isMapped) throw error;
      const connection = await connect(local);
      unreachableAddr = options.addr;
      return connection;
    }
  };
}

/**
 * Clears the `hasMoved` flag, which is set while the managers do not know this node's new address. Call this once a
 * session is open. An open session has always reported the current address, because an address change closes the
 * session.
 */
export function markAddressReported(lifecycle: Lifecycle, member: Member): void {
  const { hasMoved, ...rest } = member.identity;
  if (hasMoved) updateIdentityBestEffort(lifecycle, member, rest);
}
