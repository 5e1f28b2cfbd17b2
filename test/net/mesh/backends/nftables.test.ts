import { describe, expect, test } from "bun:test";
import { ClusterError } from "../../../../core/errors.ts";
import type { CommandResult, RunCommand } from "../../../../net/mesh/backends/backend.ts";
import {
  NO_NFT_CHANGE,
  nftChangesText,
  nftPlanChange,
} from "../../../../net/mesh/backends/nft-change.ts";
import type { NftElementChange } from "../../../../net/mesh/kernel/nft-elements.ts";
import { nftablesBackend } from "../../../../net/mesh/backends/nftables.ts";
import type { FilterPlan } from "../../../../net/mesh/plan/plan.ts";
import { renderNftTable } from "../../../../net/mesh/kernel/render.ts";
import { planMesh } from "../../../../net/mesh/plan/planner.ts";
import { labEndpoint, labTable } from "../lab-state.ts";
import { randomPlan } from "../random-plan.ts";

const OK: CommandResult = { code: 0, stdout: "", stderr: "" };

function filterOf(prepare?: (table: ReturnType<typeof labTable>) => void): FilterPlan {
  const table = labTable(1);
  prepare?.(table);
  const plan = planMesh(table, new Set(), {
    underlayMtu: 1500,
    balance: "random",
    hasBrNetfilter: true,
  });
  if (!plan) throw new Error("no plan");
  return plan.filter;
}
const drained = () =>
  filterOf((table) => {
    const web2 = { name: "web2", service: "web", node: 2, legs: { netA: "10.101.0.22" } };
    table.endpoints.set("endpoint/task-web2", labEndpoint(web2, false));
  });

/** Returns a fake nft that records transactions. `listed` is its output for `list table`. */
function fakeNft() {
  const state = {
    transactions: [] as string[],
    /** The changes sent over netlink, in nft syntax. If `netlinkAnswer` is an error, netlink throws it. */
    batches: [] as string[],
    netlinkAnswer: false as boolean | Error,
    failures: 0,
    /** Transactions that contain this text are rejected. */
    refused: undefined as string | undefined,
    /** The dual-stack table of early versions exists. */
    hasOld: false,
    hasIpv6: false,
    listed: "a",
    isGone: false,
    generation: 1,
    reads: 0,
  };
  const run: RunCommand = async (argv, stdin) => {
    const line = argv.join(" ");
    if (line === "nft -f -") {
      if (state.failures > 0) {
        state.failures -= 1;
        return { ...OK, code: 1, stderr: "Error: busy" };
      }
      if (state.refused !== undefined && stdin?.includes(state.refused)) {
        return { ...OK, code: 1, stderr: "Error: no such family" };
      }
      state.transactions.push(stdin ?? "");
      state.generation += 1;
      state.isGone = false;
      return OK;
    }
    state.reads += 1;
    if (line === "nft -c -f -") {
      const isOld = stdin === "create table inet shoal\n" && state.hasOld;
      const isSix = stdin === "create table ip6 shoal\n" && state.hasIpv6;
      return (state.isGone || stdin !== "create table ip shoal\n") && !isOld && !isSix
        ? OK
        : { ...OK, code: 1, stderr: "Error: Could not process rule: File exists" };
    }
    if (state.isGone) return { ...OK, code: 1 };
    // A slow listing delays the next full check.
    await Bun.sleep(5);
    return { ...OK, stdout: line.includes("list table") ? state.listed : "" };
  };
  const netlink = {
    change: (elements: readonly NftElementChange[]) => {
      if (state.netlinkAnswer !== true) {
        if (state.netlinkAnswer !== false) throw state.netlinkAnswer;
        return false;
      }
      state.batches.push(nftChangesText([{ ...NO_NFT_CHANGE, elements }]));
      state.generation += 1;
      return true;
    },
    readGeneration: () => state.generation,
  };
  return { state, backend: nftablesBackend(run, netlink) };
}
const isWhole = (text: string | undefined) => text?.startsWith("table ip shoal\ndelete table");

