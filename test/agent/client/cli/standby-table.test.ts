import { expect, spyOn, test } from "bun:test";
import { printWithStandbys } from "../../../../agent/client/cli/volumes/standby-table.ts";

test("the column STANDBY comes last, and only with a standby copy", () => {
  using out = spyOn(process.stdout, "write").mockReturnValue(true);
  using err = spyOn(process.stderr, "write").mockReturnValue(true);
  const Node = { ID: "n3", Hostname: "h3" };
  const Standby = { State: "late", Node, AgeSeconds: 90, Reason: "the pool is full" } as const;
  printWithStandbys(["SLOT"], [["db-1"]], [{ Name: "db-1" }]);
  printWithStandbys(["SLOT"], [["db-1"], ["db-2"]], [{ Name: "db-1", Standby }, { Name: "db-2" }]);
  expect(out.mock.calls.map(([text]) => String(text).replace(/ +/g, " "))).toEqual([
    "SLOT\ndb-1\n",
    "SLOT STANDBY\ndb-1 late (h3, 1m30s old)\ndb-2 -\n",
  ]);
  expect(err.mock.calls).toEqual([["Standby of db-1 is late: the pool is full\n"]]);
});
