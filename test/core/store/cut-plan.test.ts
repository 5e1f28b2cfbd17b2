import { describe, expect, test } from "bun:test";
import { decodeProposal, PROPOSAL_BYTES_MAX } from "../../../core/store/proposal.ts";
import { apply } from "../../../core/store/apply.ts";
import { splitPlan } from "../../../core/store/cut-plan.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { applyOrThrow, create, secretDraft, serviceDraft, taskDraft, taskSpec } from "./objects.ts";

const secrets = (count: number, dataBytes: number) => {
  const Data = "A".repeat(dataBytes);
  return Array.from({ length: count }, (_, i) => {
    const draft = secretDraft(`x${i}`);
    return create("secret", { ...draft, spec: { ...draft.spec, Data } });
  });
};
const idsIn = (actions: StoreAction[]) =>
  actions.map((a) => (a.type === "create" ? a.object.id : a.id));
const cut = (actions: StoreAction[]) => {
  const { proposals, oversized } = splitPlan(actions, 7, seededRandom(1));
  return {
    oversized,
    proposals: proposals.map(({ id, data }) => {
      const proposal = decodeProposal(data);
      expect(proposal).toMatchObject({ id, atMs: 7, mode: "each" });
      return { bytes: data.length, ids: idsIn(proposal.actions), actions: proposal.actions };
    }),
  };
};

describe("splitPlan()", () => {
  const joint = (id: string, set = {}, group = "one"): StoreAction => ({
    type: "update",
    table: "service",
    id,
    set,
    joint: group,
  });
  const batchesOf = (actions: StoreAction[]) =>
    splitPlan(actions, 7, seededRandom(1))
      .proposals.map(({ data }) => decodeProposal(data))
      .map((it) => `${it.mode} ${idsIn(it.actions).join()}`);

  test("gives the joint updates one proposal, where the first of them stands", () => {
    const others: StoreAction[] = secrets(3, 1);
    const [x, y, z] = idsIn(others);
    const actions = others.toSpliced(1, 0, joint("a")).toSpliced(3, 0, joint("b"));
    expect(batchesOf(actions)).toEqual([`each ${x}`, "all a,b", `each ${y},${z}`]);
  });

  test("gives each group of joint updates its own proposal", () => {
    const actions = [joint("a"), ...secrets(1, 1), joint("b", {}, "two"), joint("c")];
    expect(batchesOf(actions)).toEqual(["all a,c", "each x0", "all b"]);
  });

  test("proposes joint updates by themselves if no log entry can hold them all", () => {
    const routing = { owner: "A".repeat(PROPOSAL_BYTES_MAX * 0.6), routes: [] };
    expect(batchesOf([joint("a", { routing }), joint("b", { routing })])).toEqual([
      "each a",
      "each b",
    ]);
  });

  test("puts 200 actions into a proposal, in order", () => {
    const { proposals } = cut(secrets(450, 1));
    expect(proposals.map(({ ids }) => ids.length)).toEqual([200, 200, 50]);
    expect(proposals.flatMap(({ ids }) => ids)).toEqual(idsIn(secrets(450, 1)));
  });

  test("splits proposals larger than a megabyte", () => {
    const { proposals } = cut(secrets(50, 60_000));
    expect(proposals.flatMap(({ ids }) => ids)).toEqual(idsIn(secrets(50, 60_000)));
    for (const { bytes } of proposals) expect(bytes).toBeLessThanOrEqual(1024 * 1024);
  });

  test("defers excess actions to the next round", () => {
    expect(cut(secrets(20_000, 1)).proposals).toHaveLength(64);
    expect(cut(secrets(40, 900_000)).proposals.length).toBeLessThan(20);
  });

  test("proposes small actions before large ones, however many large ones there are", () => {
    const small = create("secret", secretDraft("small"));
    const { proposals, oversized } = cut([...secrets(1_000, 3_000_000), small]);
    expect(proposals[0]?.ids).toEqual(["small"]);
    expect(proposals[1]?.ids).toEqual(["x0"]);
    expect(oversized).toEqual([]);
  });

  test("omits and reports only the actions that are too large for a log entry", () => {
    const { proposals, oversized } = cut([...secrets(2, 5_000_000), ...secrets(3, 1)]);
    expect(proposals.flatMap(({ ids }) => ids)).toEqual(["x0", "x1", "x2"]);
    expect(oversized.map(({ objectName }) => objectName)).toEqual(["secret x0", "secret x1"]);
    expect(oversized[0]?.bytes).toBeGreaterThan(5_000_000);
  });

  test("turns a task that is too large for a log entry into a rejected task with an explanation", () => {
    const spec = taskSpec({ Env: [`A=${"x".repeat(5_000_000)}`] });
    const { proposals } = cut([create("task", taskDraft("t1", "s1", { spec }))]);
    const rows = createMemoryRows();
    applyOrThrow(rows, create("service", serviceDraft("s1")));
    const [actions = []] = proposals.map((proposal) => proposal.actions);
    expect(apply(rows, { id: "p", atMs: 1, mode: "all", actions }, 2).outcome.type).toBe("applied");
    expect(rows.task("t1")).toMatchObject({
      serviceId: "s1",
      spec: taskSpec(),
      status: {
        state: "rejected",
        err: expect.stringContaining("Cannot store the task: its size of"),
      },
    });
  });
});