describe("nftables backend", () => {
  test("the first apply replaces the table, later ones send differences, and an unchanged plan sends nothing", async () => {
    const { state, backend } = fakeNft();
    await backend.apply(filterOf());
    await backend.apply(drained());
    await backend.apply(drained());
    expect(state.transactions).toHaveLength(2);
    expect(isWhole(state.transactions[0])).toBeTrue();
    expect(state.transactions[1]).toStartWith("delete element ip shoal slots ");
  });

  test("replaces the table if a change is rejected", async () => {
    const { state, backend } = fakeNft();
    await backend.apply(filterOf());
    state.failures = 1;
    await backend.apply(drained());
    expect(state.transactions).toHaveLength(2);
    expect(isWhole(state.transactions[1])).toBeTrue();
  });

  test("sends element changes of both families in one netlink batch", async () => {
    const { state, backend } = fakeNft();
    state.netlinkAnswer = true;
    state.hasIpv6 = true;
    await backend.apply(filterOf(), { ...filterOf(), family: "ipv6" });
    await backend.repair();
    await backend.apply(drained(), { ...drained(), family: "ipv6" });
    expect(state.transactions).toHaveLength(1);
    expect(state.batches).toHaveLength(1);
    expect(state.batches[0]).toContain("delete element ip shoal slots ");
    expect(state.batches[0]).toContain("delete element ip6 shoal slots ");
    // The backend's own change is not drift, and becomes the base for the next change.
    expect(await backend.repair()).toEqual({});
    await backend.apply(drained(), { ...drained(), family: "ipv6" });
    expect(state.batches).toHaveLength(1);
    expect(backend.notes()).toEqual([]);
  });

  test("uses nft for changes other than elements", async () => {
    const { state, backend } = fakeNft();
    state.netlinkAnswer = true;
    await backend.apply(filterOf());
    await backend.apply({ ...filterOf(), balance: "increment" });
    expect(state.batches).toEqual([]);
    expect(state.transactions[1]).toStartWith("flush chain ip shoal ");
  });

  test("falls back to nft if netlink fails, and reports it if nft succeeds", async () => {
    const { state, backend } = fakeNft();
    await backend.apply(filterOf());
    state.netlinkAnswer = new ClusterError("unavailable", "error 22");
    await backend.apply(drained());
    expect(state.transactions[1]).toStartWith("delete element ip shoal slots ");
    expect(backend.notes()).toEqual([
      "nftables: netlink updates failed, so changes use the slower nft command: error 22",
    ]);
    state.netlinkAnswer = true;
    await backend.apply(filterOf());
    expect(backend.notes()).toEqual([]);
    // If nft fails too, the table has drifted and netlink is not at fault.
    state.netlinkAnswer = new ClusterError("unavailable", "error 2");
    state.failures = 1;
    await backend.apply(drained());
    expect(isWhole(state.transactions.at(-1))).toBeTrue();
    expect(backend.notes()).toEqual([]);
  });

  test("throws on failure and replaces the table on the next apply", async () => {
    const { state, backend } = fakeNft();
    await backend.apply(filterOf());
    state.failures = 2;
    expect(await backend.apply(drained()).catch(String)).toContain(
      "Failed to update nftables rules: Error: busy",
    );
    await backend.apply(drained());
    expect(isWhole(state.transactions[1])).toBeTrue();
  });

  test("replaces a deleted table and does not count its own changes as drift", async () => {
    const { state, backend } = fakeNft();
    expect(await backend.repair()).toEqual({});
    await backend.apply(filterOf());
    expect(await backend.repair()).toEqual({});
    await backend.apply(drained());
    state.listed = "b";
    expect(await backend.repair()).toEqual({});
    state.isGone = true;
    state.generation += 1;
    expect(await backend.repair()).toEqual({ "nft-table": 1 });
    expect(isWhole(state.transactions.at(-1))).toBeTrue();
    expect(await backend.repair()).toEqual({});
  });

  test("reads nothing while the ruleset generation is unchanged", async () => {
    const { state, backend } = fakeNft();
    await backend.apply(filterOf());
    await backend.repair();
    state.reads = 0;
    for (let turn = 0; turn < 5; turn += 1) await backend.repair();
    expect(state.reads).toBe(0);
    state.generation += 1;
    await backend.repair();
    expect(state.reads).toBe(1);
  });

  test("deletes the old dual-stack table in the first transaction", async () => {
    const { state, backend } = fakeNft();
    state.hasOld = true;
    await backend.apply(filterOf());
    expect(state.transactions).toHaveLength(1);
    expect(state.transactions[0]).toStartWith("delete table inet shoal\ntable ip shoal\n");
    state.hasOld = false;
    await backend.apply(drained());
    expect(state.transactions[1]).not.toContain("inet");
  });

  test("adds the IPv6 table in the same transaction and removes it with the last IPv6 network", async () => {
    const { state, backend } = fakeNft();
    const plan6 = { ...filterOf(), family: "ipv6" as const };
    await backend.apply(filterOf(), plan6);
    expect(state.transactions).toHaveLength(1);
    expect(state.transactions[0]).toContain("table ip6 shoal {");
    expect(isWhole(state.transactions[0])).toBeTrue();
    await backend.apply(drained(), { ...drained(), family: "ipv6" });
    expect(state.transactions).toHaveLength(2);
    expect(state.transactions[1]).toContain("delete element ip shoal slots ");
    expect(state.transactions[1]).toContain("delete element ip6 shoal slots ");
    await backend.apply(drained());
    expect(state.transactions[2]).toBe("table ip6 shoal\ndelete table ip6 shoal\n");
    state.reads = 0;
    await backend.apply(filterOf());
    expect(state.transactions[3]).not.toContain("ip6");
    expect(state.reads).toBe(0);
  });

  test("an IPv6 failure is retried while IPv4 keeps its incremental updates", async () => {
    const { state, backend } = fakeNft();
    const plan6 = { ...filterOf(), family: "ipv6" as const };
    await backend.apply(filterOf());
    state.refused = "table ip6";
    await backend.apply(drained(), plan6);
    expect(backend.problem()).toContain(
      "Failed to configure IPv6 on this node (IPv4 is unaffected): Failed to update",
    );
    expect(state.transactions.at(-1)).toStartWith("delete element ip shoal slots ");
    await backend.apply(filterOf(), plan6);
    expect(state.transactions.at(-1)).toStartWith("delete element ip shoal slots ");
    const count = state.transactions.length;
    await backend.repair();
    expect(state.transactions).toHaveLength(count);
    state.refused = undefined;
    await backend.repair();
    expect(state.transactions.at(-1)).toContain("table ip6 shoal {");
    // The table is also removed after a rejected change.
    state.hasIpv6 = true;
    state.refused = "ip6";
    await backend.apply(drained(), { ...drained(), family: "ipv6" });
    state.refused = undefined;
    await backend.apply(drained());
    expect(state.transactions.at(-1)).toBe("table ip6 shoal\ndelete table ip6 shoal\n");
    await backend.apply(drained(), plan6);
    expect(state.transactions.at(-1)).toContain("table ip6 shoal {");
    expect(backend.problem()).toBeUndefined();
  });

  test("applying the difference between two plans yields the second plan's table", () => {
    for (let seed = 0; seed < 100; seed += 1) {
      const before = randomPlan(seed, 0);
      const after = randomPlan(seed, 1);
      const change = nftPlanChange(before, after, 1_000_000);
      const kernel = modelOf(before);
      const wanted = modelOf(after);
      // Networks or peers differ, so the whole table would be sent.
      if (change === undefined) continue;
      applyNft(kernel, nftChangesText([change]));
      expect(kernel).toEqual(wanted);
    }
  });
});

