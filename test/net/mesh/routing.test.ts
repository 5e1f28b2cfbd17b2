import { expect, test } from "bun:test";
import type { CommandResult } from "../../../net/mesh/backends/backend.ts";
import { planMesh } from "../../../net/mesh/plan/planner.ts";
import { kernelRouting } from "../../../net/mesh/routing.ts";
import { applyAssignments, emptyTable } from "../../../net/endpoints/table.ts";
import { labItems6 } from "./ipv6-lab.ts";
import { labTable } from "./lab-state.ts";

const OPTIONS = { underlayMtu: 1500, balance: "random", hasBrNetfilter: true } as const;
const OPEN = "-P INPUT ACCEPT\n-P FORWARD ACCEPT\n";

/** Returns an empty fake host that records commands. `answers` maps command prefixes to output. */
function recordingHost(answers: Record<string, string> = {}) {
  const asked: { line: string; stdin: string | undefined }[] = [];
  const run = async (argv: string[], stdin?: string): Promise<CommandResult> => {
    const line = argv.join(" ");
    asked.push({ line, stdin });
    const found = Object.entries(answers).find(([start]) => line.startsWith(start));
    const stdout = found?.[1] ?? (argv.includes("-S") ? OPEN : "");
    return { code: 0, stdout, stderr: "" };
  };
  return { run, asked };
}
const isSix = ({ line }: { line: string }) => line.includes("-6") || line.includes("ip6tables");

test("runs no IPv6 command while no network has IPv6", async () => {
  const { run, asked } = recordingHost();
  const routing = kernelRouting(run);
  const plan = planMesh(labTable(1), new Set(), OPTIONS);
  if (!plan) throw new Error("no plan");
  const found = await routing.observe(false);
  await routing.apply(plan, found, async () => {});
  await routing.repairSysctls(plan, await routing.interfaces());
  await routing.repairFirewall(4789, [], false);
  expect(asked.length).toBeGreaterThan(5);
  expect(asked.filter(isSix)).toEqual([]);
  expect(asked.filter(({ line }) => line.includes("ipv6"))).toEqual([]);
});

test("configures IPv6 after enabling it on the device and before applying the filter", async () => {
  const { run, asked } = recordingHost();
  const routing = kernelRouting(run);
  const table = emptyTable();
  applyAssignments(table, { isComplete: true, put: labItems6(1), removed: [] });
  const plan = planMesh(table, new Set(), OPTIONS);
  if (!plan) throw new Error("no plan");
  const found = await routing.observe(true);
  asked.length = 0;
  await routing.apply(plan, found, async () => {
    asked.push({ line: "filter", stdin: undefined });
  });
  const order = asked.map(({ line }) => line);
  const place = (start: string) => order.findIndex((line) => line.startsWith(start));
  expect(place("ip -force")).toBeLessThan(place("sysctl"));
  expect(order[place("sysctl")]).toContain("shmesh.disable_ipv6=0");
  expect(place("sysctl")).toBeLessThan(place("ip -6 -force"));
  expect(place("ip -6 -force")).toBeLessThan(place("filter"));
});

test("detects IPv6 state from an earlier run even if IPv6 is not planned", async () => {
  const shmesh = {
    ifname: "shmesh",
    ifindex: 4,
    flags: ["UP"],
    addr_info: [{ family: "inet6", local: "fd73:686f:616c::aff:ff01", prefixlen: 128 }],
  };
  const { run } = recordingHost({ "ip -j -d addr": JSON.stringify([shmesh]) });
  const { six } = await kernelRouting(run).observe(false);
  expect([...(six?.addresses.keys() ?? [])]).toEqual(["fd73:686f:616c::aff:ff01/128 dev shmesh"]);
});

test("runs ip6tables only while IPv6 is planned, and once more to clean up", async () => {
  const { run, asked } = recordingHost({
    "ip6tables -w -S": "-P INPUT DROP\n-P FORWARD ACCEPT\n",
  });
  const routing = kernelRouting(run);
  expect(await routing.repairFirewall(4789, [], true)).toBeGreaterThan(0);
  expect(asked.find(({ line }) => line.startsWith("ip6tables-restore"))?.stdin).toContain(
    "-I INPUT 1 -i sh+ -p ipv6-icmp -j ACCEPT",
  );
  asked.length = 0;
  await routing.repairFirewall(4789, [], false);
  expect(asked.filter(isSix)).toHaveLength(1);
  asked.length = 0;
  await routing.repairFirewall(4789, [], false);
  expect(asked.filter(isSix)).toEqual([]);
});

test("a new bridge port is not drift, but a port that lost hairpin mode is", async () => {
  const port = (ifindex: number, hairpin: boolean) => ({
    ifname: `veth${ifindex}`,
    ifindex,
    master: "sh01234567",
    flags: ["UP"],
    linkinfo: { info_slave_data: { hairpin } },
  });
  const answers = { "ip -j -d addr": "" };
  const { run, asked } = recordingHost(answers);
  const routing = kernelRouting(run);
  const repair = (...ports: unknown[]) => {
    answers["ip -j -d addr"] = JSON.stringify(ports);
    return routing.repairPorts();
  };
  expect(await repair(port(1, false))).toBe(0);
  expect(asked.at(-1)?.stdin).toBe("link set dev veth1 hairpin on\n");
  expect(await repair(port(1, true), port(2, false))).toBe(0);
  expect(await repair(port(1, false), port(2, true))).toBe(1);
  // A recreated port has the same name but a new index.
  expect(await repair({ ...port(3, false), ifname: "veth1" })).toBe(0);
});

test("enables netfilter per bridge, on shoal's bridges only", async () => {
  const bridge = (ifname: string, nf_call_iptables: number) => ({
    ifname,
    ifindex: 7,
    flags: ["UP"],
    linkinfo: { info_kind: "bridge", info_data: { nf_call_iptables, nf_call_ip6tables: 0 } },
  });
  const links = [bridge("virbr0", 0), bridge("sh01234567", 0)];
  const { run, asked } = recordingHost({ "ip -j -d addr": JSON.stringify(links) });
  const routing = kernelRouting(run);
  const plan = planMesh(labTable(1), new Set(), OPTIONS);
  if (!plan) throw new Error("no plan");
  await routing.repairSysctls(plan, await routing.interfaces());
  expect(asked.at(-1)?.stdin).toBe(
    "link set dev sh01234567 type bridge nf_call_iptables 1 nf_call_ip6tables 1\n",
  );
  expect(asked.some(({ line }) => line.includes("net.bridge."))).toBe(false);
});
