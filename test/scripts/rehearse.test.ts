import { expect, test } from "bun:test";
import type { Lab } from "../../scripts/lab/lab.ts";
import { type Ack, Ledger } from "../../scripts/rehearse/ledger.ts";
import { requireSuccesses } from "../../scripts/rehearse/run.ts";
import { StandbySite } from "../../scripts/rehearse/standby-site.ts";
import { ROWS_QUERY } from "../../scripts/rehearse/storage.ts";

const rows = (...ids: number[]) => new Set(ids);
const checking =
  (ledger: Ledger, ...ids: number[]) =>
  () =>
    ledger.checkState("the database", rows(...ids), 100);

/** Row N is acknowledged at 10 N ms. */
function acknowledge(ledger: Ledger, serverMs: number, ...ids: number[]): Ledger {
  ledger.acks.push(...ids.map((id) => ({ id, atMs: 10 * id, serverMs })));
  return ledger;
}

/** A restore of row 1 begins at 25 ms. The old server still acknowledges row 3, and the new one row 5. */
function restored(): Ledger {
  const ledger = acknowledge(new Ledger(), 1, 1, 2, 3);
  ledger.choose(rows(1), 25);
  return acknowledge(ledger, 40, 5);
}

test("the database needs every row that was acknowledged before it was read", () => {
  const ledger = acknowledge(new Ledger(), 1, 1, 2, 11);
  expect(checking(ledger, 1, 2)).not.toThrow();
  expect(checking(ledger, 1, 2, 3, 11)).not.toThrow();
  expect(checking(ledger, 1)).toThrow("lacks acknowledged rows: 1, from row 2");
});

test("after a decision, the database has exactly the chosen rows and those of later servers", () => {
  expect(checking(restored(), 1, 5)).not.toThrow();
  expect(checking(restored(), 5)).toThrow("lacks acknowledged rows");
  expect(checking(restored(), 1)).toThrow("lacks acknowledged rows");
  expect(checking(restored(), 1, 3, 5)).toThrow("has rows of another state: 1, from row 3");
});

test("displaced rows must be stored, unless a fault has destroyed them", () => {
  const ledger = restored();
  expect(() => ledger.checkDisplaced(rows(2, 3))).not.toThrow();
  expect(() => ledger.checkDisplaced(rows(2))).toThrow("no copy or snapshot has displaced rows");
  const undo = ledger.destroyAllBut(rows(2));
  expect(ledger.displaced()).toEqual(rows(2));
  undo();
  expect(ledger.displaced()).toEqual(rows(2, 3));
});

test("a fault does not excuse a database that starts without its rows", () => {
  const ledger = acknowledge(new Ledger(), 1, 1, 2);
  ledger.destroyAllBut(rows());
  expect(checking(ledger)).toThrow("lacks acknowledged rows: 2");
});

test("a run in which every move fails proves nothing, even if deployments succeed", () => {
  const withMoves = (occurred: number, succeeded: number) => () =>
    requireSuccesses(
      new Map([
        ["deploy", { occurred: 1, succeeded: 1 }],
        ["move", { occurred, succeeded }],
      ]),
    );
  expect(withMoves(3, 0)).toThrow("move failed all 3 times");
  expect(withMoves(3, 1)).not.toThrow();
  expect(withMoves(2, 0)).not.toThrow();
});

test("a failover may lose only the last server's rows from after a known snapshot", async () => {
  const site = new StandbySite({ host: () => ({}) } as unknown as Lab);
  const ack = (id: number, serverMs: number) => ({ id, atMs: 10 * id, serverMs });
  const check = (former: Ack, copiedAtMs: number, ...ids: number[]) => {
    site.sql = async (_name, query) => (query === ROWS_QUERY ? `rows=${ids.join()}` : "0|0");
    return site.checkTakeover("db", former, copiedAtMs);
  };
  site.acks.push(ack(1, 1), ack(2, 1), ack(3, 25), ack(4, 45));
  expect(await check(ack(2, 1), 0, 3).catch(String)).toContain("manifest was unreadable");
  expect(await check(ack(2, 1), 15, 1, 3)).toEqual([ack(2, 1)]);
  expect(await check(ack(3, 25), 35, 1, 3, 4)).toEqual([]);
  expect(await check(ack(3, 25), 35, 3, 4).catch(String)).toContain("row 1 of an earlier server");
});
