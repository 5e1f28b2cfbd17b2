/**
 * Handles a change of the node's address after it joined. A manager needs the new address from `--advertise-addr`,
 * because other nodes dial it. A worker only dials out, and follows the network device that had the old address.
 */
import {
  chooseAddresses,
  DEFAULT_RPC_PORT,
  formatHostPort,
  type Interfaces,
  localInterfaces,
  orNothing,
  parseHostPort,
} from "../../host/address.ts";
import { type Lifecycle, updateIdentityBestEffort } from "./context.ts";
import type { Identity, Member } from "./state.ts";

/** Interval at which a worker checks its address. This bounds how long its peers use the old one. */
const POLL_PERIOD_MS = 1_000;

/**
 * Returns the identity with a new advertised address, keeping the port unless one is given. If the address belongs to a
 * NAT, the listen and data path addresses stay unchanged.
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
  // Forget the device, so that it is detected again.
  const { dataPathDevice: _, ...rest } = identity;
  return {
    ...rest,
    advertiseAddr: addr,
    // A listen address that was the old advertised address changes with it.
    listenAddr: listen.host === was.host ? addr : identity.listenAddr,
    dataPathAddr: identity.dataPathAddr === was.host ? advertise.host : identity.dataPathAddr,
    managers,
  };
}

/**
 * Returns the identity updated for the host's current addresses, or the same object if nothing changed. An address that
 * was never on the host, such as a NAT's, is kept.
 */
export function withCurrentAddress(identity: Identity, interfaces: Interfaces): Identity {
  const { dataPathAddr: was, dataPathDevice: device } = identity;
  if (device === undefined) {
    const found = Object.keys(interfaces).find((name) => interfaces[name]?.includes(was));
    return found === undefined ? identity : { ...identity, dataPathDevice: found };
  }
  const all = Object.values(interfaces).flat();
  // If the device has no address, switch only when there is a single alternative; the device may be about to get one.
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

/** Polls a worker's address, and reports a change to the mesh, the peers and the managers. */
export function followAddress(
  life: Lifecycle,
  read: () => Interfaces = localInterfaces,
  periodMs = POLL_PERIOD_MS,
) {
  let told: { member: Member; dataPathAddr: string } | undefined;
  /**
   * The address at the previous poll. A change must be seen twice, because a restarting network briefly loses its
   * address.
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
    // Report the move once per run, because after a restart the mesh may still have the old address.
    if (!hasMoved || (told?.member === state && told.dataPathAddr === dataPathAddr)) return;
    told = { member: state, dataPathAddr };
    state.local.moved({ nodeId: identity.nodeId, dataPathAddr });
    state.session?.descriptionChanged();
  };
  const timer = setInterval(look, periodMs);
  return { stop: () => clearInterval(timer) };
}

/**
 * Clears `hasMoved` once a session is open. The managers then know the address, because a later change would have ended
 * the session.
 */
export function markAddressReported(life: Lifecycle, member: Member): void {
  const { hasMoved, ...rest } = member.identity;
  if (hasMoved) updateIdentityBestEffort(life, member, rest);
}
