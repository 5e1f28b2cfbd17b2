/**
 * The lab's network: hosts on one switch, and a client behind a router.
 *
 *   h1 … hN  eth0 192.168.77.i/24 ─┐
 *                                  ├─ sw (bridge, namespace fab) ─ p254 ─ r0 192.168.77.254 (rtr)
 *                                  ┘                                     r1 203.0.113.1 ─ eth0 203.0.113.9 (cli)
 *
 * A test may move hosts behind a NAT router that allows only outbound connections ({@link makeNat}):
 *
 *   hosts  eth0 10.77.0.i/24 ─ site (bridge) 10.77.0.1 (namespace nat) n0 192.168.77.200 ─ sw
 *
 * or into a cloud's private network, whose gateway maps public addresses one to one ({@link makeCloud}):
 *
 *   hosts  eth0 10.66.0.i/24 ─ vpc (bridge) 10.66.0.254 (namespace cld) c0 192.168.77.201, 192.168.77.(100 + i) ─ sw
 *
 * All links are created inside namespaces, never in the machine's own, and no route leads out of the lab. The client
 * is deliberately on another subnet: a data path with an asymmetric return route would work for a neighbour but fails
 * for this client. Hosts use strict reverse path filtering. They start with ip_forward=0, so that dockerd enables
 * it and sets the FORWARD policy to DROP, as on a real host.
 *
 * IPv6 addresses: fd77::i for the hosts, fd77::fe for the router and fd78::9 for the client.
 */
import { existsSync } from "node:fs";
import { run, tryRun } from "./command.ts";

export const CLIENT_ADDRESS = "203.0.113.9";
export const ROUTER_ADDRESS = "192.168.77.254";
/** The subnet of the hosts and the router. */
export const LAB_SUBNET = "192.168.77.0/24";

export const CLIENT_ADDRESS6 = "fd78::9";
const ROUTER_ADDRESS6 = "fd77::fe";

/** The public address of the NAT router. */
export const NAT_ADDRESS = "192.168.77.200";

/** A bridge that hosts connect to. `part` is the suffix of its namespace's name. */
type Switch = { part: string; bridge: string; gateway: string };
const OPEN_SWITCH: Switch = { part: "fab", bridge: "sw", gateway: ROUTER_ADDRESS };
const NAT_SWITCH: Switch = { part: "nat", bridge: "site", gateway: "10.77.0.1" };
const CLOUD_SWITCH: Switch = { part: "cld", bridge: "vpc", gateway: "10.66.0.254" };

function switchOf(address: string): Switch {
  if (address.startsWith("10.66.0.")) return CLOUD_SWITCH;
  return address.startsWith("10.77.0.") ? NAT_SWITCH : OPEN_SWITCH;
}

export function hostAddress6(index: number): string {
  return `fd77::${index.toString(16)}`;
}

export function hostAddress(index: number): string {
  return `192.168.77.${index}`;
}

/** Returns the path of a lab's network namespace, for nsenter --net and setns(2). */
export function namespacePath(lab: string, part: string): string {
  return `/run/netns/${lab}-${part}`;
}

const inNamespace = (lab: string, part: string) => ["nsenter", `--net=${namespacePath(lab, part)}`];

/** Lists the lab's existing network namespaces by their `ip netns` names. */
export async function listNamespaces(lab: string): Promise<string[]> {
  const listed = await run(["ip", "netns", "list"]);
  return listed
    .split("\n")
    .map((line) => line.split(" ")[0] ?? "")
    .filter(
      (name) =>
        name.startsWith(`${lab}-`) &&
        /^(fab|rtr|cli|nat|cld|h\d+)$/.test(name.slice(lab.length + 1)),
    );
}

export async function makeFabric(lab: string, hostCount: number): Promise<void> {
  const hosts = Array.from({ length: hostCount }, (_, index) => index + 1);
  const parts = ["fab", "rtr", "cli", ...hosts.map((index) => `h${index}`)];
  for (const part of parts) {
    await run(["ip", "netns", "add", `${lab}-${part}`]);
    await ip(lab, part, ["link set lo up"]);
  }
  await ip(lab, "fab", ["link add sw type bridge", "link set sw up"]);
  await ip(lab, "rtr", [
    `link add r0 type veth peer name p254 netns ${lab}-fab`,
    `link add r1 type veth peer name eth0 netns ${lab}-cli`,
    "link set r0 up",
    "link set r1 up",
    `addr add ${ROUTER_ADDRESS}/24 dev r0`,
    "addr add 203.0.113.1/24 dev r1",
    `addr add ${ROUTER_ADDRESS6}/64 dev r0 nodad`,
    "addr add fd78::1/64 dev r1 nodad",
  ]);
  await ip(lab, "cli", [
    "link set eth0 up",
    `addr add ${CLIENT_ADDRESS}/24 dev eth0`,
    "route add default via 203.0.113.1",
    `addr add ${CLIENT_ADDRESS6}/64 dev eth0 nodad`,
    "route add ::/0 via fd78::1",
  ]);
  // The hosts use the router as their DNS server, and nothing listens there. If its ICMP errors were rate-limited,
  // lookups would take 5 s to fail, for example in `docker pull` of a local-only image. An empty mask lifts both the
  // limit per host and the overall limit, whose default depends on the kernel's version.
  const routerSysctls = [
    "net.ipv4.ip_forward=1",
    "net.ipv4.icmp_ratemask=0",
    "net.ipv6.conf.all.forwarding=1",
  ];
  await run([...inNamespace(lab, "rtr"), "sysctl", "-qw", ...routerSysctls]);
  await ip(lab, "fab", ["link set p254 master sw", "link set p254 up"]);
  for (const index of hosts) await plugHost(lab, index, hostAddress(index));
}

