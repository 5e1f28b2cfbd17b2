import { expect, test } from "bun:test";
import { readOpenPorts } from "../../../../agent/runtime/reconciler/open-ports.ts";

test("a process that has exited has no open ports, rather than unknown ones", async () => {
  const child = Bun.spawn(["true"]);
  await child.exited;
  expect(readOpenPorts(child.pid)).toEqual([]);
});
