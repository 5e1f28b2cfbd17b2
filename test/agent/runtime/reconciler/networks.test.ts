/** Tests local-driver networks. Overlay bridges are tested against a real engine in reconciler.test.ts. */
import { expect, test } from "bun:test";
import { ClusterError } from "../../../../core/errors.ts";
import type {
  Docker,
  NetworkDetails,
  NetworkSummary,
} from "../../../../agent/runtime/reconciler/docker.ts";
import { createDockerNetworks } from "../../../../agent/runtime/reconciler/networks.ts";
import { aNetwork } from "./wanted.ts";

const network = aNetwork("netm", { name: "mv", driver: "macvlan" });
network.spec.ConfigFrom = "cfg";

/** A mock engine. `probed` is the IPAM that it reports for a network created from a config-only network. */
function fake(configs: Record<string, NetworkDetails>, probed?: unknown) {
  const made: Record<string, unknown>[] = [];
  const probes = new Map<string, NetworkDetails>();
  const docker = {
    listNetworks: async () => made.map((body) => ({ id: "d", name: "mv", labels: body["Labels"] })),
    inspectNetwork: async (name: string) => configs[name] ?? probes.get(name),
    createNetwork: async (body: Record<string, unknown>) => {
      if (body["ConfigFrom"] === undefined) made.push(body);
      else probes.set(String(body["Name"]), { IPAM: probed });
    },
    removeNetwork: async (name: string) => void probes.delete(name),
    // The mock has only the calls that these tests use.
  } as unknown as Docker;
  return { made, probes, networks: createDockerNetworks(docker, 1500) };
}

test("a local-driver network is created once, with this node's config-only settings", async () => {
  const IPAM = { Driver: "default", Config: [{ Subnet: "10.7.0.0/24", IPRange: "10.7.0.64/28" }] };
  const cfg = {
    ConfigOnly: true,
    EnableIPv6: false,
    IPAM,
    Options: { parent: "eth0" },
    Labels: {},
  };
  const { made, networks } = fake({ cfg });
  await networks.ensure(network, "cluster1");
  await networks.ensure(network, "cluster1");
  expect(made).toEqual([
    {
      Name: "mv",
      CheckDuplicate: true,
      Driver: "macvlan",
      Internal: false,
      Attachable: false,
      EnableIPv6: false,
      IPAM,
      Options: { parent: "eth0" },
      Labels: {
        "shoal.network.id": "netm",
        "shoal.cluster.id": "cluster1",
        "shoal.network.config-from": "cfg",
      },
    },
  ]);
});

test("IPAM settings that the engine hides are read from a temporary network", async () => {
  const IPAM = { Driver: "default", Config: [{ Subnet: "10.7.0.0/24" }] };
  const cfg = { ConfigOnly: true, IPAM: { Driver: "default", Config: null } };
  const { made, probes, networks } = fake({ cfg }, IPAM);
  await networks.ensure(network, "cluster1");
  expect(made.map((body) => body["IPAM"])).toEqual([IPAM]);
  expect(probes.size).toBe(0);
});

test("a missing config-only network is reported with the remedy", async () => {
  const refusal = (configs: Record<string, NetworkDetails>) =>
    fake(configs)
      .networks.ensure(network, "cluster1")
      .then(() => "made", String);
  expect(await refusal({})).toContain(
    'configuration network "cfg" does not exist on this node: create it with docker network create',
  );
  expect(await refusal({ cfg: { ConfigOnly: false } })).toContain(
    '"cfg" is not a configuration network on this node',
  );
});

test("a name or subnet conflict is retryable", async () => {
  const wanted = aNetwork("new", { name: "net" });
  const refusal = (text: string) => {
    const docker = {
      listNetworks: async () => [],
      listContainers: async () => [],
      createNetwork: async () => {
        throw new ClusterError("docker", text);
      },
      // The mock has only the calls that this test uses.
    } as unknown as Docker;
    const ensured = createDockerNetworks(docker, 1500).ensure(wanted, "cluster1");
    return ensured.then(
      () => "made",
      (error: unknown) => (error instanceof ClusterError ? error.code : "other"),
    );
  };
  expect(await refusal("network with name net already exists")).toBe("failed-precondition");
  for (const text of [
    "Pool overlaps with other one on this address space",
    "cannot create network a (sh1): conflicts with network b (sh2): networks have overlapping IPv4",
  ]) {
    expect(await refusal(text)).toBe("failed-precondition");
  }
  expect(await refusal("no such driver")).toBe("docker");
});

/** Creates `wanted` in an engine that reports a conflict while it has `other`. Returns the error, or "made". */
function ensureBeside(wanted: typeof network, other: NetworkSummary, isInUse = false) {
  let present = [other];
  const docker = {
    listNetworks: async (label?: string) => (label === undefined ? present : []),
    listContainers: async () => [],
    createNetwork: async () => {
      if (present.length > 0) throw new ClusterError("docker", "Pool overlaps");
    },
    removeNetwork: async () => {
      if (isInUse) throw new ClusterError("docker", "network has active endpoints");
      present = [];
    },
    // The mock has only the calls that this function uses.
  } as unknown as Docker;
  return createDockerNetworks(docker, 1500)
    .ensure(wanted, "cluster1")
    .then(() => "made", String);
}

