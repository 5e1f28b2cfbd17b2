import { expect, test } from "bun:test";
import { createAskManagers } from "../../../agent/manager/ask-managers.ts";

test("a request from a node outside a cluster fails with that reason", async () => {
  const ask = createAskManagers({ pool: () => undefined, isStopping: () => false });
  const asked = ask("cluster-status", {}, 1_000, [{ nodeId: "n1", addr: "192.0.2.1:2377" }]);
  expect(await asked.catch(String)).toContain("This node is not part of a cluster");
});
