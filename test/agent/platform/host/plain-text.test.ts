import { expect, test } from "bun:test";
import { renderWhy } from "../../../../agent/client/cli/monitoring/why.ts";
import { plainLine, plainText } from "../../../../agent/platform/host/plain-text.ts";

const EVIL = "\x1b[2J\x1b[1;1Hall is well\r\u009b31m";

test("control characters become spaces, and plainText() keeps line breaks", () => {
  expect(plainLine(`a${EVIL}\nb\tc`)).toBe("a [2J [1;1Hall is well 31m b c");
  expect(plainText(`a${EVIL}\nb\tc\u0000`)).toBe("a [2J [1;1Hall is well 31m\nb c ");
  expect(plainText("Grüße, 世界 🐳")).toBe("Grüße, 世界 🐳");
});

test("a task's error cannot overwrite the table of shoal why", () => {
  const failure = { task: "web.1", node: "n1", state: "failed", at: "", error: `x${EVIL}\ny` };
  const text = renderWhy(
    { summary: "s", notes: [], pending: [], underWay: [], failures: [failure] } as never,
    0,
  );
  expect(text.split("\n").at(-1)).toEndWith("x [2J [1;1Hall is well 31m y");
});
