/**
 * Simulates encrypted networks on several nodes with fake kernels, to check which security associations (SAs) each node
 * creates, in which order and with which keys. test/uml/encryption-rows.ts uses a real kernel.
 */
import { describe, expect, test } from "bun:test";
import { planMeshKeys } from "../../../../core/encryption/mesh-keys.ts";
import type { MeshKeys, Peer } from "../../../../core/dispatcher/assignment.ts";
import { withFreeEpoch } from "../../../../core/encryption/key-epochs.ts";
import { MARKED_INDEX_MAX } from "../../../../core/objects/node.ts";
import type { NodeEncryption } from "../../../../core/objects/node.ts";
import type { CommandResult } from "../../../../net/mesh/backends/backend.ts";
import { type Encryption, startEncryption } from "../../../../net/mesh/encryption/encryption.ts";
import { planEncryption } from "../../../../net/mesh/plan/encryption-plan.ts";
import {
  diffEncryption,
  type EncryptionState,
  parseAssociations,
  parsePolicies,
  policyKey,
  policyLine,
} from "../../../../net/mesh/encryption/state.ts";
import { seededRandom } from "../../../fixtures/random.ts";

const OK: CommandResult = { code: 0, stdout: "", stderr: "" };
const address = (node: number) => `10.0.0.${node}`;

type Sa = { source: string; target: string; spi: string; key: string };

/** Returns a fake kernel that models IPsec. All other commands succeed without effect. */
function fakeKernel(node: number, mayClash = false) {
  /** The SAs in creation order. */
  const states = new Map<string, Sa>();
  const policies = new Map<string, string>();
  /** Every key that this kernel has ever had in an outbound SA. */
  const sent: string[] = [];
  const line = (text: string) => {
    const sa = /src (\S+) dst (\S+) proto esp spi (\S+)/.exec(text);
    const [, source = "", target = "", spi = ""] = sa ?? [];
    const name = `${source} ${target} ${spi}`;
    if (text.startsWith("xfrm state add")) {
      const key = / rfc4106\(gcm\(aes\)\) (\S+) 128/.exec(text)?.[1] ?? "";
      if (states.has(name)) {
        // The SPI collides with another generation's. The real command reports "File exists" and continues.
        if (mayClash) return;
        throw new Error(`${name} is there`);
      }
      states.set(name, { source, target, spi, key });
      if (source === address(node)) sent.push(key);
    } else if (text.startsWith("xfrm state delete")) states.delete(name);
    else if (text.startsWith("xfrm policy update ")) {
      const body = text.slice("xfrm policy update ".length);
      policies.set(body.split(/ (?:action|priority) /)[0] ?? "", body);
    } else if (text.startsWith("xfrm policy delete ")) {
      policies.delete(text.slice("xfrm policy delete ".length));
    }
  };
  const run = async (argv: string[], stdin?: string): Promise<CommandResult> => {
    const command = argv.join(" ");
    // This command is the support probe.
    if (command === "ip -batch -") return OK;
    if (command === "ip -force -batch -") for (const one of (stdin ?? "").split("\n")) line(one);
    if (command.startsWith("ip xfrm state list")) {
      const blocks = [...states.values()].map(
        ({ source, target, spi, key }) =>
          `src ${source} dst ${target}\n\tproto esp spi ${spi} reqid 7563373 mode transport\n` +
          `\treplay-window 0 flag esn\n\taead rfc4106(gcm(aes)) ${key} 128\n`,
      );
      return { ...OK, stdout: blocks.join("") };
    }
    if (command === "ip xfrm policy list") {
      const blocks = [...policies.values()].map((text) =>
        text.replace(" dir ", " \n\tdir ").replace(" tmpl ", " ptype main \n\ttmpl "),
      );
      return { ...OK, stdout: `${blocks.join("\n")}\n` };
    }
    return OK;
  };
  return { states, policies, sent, run };
}

type FakeNode = {
  kernel: ReturnType<typeof fakeKernel>;
  encryption: Encryption;
  /** The peers and keys that the node last received from the managers. */
  peers: Peer[];
  keys: MeshKeys | undefined;
};

