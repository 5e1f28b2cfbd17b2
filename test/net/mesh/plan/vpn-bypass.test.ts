import { expect, test } from "bun:test";
import { parseForeignRules, parseRules } from "../../../../net/mesh/kernel/observe.ts";
import { ruleLine } from "../../../../net/mesh/kernel/render.ts";
import { planMesh } from "../../../../net/mesh/plan/planner.ts";
import { withVpnBypass } from "../../../../net/mesh/plan/vpn-bypass.ts";
import { labTable } from "../lab-state.ts";

const LOCAL = { priority: 0, table: "local" };
const MAIN = { priority: 32_766, table: "main" };

/** Returns shoal's rules ahead of the per-peer rules, on a host with the given rules. */
function bypassOf(...rules: object[]): string[] {
  const options = { underlayMtu: 1_500, balance: "random", hasBrNetfilter: true } as const;
  const plan = planMesh(labTable(1), new Set(), options);
  if (!plan) throw new Error("The lab's table has no plan");
  return withVpnBypass(plan, { ipv4: parseForeignRules(JSON.stringify(rules)) }, [])
    .rules.filter(({ priority }) => priority < 19_990)
    .map(ruleLine);
}
const replies = (priority: number) => `pref ${priority} fwmark 0x80000000/0xf000ffff goto 19999`;
const peers = (priority: number) => `pref ${priority} to 10.255.255.2/31 goto 19997`;

test("a host without competing rules gets no destination rules", () => {
  expect(bypassOf(LOCAL, MAIN)).toEqual([replies(90)]);
  expect(bypassOf(LOCAL, { priority: 32_765, table: "51820" }, MAIN)).toEqual([replies(90)]);
  expect(bypassOf(LOCAL, { priority: 10, table: "7" }, MAIN)).toEqual([replies(90)]);
});

test("the rules go just ahead of the first foreign lookup, and behind an earlier prohibit", () => {
  const prohibit = { priority: 1_000, action: "prohibit" };
  expect(bypassOf(LOCAL, prohibit, { priority: 5_270, table: "52" })).toContainValues([
    replies(90),
    peers(5_269),
  ]);
  expect(bypassOf(LOCAL, { priority: 88, table: "main" })).toContainValues([
    replies(87),
    peers(87),
  ]);
});

test("no rule moves ahead of a reject rule that could match", () => {
  const vpn = { priority: 50, table: "7" };
  const reject = { priority: 60, action: "blackhole" };
  const elsewhere = { ...reject, dst: "192.0.2.0", dstlen: 24 };
  expect(bypassOf(vpn, reject)).toEqual([replies(90)]);
  expect(bypassOf(vpn, { ...elsewhere, not: null })).toEqual([replies(90)]);
  expect(bypassOf(vpn, reject, { priority: 61, table: "8" })).toEqual([replies(90)]);
  expect(bypassOf(vpn, elsewhere)).toContainValues([replies(90), peers(49)]);
  expect(bypassOf(vpn, reject, { priority: 70, table: "8" })).toContainValues([
    replies(69),
    peers(69),
  ]);
});

test("a subnet bypasses the VPN only while its bridge is up and has an address", () => {
  const options = { underlayMtu: 1_500, balance: "random", hasBrNetfilter: true } as const;
  const plan = planMesh(labTable(1), new Set(), options);
  const network = plan?.filter.networks[0];
  if (!plan || !network) throw new Error("The lab's table has no network");
  const foreign = { ipv4: { lookups: [100], rejects: [], local: 0 } };
  const address = network.subnet.replace(/0\/\d+$/, "1");
  const bridge = { name: network.bridge, isUp: true, addresses: [{ address }] };
  const isBypassed = (...devices: (typeof bridge)[]) =>
    withVpnBypass(plan, foreign, devices).rules.some(
      (rule) => "to" in rule && rule.to === network.subnet,
    );
  expect(isBypassed(bridge)).toBe(true);
  expect(isBypassed()).toBe(false);
  expect(isBypassed({ ...bridge, isUp: false })).toBe(false);
  expect(isBypassed({ ...bridge, addresses: [] })).toBe(false);
});

test("destination rules never jump over a local table that was moved", () => {
  const vpn = { priority: 50, table: "7" };
  expect(bypassOf(vpn, { ...LOCAL, priority: 100 })).toContain(peers(101));
  expect(bypassOf(vpn, { ...LOCAL, priority: 32_765 })).toContain(peers(49));
});

test("moved rules are recognized as shoal's, and other software's destination rules are not", () => {
  const rules = [
    { priority: 87, src: "all", fwmark: "0x80000000", fwmask: "0xf000ffff", goto: 19_999 },
    { priority: 87, src: "all", dst: "10.255.255.2", dstlen: 31, goto: 19_997 },
    { priority: 87, src: "all", dst: "10.255.255.2", dstlen: 31, table: "main" },
  ];
  expect([...parseRules(JSON.stringify(rules)).keys()]).toEqual([replies(87), peers(87)]);
});
