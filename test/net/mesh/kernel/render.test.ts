import { describe, expect, test } from "bun:test";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { diffRouting } from "../../../../net/mesh/kernel/diff.ts";
import type { MeshPlan } from "../../../../net/mesh/plan/plan.ts";
import { nftChange, nftChangesText } from "../../../../net/mesh/backends/nft-change.ts";
import { type NftTable, nftTableText, renderNftTable } from "../../../../net/mesh/kernel/render.ts";
import { applyAssignments, emptyTable, type MeshTable } from "../../../../net/endpoints/table.ts";
import { planMesh } from "../../../../net/mesh/plan/planner.ts";
import { labItems6 } from "../ipv6-lab.ts";
import { withUnmarkedIndex, LAB_TASKS, labEndpoint, labTable, taskId } from "../lab-state.ts";

/** UPDATE_GOLDEN=1 rewrites the golden files. Review the diff before committing. */
const isUpdate = process.env["UPDATE_GOLDEN"] === "1";
const NONE = { link: undefined, mtu: 0 } as const;

function expectGolden(name: string, text: string): void {
  const path = join(import.meta.dir, `../golden/${name}.golden`);
  if (isUpdate || !existsSync(path)) writeFileSync(path, text);
  expect(text).toBe(readFileSync(path, "utf8"));
}

function planOf(table: MeshTable): MeshPlan {
  const plan = planMesh(table, new Set(), {
    underlayMtu: 1500,
    balance: "increment",
    hasBrNetfilter: true,
  });
  if (!plan) throw new Error("The table makes no plan");
  return plan;
}

function nftChangeText(before: NftTable, after: NftTable): string | undefined {
  const change = nftChange(before, after, 100);
  return change && nftChangesText([change]);
}

const empty = () => new Map<string, string>();

describe("rendered text", () => {
  test.each([1, 3])("the nft table of node %d matches the golden file", (node) => {
    expectGolden(`node${node}.nft`, nftTableText(renderNftTable(planOf(labTable(node)).filter)));
  });

  test("NAT tunnel addresses are accepted only from the tun device", () => {
    const table = labTable(1);
    const rule = 'ip saddr { 169.254.32.0/20, 240.83.0.0/16 } iifname != "viashoal" drop';
    expect(nftTableText(renderNftTable(planOf(table).filter))).not.toContain(rule);
    for (const peer of table.peers.values()) peer.behind = peer.index === 2 ? "192.0.2.1" : "";
    expect(nftTableText(renderNftTable(planOf(table).filter))).toContain(rule);
  });

  test("a node with an index above 4,095 is in no mark map and masquerades its clients", () => {
    const textOf = (node: number) =>
      nftTableText(renderNftTable(planOf(withUnmarkedIndex(labTable(node), 2)).filter));
    const peer = textOf(1);
    expect(peer).toContain(
      "map mac2node { type ether_addr : mark; elements = { 02:53:c0:a8:4d:03 :",
    );
    expect(peer).toContain("ct zone; elements = { 02:53:c0:a8:4d:03 : 3 }");
    expect(peer).toContain("set peers { type ipv4_addr; elements = { 192.168.77.3, 192.168.77.2 }");
    const rule = 'oifname "shmesh" masquerade';
    expect(peer).not.toContain(rule);
    expect(textOf(2)).toContain(`chain pub_post {\n    ${rule}`);
  });

  test("the IPv6 nft table of node 1 matches the golden file", () => {
    const table = emptyTable();
    applyAssignments(table, { isComplete: true, put: labItems6(1), removed: [] });
    const { filter6 } = planOf(table);
    if (!filter6) throw new Error("no IPv6");
    const text = nftTableText(renderNftTable(filter6));
    expectGolden("node1.nft6", text);
    // The table must contain no IPv4 addresses or syntax.
    expect(text).not.toMatch(/\d+\.\d+\.\d+\.\d+|\bip (s|d)addr|ipv4/);
  });

  test.each([1, 3])(
    "the ip, bridge and sysctl commands of node %d match the golden file",
    (node) => {
      const plan = planOf(labTable(node));
      const steps = diffRouting(plan, {
        ...NONE,
        addresses: empty(),
        neighbours: empty(),
        forwarding: empty(),
        routes: empty(),
        rules: empty(),
      });
      const sysctls = plan.sysctls.map(({ key, value }) => `${key}=${value}`);
      expectGolden(
        `node${node}.ip`,
        [...steps.ip, ...steps.bridge, ...sysctls, ...steps.ipLast, ...steps.bridgeLast, ""].join(
          "\n",
        ),
      );
    },
  );

  test("a task that is no longer ready changes only its service's entries", () => {
    const table = labTable(1);
    const before = renderNftTable(planOf(table).filter);
    const web2 = LAB_TASKS.find((task) => task.name === "web2");
    if (!web2) throw new Error("no web2");
    table.endpoints.set(`endpoint/${taskId("web2")}`, labEndpoint(web2, false));
    const change = nftChangeText(before, renderNftTable(planOf(table).filter));
    expectGolden("drain", change ?? "whole table");
  });

  test("a service without ready tasks moves to the set of rejected addresses", () => {
    const table = labTable(1);
    const before = renderNftTable(planOf(table).filter);
    table.endpoints.delete(`endpoint/${taskId("far3")}`);
    const change = nftChangeText(before, renderNftTable(planOf(table).filter));
    expectGolden("gone", change ?? "whole table");
  });

  test("an unchanged plan needs no command, and a changed base chain or network needs the whole table", () => {
    const table = labTable(1);
    const before = renderNftTable(planOf(table).filter);
    expect(nftChangeText(before, renderNftTable(planOf(labTable(1)).filter))).toBe("");
    table.networks.delete("network/id-netC");
    expect(nftChangeText(before, renderNftTable(planOf(table).filter))).toBeUndefined();
    const withoutBridges = { ...planOf(labTable(1)).filter, hasBrNetfilter: false };
    expect(nftChangeText(before, renderNftTable(withoutBridges))).toBeUndefined();
  });
});
