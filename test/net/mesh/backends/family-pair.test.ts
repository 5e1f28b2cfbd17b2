import { describe, expect, test } from "bun:test";
import { ClusterError } from "../../../../core/errors.ts";
import { familyPair, type FamilyBackend } from "../../../../net/mesh/backends/family-pair.ts";
import { randomPlan } from "../random-plan.ts";

const PLAN = randomPlan(1, 0);
const PLAN6 = { ...PLAN, family: "ipv6" as const };

function fakeFamily(name: string, log: string[]) {
  const state = { isRefused: false, isThere: false };
  const act = async (what: string) => {
    log.push(`${name} ${what}`);
    if (state.isRefused) throw new ClusterError("unavailable", "Cannot program: no nat");
  };
  const family: FamilyBackend = {
    apply: async () => {
      await act("apply");
      state.isThere = true;
    },
    repair: async () => {
      await act("repair");
      return { "iptables-chains": 1 };
    },
    isPresent: async () => {
      log.push(`${name} look`);
      return state.isThere;
    },
    wipe: async () => {
      await act("wipe");
      state.isThere = false;
    },
  };
  return { state, family };
}

function fakePair() {
  const log: string[] = [];
  const four = fakeFamily("4", log);
  const six = fakeFamily("6", log);
  const pair = familyPair(four.family, six.family);
  /** Returns and clears the log of calls. */
  const done = () => log.splice(0).join(", ");
  return { four: four.state, six: six.state, pair, done };
}

describe("familyPair", () => {
  test("checks once for IPv6 leftovers if IPv6 is not planned", async () => {
    const { pair, done } = fakePair();
    await pair.apply(PLAN);
    await pair.apply(PLAN);
    await pair.repair();
    expect(done()).toBe("4 apply, 6 look, 4 apply, 4 repair");
  });

  test("removes IPv6 rules from an earlier run, and when IPv6 is no longer planned", async () => {
    const { pair, six, done } = fakePair();
    six.isThere = true;
    await pair.apply(PLAN);
    expect(done()).toBe("4 apply, 6 look, 6 wipe");
    await pair.apply(PLAN, PLAN6);
    expect(await pair.repair()).toEqual({ "iptables-chains": 2 });
    await pair.apply(PLAN);
    await pair.repair();
    expect(done()).toBe("4 apply, 6 apply, 4 repair, 6 repair, 4 apply, 6 wipe, 4 repair");
  });

  test("an IPv6 failure is reported and retried without affecting IPv4", async () => {
    const { pair, six, done } = fakePair();
    six.isRefused = true;
    await pair.apply(PLAN, PLAN6);
    expect(pair.problem()).toBe(
      "Failed to configure IPv6 on this node (IPv4 is unaffected): Cannot program: no nat",
    );
    expect(await pair.repair()).toEqual({ "iptables-chains": 1 });
    expect(done()).toBe("4 apply, 6 apply, 4 repair, 6 apply");
    six.isRefused = false;
    await pair.repair();
    expect(pair.problem()).toBeUndefined();
  });

  test("an IPv4 failure is thrown", async () => {
    const { pair, four } = fakePair();
    four.isRefused = true;
    expect(await pair.apply(PLAN, PLAN6).catch(String)).toContain("no nat");
  });

  test("wipe removes both families", async () => {
    const { pair, done } = fakePair();
    await pair.apply(PLAN, PLAN6);
    done();
    await pair.wipe();
    expect(done()).toBe("4 wipe, 6 wipe");
    await pair.wipe();
    expect(done()).toBe("4 wipe, 6 look");
  });
});