test("only an unused network of an earlier cluster is removed for a new one", async () => {
  const wanted = aNetwork("new", { name: "net" });
  const labels = { "shoal.network.id": "gone", "shoal.cluster.id": "earlier" };
  const other = { id: "o", name: "net", labels };
  // The conflict may be with an IPv6 subnet, or with a network of a local driver.
  const six = { ...wanted, subnet6: "fd00:1::/64", gateway6: "fd00:1::1" };
  expect(await ensureBeside(six, { ...other, name: "six", subnets: ["fd00::/16"] })).toBe("made");
  expect(await ensureBeside(aNetwork("l", { name: "net", driver: "macvlan" }), other)).toBe("made");
  expect(await ensureBeside(wanted, other, true)).toContain(
    "use net, a network of an earlier cluster",
  );
  expect(await ensureBeside(wanted, { ...other, labels: {} })).toContain(
    "remove this node's network net",
  );
  expect(await ensureBeside(wanted, { ...other, labels: {}, isOfSwarm: true })).toContain(
    "restart the Docker Engine",
  );
  const own = { ...other, labels: { ...labels, "shoal.cluster.id": "cluster1" } };
  expect(await ensureBeside(wanted, own)).toEndWith("Pool overlaps");
});

test.each([
  ["its ID", ["b"], ["a"]],
  ["its name, because it has never started", ["name-b"], ["a"]],
  ["nothing", [], ["a", "b"]],
])(
  "a conflict spares other networks, and one that a container has by %s",
  async (_, used, gone) => {
    const labels = { "shoal.network.id": "gone", "shoal.cluster.id": "earlier" };
    const subnets = { a: "10.9.0.0/25", b: "10.9.0.128/25", apart: "10.8.0.0/24" };
    const present = new Map(
      Object.entries(subnets).map(([id, it]) => [
        id,
        { id, name: `name-${id}`, labels, subnets: [it] },
      ]),
    );
    const docker = {
      listNetworks: async (label?: string) => (label === undefined ? [...present.values()] : []),
      listContainers: async () => [{ id: "stopped", labels: {}, networks: used }],
      createNetwork: async () => {
        if (present.has("a") || present.has("b")) throw new ClusterError("docker", "Pool overlaps");
      },
      removeNetwork: async (id: string) => void present.delete(id),
      // The mock has only the calls that this test uses.
    } as unknown as Docker;
    const wanted = aNetwork("l", { name: "net", driver: "bridge" });
    wanted.spec.IPAM = { Driver: "default", Config: [{ Subnet: "10.9.0.0/24" }] };
    const logged: string[] = [];
    const result = await createDockerNetworks(docker, 1500, undefined, (name) => logged.push(name))
      .ensure(wanted, "cluster1")
      .then(() => "made", String);
    expect(Object.keys(subnets).filter((id) => !present.has(id))).toEqual(gone);
    expect(logged).toEqual(gone.map((id) => `name-${id}`));
    expect(result).toContain(
      used.length > 0 ? "use name-b, a network of an earlier cluster" : "made",
    );
  },
);

/** Returns a fake engine and an overlay network with the given driver options. */
function overlayWith(options: Record<string, string>, hasIpv6 = false) {
  const overlay = { ...aNetwork("neto"), subnet: "10.9.0.0/24", gateway: "10.9.0.1" };
  overlay.spec = { ...overlay.spec, Options: options, EnableIPv6: hasIpv6 };
  return { ...fake({}), overlay };
}
const MTU = "com.docker.network.driver.mtu";

test.each([
  ["no option", {}, false, "1450"],
  ["a smaller underlay", { [MTU]: "1200" }, false, "1150"],
  ["jumbo frames", { [MTU]: "9000" }, false, "8950"],
  ["encryption", { [MTU]: "1400", encrypted: "" }, false, "1316"],
  ["the smallest encrypted underlay", { [MTU]: "156", encrypted: "" }, false, "72"],
  ["zero, which means the default", { [MTU]: "0" }, false, "1450"],
  ["a value that is not a number", { [MTU]: "big" }, false, "1450"],
  ["a value that is too small", { [MTU]: "60" }, false, "1450"],
  ["IPv6, which needs 1280", { [MTU]: "1200" }, true, "1280"],
])("the MTU of an overlay network with %s", async (_name, options, hasIpv6, mtu) => {
  const { made, networks, overlay } = overlayWith(options, hasIpv6);
  await networks.ensure(overlay, "cluster1");
  expect(made).toMatchObject([{ Options: { [MTU]: mtu } }]);
});

test("a bridge that an older version created with another MTU is kept", async () => {
  const { made, networks, overlay } = overlayWith({});
  await networks.ensure(overlay, "cluster1");
  overlay.spec.Options = { [MTU]: "1200" };
  await networks.ensure(overlay, "cluster1");
  expect(made).toMatchObject([{ Options: { [MTU]: "1450" } }]);
});
