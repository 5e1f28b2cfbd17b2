/**
 * Compares the desired and actual state of a VXLAN device, including its addresses, neighbours and forwarding entries,
 * and returns `ip -batch` and `bridge -batch` commands. Used for both the plain and the encrypted device. Does no I/O.
 */
import type { MeshLink } from "../plan/plan.ts";
import { compareLines, countDrift, type DriftCounts, type DriftKind } from "./drift.ts";
import type { Interface } from "./observe.ts";
import { fdbLine, linkLine, neighbourLine } from "./render.ts";

/**
 * The state of a VXLAN device. Each map goes from an object's identity, such as an address, to the `ip` or `bridge`
 * arguments that create the object.
 */
export type DeviceState = {
  /** The device's immutable settings. Undefined if the device is missing or must be recreated. */
  link: string | undefined;
  mtu: number;
  addresses: Map<string, string>;
  neighbours: Map<string, string>;
  forwarding: Map<string, string>;
};

type DevicePlan = {
  link: MeshLink;
  /** Addresses without a prefix length. */
  addresses: readonly string[];
  neighbours: readonly { address: string; mac: string }[];
  forwarding: readonly { mac: string; address: string }[];
};

export type DeviceSteps = {
  /** Commands for `ip -batch`, to run before the filter rules change. */
  ip: string[];
  /** Commands for `bridge -batch`, to run before the filter rules change. */
  bridge: string[];
  /** Commands for `ip -batch` and `bridge -batch`, to run after the filter rules have changed. */
  ipLast: string[];
  bridgeLast: string[];
  /** The number of kernel objects that differed from the desired state, by kind of object. */
  counts: DriftCounts;
};

/** Returns the settings that cannot be changed without recreating the VXLAN device. */
export function linkIdentity(link: Omit<MeshLink, "mtu">): string {
  return `${link.mac} ${link.vni} ${link.local} ${link.port}`;
}

/** Converts the desired configuration of a VXLAN device into a `DeviceState`, for comparison with the kernel. */
export function desiredDevice(device: string, plan: DevicePlan): DeviceState {
  const { link, neighbours, forwarding } = plan;
  const addresses = plan.addresses.map((address) => `${address}/32`);
  return {
    link: linkIdentity(link),
    mtu: link.mtu,
    addresses: new Map(addresses.map((address) => [address, address])),
    neighbours: new Map(neighbours.map((entry) => [entry.address, neighbourLine(entry, device)])),
    forwarding: new Map(forwarding.map((entry) => [entry.mac, fdbLine(entry, device)])),
  };
}

/** Returns the actual state of the named device. */
export function observedDevice(
  interfaces: readonly Interface[],
  name: string,
): Pick<DeviceState, "link" | "mtu" | "addresses"> {
  const device = interfaces.find((candidate) => candidate.name === name);
  const { vxlan } = device ?? {};
  if (!device || !vxlan || !device.isUp || vxlan.isLearning) {
    return { link: undefined, mtu: 0, addresses: new Map() };
  }
  const addresses = device.addresses.map(
    ({ address, prefixLength }) => `${address}/${prefixLength}`,
  );
  return {
    link: linkIdentity({ mac: device.mac, vni: vxlan.id, local: vxlan.local, port: vxlan.port }),
    mtu: device.mtu,
    addresses: new Map(addresses.map((address) => [address, address])),
  };
}

/**
 * Appends to `steps` the commands that turn the VXLAN device's actual state into the desired state. Returns true if the
 * device is recreated, which removes all routes and other objects attached to it.
 */
export function diffDevice(
  { name, link }: { name: string; link: MeshLink },
  desired: DeviceState,
  actual: DeviceState,
  steps: DeviceSteps,
): boolean {
  const isNew = actual.link !== desired.link;
  if (isNew) {
    countDrift(steps.counts, "link", 1);
    steps.ip.push(`link del ${name}`, `link add ${linkLine(link, name)}`, `link set ${name} up`);
  } else if (actual.mtu !== desired.mtu) {
    countDrift(steps.counts, "link", 1);
    steps.ip.push(`link set ${name} mtu ${desired.mtu}`);
  }
  const compare = (
    kind: DriftKind,
    field: "addresses" | "neighbours" | "forwarding",
    put: (line: string) => void,
    remove: (key: string) => void,
  ) => {
    const changes = compareLines(desired[field], isNew ? new Map() : actual[field], put, remove);
    // Count a recreated device as one repair, not one for each of its entries.
    if (!isNew) countDrift(steps.counts, kind, changes);
  };
  compare(
    "address",
    "addresses",
    (line) => steps.ip.push(`addr replace ${line} dev ${name}`),
    (key) => steps.ipLast.push(`addr del ${key} dev ${name}`),
  );
  compare(
    "neighbour",
    "neighbours",
    (line) => steps.ip.push(`neigh replace ${line}`),
    (key) => steps.ipLast.push(`neigh del ${key} dev ${name}`),
  );
  compare(
    "forwarding",
    "forwarding",
    (line) => steps.bridge.push(`fdb replace ${line}`),
    (key) => steps.bridgeLast.push(`fdb del ${key} dev ${name} self`),
  );
  return isNew;
}
