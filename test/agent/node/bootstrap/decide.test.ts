import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { decideBootstrap, type PeerReport } from "../../../../agent/node/bootstrap/decide.ts";
import type { BootstrapResponse } from "../../../../agent/node/bootstrap/message.ts";

const DIGEST = "the list";
const me = { bootId: "b1", peersDigest: DIGEST, role: "auto" } as const;
const says = (bootId: string, more: Partial<BootstrapResponse> = {}): PeerReport => ({
  addr: `h${bootId.slice(1)}`,
  answer: {
    number: "1",
    bootId,
    peersDigest: DIGEST,
    state: "fresh",
    self: `h${bootId.slice(1)}`,
    ...more,
  },
});
const fails = (addr: string): PeerReport => ({ addr, failure: "no answer" });
const stranger: PeerReport = {
  addr: "h2",
  answer: { number: "1", bootId: "b2", peersDigest: DIGEST, state: "fresh" },
};
const tokens = { manager: "M", worker: "W" };
const member = (bootId: string) => says(bootId, { state: "member", tokens });

describe("decideBootstrap()", () => {
  test("the first peer initializes once all others report that they were never in a cluster", () => {
    const all = [says("b1"), says("b2"), says("b3")];
    expect(decideBootstrap(me, all)).toEqual({ type: "found", self: "h1" });
    expect(decideBootstrap(me, [says("b1")])).toEqual({ type: "found", self: "h1" });
  });

  const waits: [string, PeerReport[], string][] = [
    ["one is silent", [says("b1"), says("b2"), fails("h3")], "h3: no answer"],
    [
      "one has left a cluster",
      [says("b1"), says("b2", { state: "left" })],
      "h2 has left an earlier cluster",
    ],
    [
      "one has another list",
      [says("b1"), says("b2", { peersDigest: "x" })],
      "different --cluster-peers list",
    ],
    ["one is a host named twice", [says("b1"), says("b2"), says("b2")], "the same host"],
    ["it is named twice itself", [says("b1"), says("b1")], "all resolve to this host"],
    ["it is not the first", [says("b2"), says("b1")], "h2 will initialize the cluster"],
    [
      "it is not in the list",
      [says("b2"), says("b3")],
      "no manager of an existing cluster responds",
    ],
    ["a name leads to another host", [says("b1"), says("b2", { self: "h3" })], "itself as h3"],
    [
      "a name leads to who knows whom",
      [says("b1"), stranger],
      "has not yet identified its own entry",
    ],
    [
      "a member gives no token",
      [says("b1"), says("b2", { state: "member" })],
      "sent no join token",
    ],
  ];
  for (const [when, reports, why] of waits) {
    test(`waits while ${when}`, () => {
      const decision = decideBootstrap(me, reports);
      expect(decision.type === "wait" ? decision.why : decision).toContain(why);
    });
  }

  test("joins an existing cluster, even as the first peer: as a manager if listed, otherwise as a worker", () => {
    expect(decideBootstrap(me, [says("b1"), member("b2"), fails("h3")])).toEqual({
      type: "join",
      addrs: ["h2"],
      token: "M",
      self: "h1",
    });
    const decision = decideBootstrap(me, [member("b2"), member("b3")]);
    expect(decision).toEqual({ type: "join", addrs: ["h2", "h3"], token: "W" });
    expect(decideBootstrap({ ...me, role: "manager" }, [member("b2")])).toMatchObject({
      token: "M",
    });
    expect(decideBootstrap({ ...me, role: "worker" }, [says("b1"), member("b2")])).toMatchObject({
      token: "W",
    });
    expect(decideBootstrap({ ...me, role: "worker" }, [says("b1")]).type).toBe("wait");
  });

  test("at most one host initializes, and never next to an existing cluster, under any partition or name resolution", async () => {
    const state = fc.constantFrom("fresh", "member", "left", "dead");
    const world = fc.array(state, { minLength: 1, maxLength: 6 }).chain((states) =>
      fc.tuple(
        fc.constant(states),
        fc.array(fc.boolean(), { minLength: 36, maxLength: 36 }),
        // The host that each name resolves to, as seen by the other hosts.
        fc.array(fc.integer({ min: 0, max: 5 }), { minLength: 6, maxLength: 6 }),
      ),
    );
    await fc.assert(
      fc.property(world, fc.boolean(), ([states, cuts, leads], isMisled) => {
        const founders = states.filter((own, index) => {
          if (own !== "fresh") return false;
          const reports = states.map((_, place): PeerReport => {
            const isCut = place !== index && cuts[index * 6 + place] === true;
            const there = isMisled && place !== index ? (leads[place] ?? 0) : place;
            const found = states[there];
            if (found === undefined || found === "dead" || isCut) return fails(`h${place}`);
            if (there === index && place !== index) return says(`b${index}`);
            const told = found === "member" ? { tokens } : {};
            const answer = { state: found, self: `h${there}`, ...told };
            return { ...says(`b${there}`, answer), addr: `h${place}` };
          });
          return decideBootstrap({ ...me, bootId: `b${index}` }, reports).type === "found";
        });
        expect(founders.length).toBeLessThanOrEqual(1);
        if (states.includes("member") || states.includes("left")) expect(founders).toEqual([]);
      }),
      { seed: 1, numRuns: 2_000 },
    );
  });
});
