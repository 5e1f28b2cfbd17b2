import { expect, test } from "bun:test";
import { allocateWithRetry } from "../../../agent/manager/choose-free.ts";
import { ClusterError } from "../../../core/errors.ts";

/** Chooses 1, 2, 3 and so on. Numbers up to `taken` conflict when proposed. */
const numbers = (taken: number) => {
  let asked = 0;
  const choose = async () => {
    asked += 1;
    return asked;
  };
  const take = async (chosen: number) => {
    if (chosen <= taken) throw new ClusterError("failed-precondition", `${chosen} is taken`);
    return `got ${chosen}`;
  };
  return { choose, take, asked: () => asked };
};

test("a conflicting allocation is retried, up to the limit", async () => {
  const { choose, take } = numbers(3);
  expect(await allocateWithRetry(choose, take)).toBe("got 4");
  const endless = numbers(Infinity);
  await expect(allocateWithRetry(endless.choose, endless.take)).rejects.toThrow("100 is taken");
  expect(endless.asked()).toBe(100);
});

test("an exhausted pool fails immediately", async () => {
  let asked = 0;
  const choose = async () => {
    asked += 1;
    throw new ClusterError("failed-precondition", "all in use");
  };
  await expect(allocateWithRetry(choose, async () => {})).rejects.toThrow("all in use");
  expect(asked).toBe(1);
});

test("an error other than a conflict is not retried", async () => {
  const { choose, asked } = numbers(0);
  const take = async () => {
    throw new ClusterError("not-leader", "nobody leads");
  };
  await expect(allocateWithRetry(choose, take)).rejects.toThrow("nobody leads");
  expect(asked()).toBe(1);
});