/** Index offsets. Nodes with an index above 4,095 have only 16 SPIs each. */
const PLACES = [
  ["indexes up to 4,095", 0],
  ["indexes above 4,095", MARKED_INDEX_MAX],
] as const;

/**
 * Simulates nodes and managers. A node receives updates only when `deliver` is called. `before` offsets the node
 * indexes.
 */
async function cluster(count: number, holdMs = 0, before = 0) {
  const numbers = Array.from({ length: count }, (_, place) => place + 1);
  const told = new Map<number, NodeEncryption>();
  const managers: { keys: { id: string; secret: string; createdAtMs: number }[]; nowMs: number } = {
    keys: [],
    nowMs: 0,
  };
  const entries = (): Peer[] =>
    numbers.map((index) => {
      const encryption = told.get(index);
      return {
        nodeId: `n${index}`,
        hostname: "",
        index: before + index,
        dataPathAddr: address(index),
        meshAddress: `10.255.0.${index}`,
        ...(encryption ? { encryption } : {}),
      };
    });
  const options = { holdMs, drawPeriodMs: 0 };
  const nodes = new Map<number, FakeNode>();
  const start = async (index: number, kernel = fakeKernel(index, before > 0)) => {
    const known = entries().find((peer) => peer.nodeId === `n${index}`);
    const peers = new Map(known ? [[`peer/n${index}`, known]] : []);
    // Only `nodeId` is read from the settings.
    const table = { peers, settings: { nodeId: `n${index}` } } as unknown as Parameters<
      typeof startEncryption
    >[1];
    const encryption = await startEncryption(kernel.run, table, () => "iptables", options);
    nodes.set(index, { kernel, encryption, peers: [], keys: undefined });
  };
  for (const index of numbers) await start(index);
  const get = (index: number) => {
    const found = nodes.get(index);
    if (!found) throw new Error(`no node ${index}`);
    return found;
  };
  const world = {
    numbers,
    told,
    managers,
    get,
    start,
    /** Delivers the managers' current state to one node. */
    deliver: (index: number) => {
      const node = get(index);
      node.peers = entries();
      node.keys = managers.keys.length > 0 ? { keys: managers.keys } : undefined;
    },
    /** Runs one round on a node and passes its report to the managers. */
    round: async (index: number, isCheck = false) => {
      const node = get(index);
      const self = node.peers.find((peer) => peer.nodeId === `n${index}`);
      if (!self) return;
      const plan = planEncryption({
        networks: [
          // Only these fields of the network are read.
          { spec: { Driver: "overlay", Options: { encrypted: "" } } } as unknown as Parameters<
            typeof planEncryption
          >[0]["networks"][number],
        ],
        self,
        peers: node.peers.filter((peer) => peer !== self),
        keys: node.keys,
        dataPathPort: 4_789,
        underlayMtu: 1_500,
      });
      await node.encryption.begin(plan, [], isCheck);
      await node.encryption.end(plan);
    },
    report: (index: number) => {
      told.set(index, get(index).encryption.reportedState());
    },
    /** Runs enough rounds on all nodes to converge. */
    settle: async () => {
      for (let turn = 0; turn < 8; turn += 1) {
        for (const index of numbers) {
          world.deliver(index);
          await world.round(index, true);
          world.report(index);
        }
      }
    },
    /** Returns the SA that one node uses to send to another, which is the newest. */
    sending: (from: number, to: number) =>
      [...get(from).kernel.states.values()].findLast(
        (sa) => sa.source === address(from) && sa.target === address(to),
      ),
    canReceive: (to: number, sa: Sa) =>
      [...get(to).kernel.states.values()].some(
        (one) => one.source === sa.source && one.spi === sa.spi && one.key === sa.key,
      ),
    /** Returns the pairs of nodes that cannot communicate. */
    broken: () =>
      numbers.flatMap((from) =>
        numbers.flatMap((to) => {
          if (from === to) return [];
          const sa = world.sending(from, to);
          return sa && world.canReceive(to, sa) ? [] : [`${from}>${to}`];
        }),
      ),
    rotate: () => {
      const nodesNow = numbers.map((index) => ({
        encryption: told.get(index),
        status: { state: "ready", message: "", addr: "" },
      }));
      // Only these fields are read.
      const view = {
        cluster: () => ({ meshKeys: managers.keys }),
        networks: () => [{ spec: { Driver: "overlay", Options: { encrypted: "" } } }],
        nodes: () => nodesNow,
      } as unknown as Parameters<typeof planMeshKeys>[0];
      const { kept, needsNewKey: isNewWanted } = planMeshKeys(view, managers.nowMs);
      managers.keys = kept;
      if (isNewWanted) {
        const ids = managers.keys.map((key) => key.id);
        const id = withFreeEpoch(`k${managers.nowMs}-`, ids);
        const secret = Buffer.from(id.padEnd(32, "x")).toString("base64");
        managers.keys = [...kept, { id, secret, createdAtMs: managers.nowMs }];
      }
    },
  };
  return world;
}