/** Creates and configures the network link of a host whose namespace exists and is empty. */
async function plugHost(lab: string, index: number, address: string): Promise<void> {
  const { part, bridge, gateway } = switchOf(address);
  await ip(lab, `h${index}`, [
    `link add eth0 type veth peer name p${index} netns ${lab}-${part}`,
    "link set eth0 up",
    `addr add ${address}/24 dev eth0`,
    `route add default via ${gateway}`,
    `addr add ${hostAddress6(index)}/64 dev eth0 nodad`,
    `route add ::/0 via ${ROUTER_ADDRESS6}`,
  ]);
  const sysctls = ["all", "default", "eth0"].map((name) => `net.ipv4.conf.${name}.rp_filter=1`);
  await run([
    ...inNamespace(lab, `h${index}`),
    "sysctl",
    "-qw",
    "net.ipv4.ip_forward=0",
    ...sysctls,
  ]);
  await ip(lab, part, [`link set p${index} master ${bridge}`, `link set p${index} up`]);
}

/**
 * The MTU of the site's WAN link. Like many real routers, the NAT router clamps the TCP MSS and sends no ICMP errors
 * for oversized packets.
 */
const NAT_MTU = 1_400;
const NAT_RULES = `
table ip nat {
  chain out { type nat hook postrouting priority 100; oifname "n0" masquerade; }
}
table ip filter {
  chain in { type filter hook forward priority 0; policy drop; iifname "site" accept; ct state established,related accept; }
  chain clamp { type filter hook forward priority -1; tcp flags syn tcp option maxseg size set rt mtu; }
  chain own { type filter hook output priority 0; icmp type destination-unreachable drop; }
}`;

/** Creates a NAT router that allows only outbound connections. {@link replugHost} moves hosts behind it. */
export async function makeNat(lab: string): Promise<void> {
  await run(["ip", "netns", "add", `${lab}-nat`]);
  await ip(lab, "nat", [
    "link set lo up",
    "link add site type bridge",
    `addr add ${NAT_SWITCH.gateway}/24 dev site`,
    "link set site up",
    `link add n0 type veth peer name pnat netns ${lab}-fab`,
    "link set n0 up",
    `addr add ${NAT_ADDRESS}/24 dev n0`,
    `route replace ${LAB_SUBNET} dev n0 src ${NAT_ADDRESS} mtu lock ${NAT_MTU}`,
    `route add default via ${ROUTER_ADDRESS} mtu lock ${NAT_MTU}`,
  ]);
  await run([...inNamespace(lab, "nat"), "sysctl", "-qw", "net.ipv4.ip_forward=1"]);
  await run([...inNamespace(lab, "nat"), "nft", "-f", "-"], { stdin: NAT_RULES });
  await ip(lab, "fab", ["link set pnat master sw", "link set pnat up"]);
}

/** Returns the public address that the cloud's gateway maps to a host. */
export function mappedAddress(index: number): string {
  return hostAddress(100 + index);
}

/**
 * Creates a cloud gateway that maps a public address to each host in `mapped`. The other hosts share one address for
 * outbound connections. Hosts reach each other's public addresses through the gateway, but not their own.
 */
