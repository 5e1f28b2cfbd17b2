/**
 * Checks at startup that the host supports overlay networking, by creating test versions of the kernel objects that it
 * needs. Errors name the missing package or kernel module.
 */
import { unreachable } from "../../../core/assert.ts";
import { ClusterError } from "../../../core/errors.ts";
import { type BackendName, errorSummary, type MeshBackend, type RunCommand } from "./backend.ts";
import { iptablesBackend } from "./iptables.ts";
import { ipvsBackend } from "./ipvs.ts";
import { openIpvs } from "../kernel/ipvs-netlink.ts";
import { MESH_DEVICE } from "../plan/names.ts";
import { openNft } from "../kernel/nft-netlink.ts";
import { nftablesBackend } from "./nftables.ts";
import type { FilterPlan } from "../plan/plan.ts";

const TOOLS: readonly { argv: string[]; packageName: string }[] = [
  { argv: ["ip", "-V"], packageName: "iproute2" },
  { argv: ["bridge", "-V"], packageName: "iproute2" },
  { argv: ["iptables", "--version"], packageName: "iptables" },
  { argv: ["sysctl", "--version"], packageName: "procps" },
];

const PROBE_DEVICE = "shprobe";
const BRIDGE_SYSCTL = "net.bridge.bridge-nf-call-iptables";
const BRIDGE_SYSCTLS = [
  BRIDGE_SYSCTL,
  "net.bridge.bridge-nf-call-ip6tables",
  "net.bridge.bridge-nf-call-arptables",
];

/** The optional kernel features of the host. If `hasIpv6` is absent, the host has IPv6. */
export type HostFeatures = { hasBrNetfilter: boolean; hasIpv6?: boolean };

/**
 * Checks for the required commands and VXLAN support, and detects optional features.
 * @throws {ClusterError} with code `unavailable` if a requirement is missing.
 */
export async function probeHost(run: RunCommand): Promise<HostFeatures> {
  const missing: string[] = [];
  for (const { argv, packageName } of TOOLS) {
    const result = await run(argv);
    if (result.code === 127) missing.push(`"${argv[0]}" (package ${packageName})`);
  }
  if (missing.length > 0) {
    throw new ClusterError(
      "unavailable",
      `Cannot start overlay networking: commands not found: ${missing.join(", ")}`,
    );
  }
  await probeVxlan(run);
  const ipv6 = await run(["sysctl", "-n", "net.ipv6.conf.all.forwarding"]);
  return {
    hasBrNetfilter: await probeBrNetfilter(run),
    ...(ipv6.code === 0 ? {} : { hasIpv6: false }),
  };
}

/** The backends that `auto` tries, in order. IPVS must be selected explicitly. */
const AUTO: readonly BackendName[] = ["nftables", "iptables"];

/** Creates a backend without probing it. Tests set `namespacePath` to run several hosts in one process. */
export function createBackend(
  name: BackendName,
  run: RunCommand,
  namespacePath?: string,
): MeshBackend {
  switch (name) {
    case "nftables":
      return nftablesBackend(run, openNft(namespacePath));
    case "iptables":
      return iptablesBackend(run, namespacePath);
    case "ipvs":
      return ipvsBackend(run, () => openIpvs(namespacePath));
  }
  return unreachable(name);
}

/**
 * Returns the requested backend. For `auto`, returns the first backend that the kernel supports; its `notes()` explain
 * why any preferred backends were skipped.
 * @throws {ClusterError} with code `unavailable` if no backend works. The message lists each backend's error.
 */
export async function chooseBackend(
  requested: BackendName | "auto",
  make: (name: BackendName) => MeshBackend,
  features: HostFeatures,
): Promise<MeshBackend> {
  const sample = sampleFilter(features.hasBrNetfilter);
  const problems: string[] = [];
  for (const name of requested === "auto" ? AUTO : [requested]) {
    const backend = make(name);
    try {
      await backend.probe(sample);
      return { ...backend, notes: () => [...problems, ...backend.notes()] };
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      problems.push(error.message);
    }
  }
  throw new ClusterError("unavailable", problems.join(". "));
}

async function probeVxlan(run: RunCommand): Promise<void> {
  const existing = await run(["ip", "link", "show", "dev", MESH_DEVICE]);
  if (existing.code === 0) return;
  const createCommand = `link add ${PROBE_DEVICE} type vxlan id 4095 local 127.0.0.1 dstport 4790 nolearning`;
  const created = await run(["ip", ...createCommand.split(" ")]);
  await run(["ip", "link", "del", PROBE_DEVICE]);
  if (created.code !== 0) {
    throw new ClusterError(
      "unavailable",
      `Cannot start overlay networking: failed to create a VXLAN device (requires root and kernel module vxlan): ${errorSummary(created)}`,
    );
  }
}

/**
 * Loads br_netfilter if necessary, and returns whether it is available. The module is optional: without it, connections
 * from a client on the same node are masqueraded, so the task does not see the client's address.
 */
async function probeBrNetfilter(run: RunCommand): Promise<boolean> {
  const isLoaded = async () => (await run(["sysctl", "-n", BRIDGE_SYSCTL])).code === 0;
  if (await isLoaded()) return true;
  await run(["modprobe", "br_netfilter"]);
  // Loading the module enables filtering on all bridges, so turn that off again. Shoal's bridges enable it
  // individually.
  await run(["sysctl", "-q", "-w", ...BRIDGE_SYSCTLS.map((key) => `${key}=0`)]);
  return isLoaded();
}

/** Returns a sample configuration that uses every kind of rule, for testing whether the kernel supports a backend. */
function sampleFilter(hasBrNetfilter: boolean): FilterPlan {
  return {
    family: "ipv4",
    dataPathPort: 4789,
    balance: "random",
    hasBrNetfilter,
    peers: [{ address: "192.0.2.2", mac: "02:53:c0:00:02:02", index: 2 }],
    meshAddresses: ["192.0.2.129"],
    networks: [{ bridge: "sh00000000", subnet: "198.51.100.0/24", isOpen: true }],
    subnets: ["198.51.100.0/24"],
    gateways: ["198.51.100.1"],
    localAddresses: ["198.51.100.3"],
    selfLoops: [{ node: "192.0.2.2", task: "198.51.100.3" }],
    publishedTasks: [{ address: "198.51.100.3", protocol: "sctp", port: 80 }],
    virtualIps: [
      {
        serviceId: "probe",
        bridge: "sh00000000",
        address: "198.51.100.2",
        hasAffinity: false,
        chain: "vip_probe_sh00000000",
        targets: ["198.51.100.3", "198.51.100.4"],
        unready: [],
      },
      {
        serviceId: "probe2",
        bridge: "sh00000000",
        address: "198.51.100.5",
        hasAffinity: true,
        chain: "vip_probe2_sh00000000",
        targets: [],
        unready: [],
      },
    ],
    ports: [
      {
        serviceId: "probe",
        protocol: "tcp",
        publishedPort: 80,
        targetPort: 80,
        hasAffinity: true,
        isSnat: true,
        targets: ["198.51.100.3", "198.51.100.4"],
        unready: [],
      },
    ],
  };
}
