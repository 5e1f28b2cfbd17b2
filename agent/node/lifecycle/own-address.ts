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
} from "../../host/address.ts";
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
  const was = parseHostPort(identity.advertiseAddr, "AdvertiseAddr", DEFAULT_RPC_PORT);
  const listen = parseHostPort(identity.listenAddr, "ListenAddr", DEFAULT_RPC_PORT);
  const { advertise } = chooseAddresses(
    { ListenAddr: `0.0.0.0:${was.port}`, AdvertiseAddr: advertiseAddr },
    interfaces,
  );
  const addr = formatHostPort(advertise);
  if (addr === identity.advertiseAddr) return identity;
  const managers = identity.managers.map((manager) =>
    manager.nodeId === identity.nodeId ? { ...manager, addr } : manager,
  );
  const own = Object.values(interfaces).flat();
  if (own.includes(was.host) && !own.includes(advertise.host)) {
    return { ...identity, advertiseAddr: addr, managers };
  }
  // Drop the stored network interface name, so that it is detected again for the new address.
  const { dataPathDevice: _, ...rest } = identity;
  return {
    ...rest,
    advertiseAddr: addr,
    // If the node was listening on the old advertised address, listen on the new one.
    listenAddr: listen.host === was.host ? addr : identity.listenAddr,
    dataPathAddr: identity.dataPathAddr === was.host ? advertise.host : identity.dataPathAddr,
    managers,
  };
}

/**
 * Updates the node's stored addresses to the host's current addresses. Returns the same object if nothing changed. An
 * address is kept if it never belonged to a local interface, such as the public address of a NAT gateway.
 */
export function withCurrentAddress(identity: Identity, interfaces: Interfaces): Identity {
  const { dataPathAddr: was, dataPathDevice: device } = identity;
  if (device === undefined) {
    const found = Object.keys(interfaces).find((name) => interfaces[name]?.includes(was));
    return found === undefined ? identity : { ...identity, dataPathDevice: found };
  }
  const all = Object.values(interfaces).flat();
  // If the configured interface has no address, wait, because it may be about to get one. Switch to another interface
  // only if the whole host has exactly one address.
  const candidates = interfaces[device] ?? (all.length === 1 || all.includes(was) ? all : []);
  const now = candidates.includes(was) ? was : candidates[0];
  if (now === undefined || now === was) return identity;
  const moved = (addr: string) => {
    const { host, port } = parseHostPort(addr, "address", DEFAULT_RPC_PORT);
    return host === was ? formatHostPort({ host: now, port }) : addr;
  };
  return {
    ...identity,
    advertiseAddr: moved(identity.advertiseAddr),
    listenAddr: moved(identity.listenAddr),
    dataPathAddr: now,
    hasMoved: true,
  };
}

/** Polls a worker's IP address, and reports a change to the local mesh thread, to other nodes and to the managers. */
export function followAddress(
  life: Lifecycle,
  read: () => Interfaces = localInterfaces,
  periodMs = POLL_PERIOD_MS,
) {
  let told: { member: Member; dataPathAddr: string } | undefined;
  /**
   * The address found at the previous poll. A new address is accepted only after two polls in a row, because an
   * interface briefly loses its address while the network restarts.
   */
  let seen: string | undefined;
  const look = () => {
    const { state, isStopping } = life.now;
    if (isStopping || state.type !== "member" || state.duty.type !== "worker") return;
    const was = state.identity;
    const interfaces = orNothing(read);
    if (!interfaces) return;
    const found = withCurrentAddress(was, interfaces);
    const isSteady = found.dataPathAddr === was.dataPathAddr || found.dataPathAddr === seen;
    seen = found.dataPathAddr;
    const identity = isSteady ? found : was;
    const { dataPathAddr, hasMoved } = identity;
    if (identity !== was) updateIdentityBestEffort(life, state, identity);
    if (dataPathAddr !== was.dataPathAddr) {
      life.log.warn({ was: was.dataPathAddr, is: dataPathAddr }, "This host's address has changed");
    }
    // Report each address change only once per agent process. A restarted agent reports it again, because the overlay
    // networking thread may still have the old address.
    if (!hasMoved || (told?.member === state && told.dataPathAddr === dataPathAddr)) return;
    told = { member: state, dataPathAddr };
    state.local.moved({ nodeId: identity.nodeId, dataPathAddr });
    state.session?.descriptionChanged();
  };
  const timer = setInterval(look, periodMs);
  return { stop: () => clearInterval(timer) };
}

/**
 * Wraps `connect` for a manager's connections to itself. A host often cannot reach its own mapped public address,
 * because its router lacks hairpin NAT or a security group blocks it. The manager then switches to its local address.
 * It tries the public address first, because nodes on 0.2.0 choose their paths by the source address of its session.
 */
export function withLocalFallback<Options extends { addr: string }, Connection>(
  connect: (options: Options) => Promise<Connection>,
  identity: () => Pick<Identity, "advertiseAddr" | "listenAddr" | "dataPathAddr"> | undefined,
): (options: Options) => Promise<Connection> {
  let unreachableAddr: string | undefined;
  return async (options) => {
    const own = identity();
    if (own?.advertiseAddr !== options.addr) return connect(options);
    const listen = parseHostPort(own.listenAddr, "ListenAddr", DEFAULT_RPC_PORT);
    const host = listen.host === "0.0.0.0" ? own.dataPathAddr : listen.host;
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
export function markAddressReported(life: Lifecycle, member: Member): void {
  const { hasMoved, ...rest } = member.identity;
  if (hasMoved) updateIdentityBestEffort(life, member, rest);
}