export async function makeCloud(lab: string, mapped: readonly number[]): Promise<void> {
  await run(["ip", "netns", "add", `${lab}-cld`]);
  await ip(lab, "cld", [
    "link set lo up",
    "link add vpc type bridge",
    `addr add ${CLOUD_SWITCH.gateway}/24 dev vpc`,
    "link set vpc up",
    `link add c0 type veth peer name pcld netns ${lab}-fab`,
    "link set c0 up",
    "addr add 192.168.77.201/24 dev c0",
    ...mapped.map((index) => `addr add ${mappedAddress(index)}/24 dev c0`),
    `route add default via ${ROUTER_ADDRESS}`,
  ]);
  const each = (rule: (local: string, outside: string) => string) =>
    mapped.map((index) => `${rule(`10.66.0.${index}`, mappedAddress(index))};`).join(" ");
  const rules = `
table ip nat {
  chain self { type filter hook prerouting priority -300; ${each((local, outside) => `ip saddr ${local} ip daddr ${outside} drop`)} }
  chain in { type nat hook prerouting priority -100; ${each((local, outside) => `ip daddr ${outside} dnat to ${local}`)} }
  chain public { ${each((local, outside) => `ip saddr ${local} snat to ${outside}`)} ip saddr 10.66.0.0/24 snat to 192.168.77.201; }
  chain out { type nat hook postrouting priority 100; oifname "c0" jump public; ct status dnat jump public; }
}`;
  await run([...inNamespace(lab, "cld"), "sysctl", "-qw", "net.ipv4.ip_forward=1"]);
  await run([...inNamespace(lab, "cld"), "nft", "-f", "-"], { stdin: rules });
  await ip(lab, "fab", ["link set pcld master sw", "link set pcld up"]);
}

/** Forwards a TCP port of the NAT router to a host behind it. */
export async function letThroughNat(lab: string, port: number, address: string): Promise<void> {
  const rules = `
add chain ip nat in { type nat hook prerouting priority -100; }
add rule ip nat in ip daddr ${NAT_ADDRESS} tcp dport ${port} dnat to ${address}
add rule ip filter in ct status dnat accept`;
  await run([...inNamespace(lab, "nat"), "nft", "-f", "-"], { stdin: rules });
}

/** Sets the state of the site's WAN link. While it is down, the site's hosts reach only each other. */
export async function setNatLink(lab: string, state: "up" | "down"): Promise<void> {
  await run(["ip", "-n", `${lab}-fab`, "link", "set", "pnat", state]);
}

/** Reconnects a host to the switch that serves the subnet of `address`. */
export async function replugHost(lab: string, index: number, address: string): Promise<void> {
  const forwarding = [...inNamespace(lab, `h${index}`), "sysctl"];
  const was = await run([...forwarding, "net.ipv4.ip_forward"]);
  await run(["ip", "-n", `${lab}-h${index}`, "link", "del", "eth0"]);
  await plugHost(lab, index, address);
  // plugHost resets ip_forward, which the engine enabled at its start.
  await run([...forwarding, "-qw", was.replaceAll(" ", "")]);
}

/** Deletes a host's network namespace and link. With {@link remakeHost}, this simulates a power failure. */
export async function dropHost(lab: string, index: number): Promise<void> {
  // The kernel destroys a namespace asynchronously. Delete the veth now, so that its name is free for the new one.
  for (const { part } of [OPEN_SWITCH, NAT_SWITCH, CLOUD_SWITCH]) {
    await tryRun(["ip", "-n", `${lab}-${part}`, "link", "del", `p${index}`]);
  }
  await run(["ip", "netns", "del", `${lab}-h${index}`]);
}

export async function remakeHost(lab: string, index: number, address: string): Promise<void> {
  await run(["ip", "netns", "add", `${lab}-h${index}`]);
  await ip(lab, `h${index}`, ["link set lo up"]);
  await plugHost(lab, index, address);
}

/** Gives the host another address in the same subnet and announces it by ARP, as a DHCP client does. */
export async function setHostAddress(
  lab: string,
  index: number,
  { was, address }: { was: string; address: string },
): Promise<void> {
  const host = `h${index}`;
  const links = await run(["ip", "-n", `${lab}-${host}`, "-j", "link", "show", "dev", "eth0"]);
  const [link] = JSON.parse(links) as { address: string }[];
  await run([...inNamespace(lab, host), "sysctl", "-qw", "net.ipv4.conf.eth0.arp_notify=1"]);
  await ip(lab, host, [
    `addr del ${was}/24 dev eth0`,
    `addr add ${address}/24 dev eth0`,
    `route replace default via ${switchOf(address).gateway}`,
    // With arp_notify, setting the MAC address makes the kernel send a gratuitous ARP.
    `link set eth0 address ${link?.address ?? ""}`,
  ]);
}

async function ip(lab: string, part: string, lines: string[]): Promise<void> {
  await run(["ip", "-n", `${lab}-${part}`, "-batch", "-"], { stdin: `${lines.join("\n")}\n` });
}

/** Simulates unplugging or plugging the host's cable by setting its switch port down or up. */
export async function setHostLink(lab: string, index: number, state: "up" | "down"): Promise<void> {
  await run(["ip", "-n", `${lab}-fab`, "link", "set", `p${index}`, state]);
}

/** Deletes the lab's namespaces, and with them their links. Returns the names of any that remain. */
export async function removeFabric(lab: string): Promise<string[]> {
  for (const name of await listNamespaces(lab)) await tryRun(["ip", "netns", "del", name]);
  return listNamespaces(lab);
}

export function hasFabric(lab: string): boolean {
  return existsSync(namespacePath(lab, "fab"));
}
