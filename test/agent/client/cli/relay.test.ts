import { expect, test } from "bun:test";
import { exitCodeOf } from "../../../../agent/client/cli/project/relay.ts";

const relayed = { isWhole: true, endedAt: "2026-01-01T00:00:05.000Z" };
const exitedAt = (FinishedAt: string) => async () => ({ Running: false, ExitCode: 0, FinishedAt });

test("a command succeeds only if it had exited when its output ended", async () => {
  expect(await exitCodeOf(relayed, exitedAt("2026-01-01T00:00:05.000999Z"))).toBe(0);
  expect(await exitCodeOf(relayed, exitedAt("2026-01-01T00:00:06Z")).catch(String)).toContain(
    "unknown",
  );
});

test("a failed read of the exit code says that the command may have run", async () => {
  const read = () => Promise.reject(new Error("Cannot reach h3"));
  expect(await exitCodeOf(relayed, read).catch(String)).toMatch(/unknown.*Cannot reach h3/);
});

test("a terminal gets the command's bytes unchanged, and its settings back afterwards", async () => {
  const module = Bun.resolveSync("../../../../agent/client/cli/project/relay.ts", import.meta.dir);
  const script = `
    const socket = new (require("node:stream").PassThrough)();
    socket.end("a\\nb");
    await (await import(${JSON.stringify(module)})).relay(socket, () => {});
    process.stdout.write("c\\nd");`;
  let printed = "";
  const { promise: hasEnded, resolve } = Promise.withResolvers<void>();
  await using terminal = new Bun.Terminal({
    data: (_terminal, bytes) => {
      printed += Buffer.from(bytes).toString();
      if (printed.endsWith("d")) resolve();
    },
  });
  expect(await Bun.spawn([process.execPath, "-e", script], { terminal }).exited).toBe(0);
  await hasEnded;
  expect(printed).toBe("a\nbc\r\nd");
});
