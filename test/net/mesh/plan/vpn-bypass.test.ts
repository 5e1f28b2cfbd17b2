import { expect, test } from "bun:test";
import { parseForeignRules, parseRules } from "../../../../net/mesh/kernel/observe.ts";
import { ruleLine } from "../../../../net/mesh/kernel/render.ts";
import { planMesh } from "../../../../net/mesh/plan/plan.ts";
import { withVpnBypass } from "../../../../net/mesh/plan/vpn-bypass.ts";
import { labTable } from "../lab-state.ts";

const LOCAL = { priority: 0, table: "local" };
const MAIN = { priority: 32_766, table: "main" };

/** Returns shoal's rules ahead of the per-peer rules, on a host with the given rules. */
function bypassOf(...rules: object[]): string[] {
  const options = { underlayMtu: 1_500, balance: "random", hasBrNetfilter: true } as const;
  const plan = planMesh(labTable(1), new Set(), options);
  if (!plan) throw new Error("The lab's table has no plan");
  return withVpnBypass(plan, { ipv4: parseForeignRules(JSON.stringify(rules)) })
    .rules.filter(({ priority }) => priority < 19_990)
    .map(ruleLine);
}
const replies = (priority: number) => `pref ${priority} fwmark 0x80000000/0xf000ffff goto 19999`;
const meshPool = (priority: number) => `pref ${priority} to 10.255.0.0/16 goto 19997`;

test("a host without competing rules gets no destination rules", () => {
  expect(bypassOf(LOCAL, MAIN)).toEqual([replies(90)]);
  expect(bypassOf(LOCAL, { priority: 32_765, table: "51820" }, MAIN)).toEqual([replies(90)]);
  expect(bypassOf(LOCAL, { priority: 10, table: "7" }, MAIN)).toEqual([replies(90)]);
});

test("the rules go just ahead of the first foreign lookup, and behind an earlier prohibit", () => {
  const prohibit = { priority: 1_000, action: "prohibit" };
  expect(bypassOf(LOCAL, prohibit, { priority: 5_270, table: "52" })).toContainValues([
    replies(90),
    meshPool(5_269),
  ]);
  expect(bypassOf(LOCAL, { priority: 88, table: "main" })).toContainValues([
    replies(87),
    meshPool(87),
  ]);
});

test("destination rules never jump over a local table that was moved", () => {
  const vpn = { priority: 50, table: "7" };
  expect(bypassOf(vpn, { ...LOCAL, priority: 100 })).toContain(meshPool(101));
  expect(bypassOf(vpn, { ...LOCAL, priority: 32_765 })).toContain(meshPool(49));
});

test("moved rules are recognized as shoal's, and other software's destination rules are not", () => {
  const rules = [
    { priority: 87, src: "all", fwmark: "0x80000000", fwmask: "0xf000ffff", goto: 19_999 },
    { priority: 87, src: "all", dst: "10.255.0.0", dstlen: 16, goto: 19_997 },
    { priority: 87, src: "all", dst: "10.255.0.0", dstlen: 16, table: "main" },
  ];
  expect([...parseRules(JSON.stringify(rules)).keys()]).toEqual([replies(87), meshPool(87)]);
});
