import { expect, test } from "bun:test";
import { createSerialQueue } from "../../../../agent/platform/host/serial-queue.ts";

test("changes run in order, even after a failure", async () => {
  const inTurn = createSerialQueue(60_000);
  const seen: string[] = [];
  const change = (name: string) =>
    inTurn(async () => {
      seen.push(`${name} begins`);
      await Bun.sleep(1);
      seen.push(`${name} ends`);
      if (name === "b") throw new Error("no");
      return name;
    });
  const results = await Promise.allSettled(["a", "b", "c"].map(change));
  expect(results.map(({ status }) => status)).toEqual(["fulfilled", "rejected", "fulfilled"]);
  expect(seen).toEqual(["a", "b", "c"].flatMap((name) => [`${name} begins`, `${name} ends`]));
});

test("a hung change delays the next only until the timeout", async () => {
  const inTurn = createSerialQueue(5);
  void inTurn(() => new Promise(() => undefined));
  expect(await inTurn(async () => "next")).toBe("next");
});
