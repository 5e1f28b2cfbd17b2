/**
 * A node whose address has changed since it entered its cluster. A manager is told the new one by its user, since the
 * others go by it; a worker, which only dials out, follows the device that had the old one.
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
import { type Life, noteIdentity } from "./context.ts";
import type { Identity, Member } from "./state.ts";

/** How often a worker looks for its address: so long the site's other hosts do not reach it, at most. */
const LOOK_MS = 1_000;

/**
 * The identity with another address, at which others reach this host; its port stays unless one is named. Where that
 * is a translation's, the host still listens and sends by its own.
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
  // The device is found anew.
  const { dataPathDevice: _, ...rest } = identity;
  return {
    ...rest,
    advertiseAddr: addr,
    // A concrete address to listen on was the old one.
    listenAddr: listen.host === was.host ? addr : identity.listenAddr,
    dataPathAddr: identity.dataPathAddr === was.host ? advertise.host : identity.dataPathAddr,
    managers,
  };
}

/**
 * The identity as it is by what addresses the host has now; the same object where nothing has changed. A node whose
 * address was never on its host (somebody translates it) keeps it.
 */
export function followed(identity: Identity, interfaces: Interfaces): Identity {
  const { dataPathAddr: was, dataPathDevice: device } = identity;
  if (device === undefined) {
    const found = Object.keys(interfaces).find((name) => interfaces[name]?.includes(was));
    return found === undefined ? identity : { ...identity, dataPathDevice: found };
  }
  const all = Object.values(interfaces).flat();
  // Without an address of its own, the device may be about to get one: of several others none is better.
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

/** Keeps a worker's address as its host has it; the mesh, the neighbours and the managers are told of a new one. */
export function followAddress(
  life: Life,
  read: () => Interfaces = localInterfaces,
  periodMs = LOOK_MS,
) {
  let told: { member: Member; dataPathAddr: string } | undefined;
  /** The address at the last look: a network that is set up anew may be without its own for a moment. */
  let seen: string | undefined;
  const look = () => {
    const { state, isStopping } = life.now;
    if (isStopping || state.type !== "member" || state.duty.type !== "worker") return;
    const was = state.identity;
    const interfaces = orNothing(read);
    if (!interfaces) return;
    const found = followed(was, interfaces);
    const isSteady = found.dataPathAddr === was.dataPathAddr || found.dataPathAddr === seen;
    seen = found.dataPathAddr;
    const identity = isSteady ? found : was;
    const { dataPathAddr, hasMoved } = identity;
    if (identity !== was) noteIdentity(life, state, identity);
    if (dataPathAddr !== was.dataPathAddr) {
      life.log.warn({ was: was.dataPathAddr, is: dataPathAddr }, "This host has another address");
    }
    // After a start the mesh may have the old one.
    if (!hasMoved || (told?.member === state && told.dataPathAddr === dataPathAddr)) return;
    told = { member: state, dataPathAddr };
    state.local.moved({ nodeId: identity.nodeId, dataPathAddr });
    state.session?.descriptionChanged();
  };
  const timer = setInterval(look, periodMs);
  return { stop: () => clearInterval(timer) };
}

/** A session is open, which began with the node's address: a change since then would have ended it. */
export function addressTold(life: Life, member: Member): void {
  const { hasMoved, ...rest } = member.identity;
  if (hasMoved) noteIdentity(life, member, rest);
}