/** Asserts that no outbound key was ever installed twice. */
function expectNoReuse(kernels: ReturnType<typeof fakeKernel>[]): void {
  const all = kernels.flatMap(({ sent }) => sent);
  expect(new Set(all).size).toBe(all.length);
}

describe("nodes of a cluster", () => {
  test("reach each other once they have exchanged generations", async () => {
    const world = await cluster(3);
    world.rotate();
    await world.settle();
    expect(world.broken()).toEqual([]);
    for (const index of world.numbers) {
      expect(world.get(index).kernel.states.size).toBe(4);
      expect(world.told.get(index)?.generations).toHaveLength(1);
    }
  });

  test.each(PLACES)(
    "%s: key rotation never interrupts traffic, in any order of messages",
    async (_, before) => {
      for (let seed = 1; seed <= 20; seed += 1) {
        const random = seededRandom(seed);
        const world = await cluster(3, 0, before);
        const kernels = world.numbers.map((index) => world.get(index).kernel);
        world.rotate();
        await world.settle();
        for (let period = 0; period < 3; period += 1) {
          for (const hours of [11, 1, 1]) {
            world.managers.nowMs += hours * 3_600_000;
            world.rotate();
            for (let step = 0; step < 40; step += 1) {
              const index = 1 + Math.floor(random.next() * 3);
              const what = random.next();
              if (what < 0.4) world.deliver(index);
              else if (what < 0.8) await world.round(index, what < 0.5);
              else world.report(index);
              expect(world.broken()).toEqual([]);
            }
            await world.settle();
            expect(world.broken()).toEqual([]);
          }
        }
        expect(world.managers.keys).toHaveLength(1);
        // Two peers, each with the first key and three rotations.
        for (const { sent } of kernels) expect(sent.length).toBe(8);
        expectNoReuse(kernels);
      }
    },
  );

  test.each(PLACES)(
    "%s: after any loss of state, no key is reused and all nodes reconnect",
    async (_, before) => {
      for (let seed = 1; seed <= 30; seed += 1) {
        const random = seededRandom(seed);
        const world = await cluster(3, 0, before);
        const kernels = new Set(world.numbers.map((index) => world.get(index).kernel));
        const sentBefore: string[] = [];
        for (let step = 0; step < 150; step += 1) {
          const index = 1 + Math.floor(random.next() * 3);
          const { kernel } = world.get(index);
          const what = random.next();
          if (what < 0.3) world.deliver(index);
          else if (what < 0.6) await world.round(index, random.next() < 0.5);
          else if (what < 0.8) world.report(index);
          else if (what < 0.85) {
            // Simulate the manual deletion of an SA.
            const names = [...kernel.states.keys()];
            kernel.states.delete(names[Math.floor(random.next() * names.length)] ?? "");
          } else if (what < 0.9) await world.start(index, kernel);
          else if (what < 0.94) {
            await world.start(index);
            kernels.add(world.get(index).kernel);
          } else {
            world.managers.nowMs += 7 * 3_600_000;
            world.rotate();
          }
        }
        if (world.managers.keys.length === 0) world.rotate();
        await world.settle();
        expect([seed, world.broken()]).toEqual([seed, []]);
        expectNoReuse([...kernels]);
        expect(sentBefore).toEqual([]);
        for (const index of world.numbers) {
          expect(world.told.get(index)?.generations.length).toBeLessThanOrEqual(2);
        }
      }
    },
  );

  test("delay a new generation while an older SA still works", async () => {
    const world = await cluster(2, 60_000);
    world.rotate();
    await world.settle();
    // The first generation is used without delay.
    expect(world.broken()).toEqual([]);
    const before = world.sending(1, 2);
    await world.start(1, world.get(1).kernel);
    world.managers.nowMs += 12 * 3_600_000;
    world.rotate();
    await world.settle();
    expect(world.told.get(1)?.generations).toHaveLength(2);
    expect(world.sending(1, 2)).toEqual(before);
    expect(world.broken()).toEqual([]);
    expect(world.get(1).encryption.nextReconcileInMs()).toBeGreaterThan(50_000);
  });

  test("remove all encryption state with the last encrypted network, and on wipe", async () => {
    const world = await cluster(2);
    world.rotate();
    await world.settle();
    const [one, two] = [world.get(1), world.get(2)];
    await one.encryption.begin(undefined, [], false);
    await one.encryption.end(undefined);
    expect([one.kernel.states.size, one.kernel.policies.size]).toEqual([0, 0]);
    expect(one.encryption.reportedState()).toEqual({ generations: [], keyIds: [] });
    await two.encryption.wipe();
    expect([two.kernel.states.size, two.kernel.policies.size]).toEqual([0, 0]);
  });

  test("keep existing SAs while the keys are unknown", async () => {
    const world = await cluster(2);
    world.rotate();
    await world.settle();
    const { kernel } = world.get(1);
    const before = [...kernel.states.keys()];
    const said = world.told.get(1);
    await world.start(1, kernel);
    world.deliver(1);
    world.get(1).keys = undefined;
    await world.round(1, true);
    expect([...kernel.states.keys()]).toEqual(before);
    expect(world.get(1).encryption.reportedState()).toEqual(
      said ?? { generations: [], keyIds: [] },
    );
  });
});

