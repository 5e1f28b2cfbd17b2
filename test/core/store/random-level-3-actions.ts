/** Random proposals for the tables of feature level 3, in which names, tags and locks often collide. */
import * as fc from "fast-check";
import type { Proposal, StoreAction } from "../../../core/store/action.ts";
import { AT_MS, proposal } from "./objects.ts";

const pick = <const T>(...values: T[]) => fc.constantFrom(...values);
const some = (...values: string[]) => fc.subarray(values);
const id = pick("a", "b", "c");
const name = pick("alpha", "Alpha", "beta");
const stack = pick("shop", "blog", undefined);
const blob = { digest: "sha256:0", size: 1 };

/** The fields of each table. Those that `apply` reads vary. */
const FIELDS: Record<string, Record<string, fc.Arbitrary<unknown>>> = {
  volume: {
    nodeId: pick("n1", "n2"),
    name: fc.oneof(name, pick(1)),
    hostname: name,
    users: pick([]),
    stack,
  },
  operation: {
    details: pick({ kind: "move" }),
    title: name,
    state: pick("running", "done", "failed"),
    message: pick(""),
    locks: some("volume/n1.data", "repository/one"),
    fenced: pick([]),
    stack,
  },
  image: {
    tags: some("app:1", "app:2"),
    repository: name,
    isKept: fc.boolean(),
    architecture: pick("amd64"),
    config: pick(blob),
    layers: pick([blob]),
    copies: some("n1", "n2"),
    usedAtMs: pick(AT_MS),
    stack,
  },
  certificate: { source: pick("acme", "user"), name, names: some("a.test", "b.test"), stack },
  destination: {
    name,
    type: pick("webhook", "slack"),
    sealedEndpoint: pick("sealed"),
    settings: pick({}),
    ledger: pick({ sequence: 0, firing: [] }),
    isFailing: fc.boolean(),
  },
  silence: { endsAtMs: pick(AT_MS), stack },
};

const ifVersion = fc.option(fc.integer({ min: 1, max: 10 }), { nil: undefined, freq: 2 });

// The cast is safe, because `apply` accepts any input. Some objects are malformed on purpose.
const action = fc.oneof(
  ...Object.entries(FIELDS).flatMap(([tableName, fields]) => {
    const table = pick(tableName);
    const set = fc.record(fields, { requiredKeys: [] });
    const unset = fc.subarray(Object.keys(fields), { maxLength: 1 });
    return [
      {
        weight: 3,
        arbitrary: fc.record({ type: pick("create"), table, object: fc.record({ id, ...fields }) }),
      },
      {
        weight: 3,
        arbitrary: fc.record({ type: pick("update"), table, id, ifVersion, set, unset }),
      },
      { weight: 1, arbitrary: fc.record({ type: pick("remove"), table, id, ifVersion }) },
    ];
  }),
) as fc.Arbitrary<StoreAction>;

export const level3Proposals: fc.Arbitrary<Proposal[]> = fc.array(
  fc
    .record({
      actions: fc.array(action, { minLength: 1, maxLength: 4 }),
      mode: pick("all", "all", "each"),
    })
    .map(({ actions, mode }) => proposal(actions, { mode, atMs: AT_MS })),
  { minLength: 10, maxLength: 30 },
);