type Model = { sets: Map<string, Set<string>>; chains: Map<string, string[]> };

function modelOf(plan: FilterPlan): Model {
  const table = renderNftTable(plan);
  const lines = (set: (typeof table.sets)[number]) =>
    [...set.elements].map(([key, value]) => (value === undefined ? key : `${key} : ${value}`));
  return {
    sets: new Map(table.sets.map((set) => [set.name, new Set(lines(set).sort())])),
    chains: new Map([...table.chains].map(([name, rule]) => [name, rule.split("; ")])),
  };
}

/** Simulates nft commands. Throws if nft would reject one. */
function applyNft(model: Model, text: string): void {
  for (const line of text.trim().split("\n")) {
    const chain = /^(add|flush|delete) chain ip shoal (\S+)$/.exec(line);
    const rule = /^add rule ip shoal (\S+) (.*)$/.exec(line);
    const element = /^(add|delete) element ip shoal (\S+) \{ (.*) \}$/.exec(line);
    if (chain?.[1] === "delete") {
      const verdict = `goto ${chain[2]}`;
      const isUsed = [...model.sets.values()].some((set) =>
        [...set].some((entry) => entry.endsWith(verdict)),
      );
      if (isUsed) throw new Error(`${chain[2]} is in use`);
      model.chains.delete(chain[2] ?? "");
    } else if (chain) model.chains.set(chain[2] ?? "", []);
    else if (rule) model.chains.get(rule[1] ?? "")?.push(rule[2] ?? "");
    else if (element) {
      const set = model.sets.get(element[2] ?? "");
      for (const entry of (element[3] ?? "").split(", ")) {
        if (element[1] === "add") set?.add(entry);
        else if (set?.delete(entry) !== true) throw new Error(`no ${entry} in ${element[2]}`);
      }
    } else throw new Error(line);
  }
  for (const [name, set] of model.sets) model.sets.set(name, new Set([...set].sort()));
}