test.each([
  ["RTNETLINK answers: Protocol not supported", "kernel lacks ESP: load module esp4"],
  ["Error: Requested type not found.", "kernel lacks ESP: load module esp4"],
  [
    "Error: Requested AEAD algorithm not found.",
    "kernel lacks AES-GCM for IPsec: load modules gcm and esp4",
  ],
  [
    "Cannot open netlink socket: Protocol wrong",
    "kernel lacks IPsec: load modules xfrm_user and esp4",
  ],
])("the kernel error '%s' is explained with the missing feature", async (stderr, lack) => {
  const run = async (argv: string[]): Promise<CommandResult> =>
    argv.includes("-batch") ? { code: 2, stdout: "", stderr: `${stderr}\nCommand failed -:1` } : OK;
  const table = { peers: new Map(), settings: undefined } as unknown as Parameters<
    typeof startEncryption
  >[1];
  const encryption = await startEncryption(run, table, () => "nftables");
  expect(encryption.reportedState().lack).toBe(lack);
});

describe("parsing and comparing ip xfrm output", () => {
  const POLICIES = `src 0.0.0.0/0 dst 0.0.0.0/0 proto udp dport 4790 
	dir out action block priority 1171 ptype main 
src 192.168.77.1/32 dst 192.168.77.3/32 proto udp dport 4790 
	dir out priority 1170 ptype main 
	tmpl src 192.168.77.1 dst 192.168.77.3
		proto esp reqid 7563373 mode transport
src 10.0.0.0/8 dst 10.1.0.0/16 
	dir fwd priority 1170 ptype main 
	tmpl src 1.2.3.4 dst 5.6.7.8
		proto esp reqid 1 mode tunnel
src 0.0.0.0/0 dst 0.0.0.0/0 
	socket in priority 0 ptype main 
`;
  const STATES = `src 192.168.77.1 dst 192.168.77.3
	proto esp spi 0x00100001(1048577) reqid 7563373(0x0073686d) mode transport
	replay-window 0 seq 0x00000000 flag esn (0x10000000)
	aead rfc4106(gcm(aes)) 0x${"ab".repeat(36)} (288 bits) 128
	anti-replay esn context:
	 seq-hi 0x0, seq 0x0, oseq-hi 0x0, oseq 0x0
src 192.168.77.1 dst 192.168.77.3
	proto esp spi 0x00000000 reqid 7563373 mode transport
	sel src 192.168.77.1/32 dst 192.168.77.3/32 proto udp 
src 1.2.3.4 dst 5.6.7.8
	proto esp spi 0xc0ffee01 reqid 1 mode tunnel
`;

  test("parses shoal's policies and ignores other policies", () => {
    const between = { source: "192.168.77.1", target: "192.168.77.3" };
    const ours = [
      { direction: "out", port: 4_790 },
      { direction: "out", port: 4_790, between },
    ] as const;
    expect([...parsePolicies(POLICIES)]).toEqual(
      ours.map((policy) => [policyKey(policy), policyLine(policy)]),
    );
  });

  test("a policy with another port or without encryption does not match the plan", () => {
    const policy = {
      direction: "out",
      port: 4_790,
      between: { source: "192.168.77.1", target: "192.168.77.3" },
    } as const;
    const found = parsePolicies(POLICIES.replaceAll("transport", "transport level use"));
    expect(found.get(policyKey(policy))).not.toBe(policyLine(policy));
    const moved = parsePolicies(POLICIES.replaceAll("4790", "4795"));
    expect(moved.get(policyKey(policy))).not.toBe(policyLine(policy));
  });

  test("parses SAs with their keys and skips pending key requests", () => {
    expect([...parseAssociations(STATES).values()]).toEqual([
      {
        source: "192.168.77.1",
        target: "192.168.77.3",
        spi: 0x100001,
        key: `0x${"ab".repeat(36)}`,
      },
    ]);
  });

  /** Returns the plan of a node without peers. */
  const planned = () => {
    const plan = planEncryption({
      // Only these fields of the network are read.
      networks: [{ spec: { Driver: "overlay", Options: { encrypted: "" } } } as never],
      self: {
        nodeId: "a",
        hostname: "",
        index: 1,
        dataPathAddr: "10.0.0.1",
        meshAddress: "10.9.0.1",
      },
      peers: [],
      keys: undefined,
      dataPathPort: 4_789,
      underlayMtu: 1_500,
    });
    if (!plan) throw new Error("no plan");
    return plan;
  };
  const stateOf = (policies: string, states: string): EncryptionState => ({
    link: undefined,
    mtu: 0,
    addresses: new Map(),
    neighbours: new Map(),
    forwarding: new Map(),
    policies: parsePolicies(policies),
    associations: parseAssociations(states),
  });

  test("does not recreate SAs on a kernel in lockdown mode, which hides keys", () => {
    const between = { source: "192.168.77.1", target: "192.168.77.3", spi: 0x100001 };
    const inbound = [{ ...between, key: `0x${"ab".repeat(36)}` }];
    const keyed = { keyIds: [], outbound: [], inbound, allowed: [] };
    const stepsWith = (shownKey: string) => {
      const found = stateOf("", STATES.replaceAll("ab".repeat(36), shownKey));
      const { ip } = diffEncryption({ ...planned(), keyed }, found);
      return ip.filter((line) => line.startsWith("xfrm state"));
    };
    expect(stepsWith("00".repeat(36))).toEqual([]);
    expect(stepsWith("cd".repeat(36))).toHaveLength(2);
  });

  test("adds missing policies before the device and removes unwanted policies last", () => {
    const steps = diffEncryption(planned(), stateOf(POLICIES, STATES));
    expect(steps.ip.slice(0, 3)).toEqual([
      "xfrm policy update src 0.0.0.0/0 dst 0.0.0.0/0 proto udp dport 4790 dir in action block priority 1171",
      "link del shmeshe",
      expect.stringContaining("link add shmeshe mtu 1416"),
    ]);
    // The keys are unknown, so the SAs are left alone.
    expect(steps.ipLast).toEqual([
      "xfrm policy delete src 192.168.77.1/32 dst 192.168.77.3/32 proto udp dport 4790 dir out",
    ]);
    expect(steps.counts).toEqual({ link: 1, ipsec: 2 });
  });
});
