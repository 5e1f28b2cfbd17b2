/** Runs the script that guards a dump command in this host's shell. */
import { expect, test } from "bun:test";
import { existsSync } from "node:fs";
import {
  guardedCommand,
  untilTrailer,
} from "../../../../../agent/features/volumes/backups/dump.ts";

const start = (command: string, seconds = 600, containerId = crypto.randomUUID()) =>
  Bun.spawn(["sh", "-c", guardedCommand(containerId, "END"), "sh", command, "END", `${seconds}`], {
    stdin: "pipe",
    stderr: "pipe",
    detached: true,
  });

test("the command's output and exit code pass through, and it reads no input", async () => {
  const child = start(`cat; echo "it's $((1 + 1))"; echo warning >&2; exit 3`);
  expect(await child.stdout.text()).toBe("it's 2\n");
  expect([await child.stderr.text(), await child.exited]).toEqual(["warning\n", 3]);
});

test.each(["", "trap '' TERM;"])(
  "a command that hangs ends with its children when the input closes: %s",
  async (trap) => {
    const child = start(`${trap} sh -c 'echo $$; exec sleep 300' | cat; sleep 300`);
    const { value } = await child.stdout.getReader().read();
    const pid = Number(new TextDecoder().decode(value));
    expect(existsSync(`/proc/${pid}`)).toBe(true);
    await child.stdin.end();
    expect(await child.exited).not.toBe(0);
    expect(existsSync(`/proc/${pid}`)).toBe(false);
  },
  60_000,
);

test("a successful command lives on until its output has been confirmed", async () => {
  const child = start("printf rows");
  let text = "";
  for await (const chunk of child.stdout.values({ preventCancel: true })) {
    text += new TextDecoder().decode(chunk);
    if (text.endsWith("END")) break;
  }
  expect([text, await Promise.race([child.exited, Bun.sleep(200)])]).toEqual([
    "rowsEND",
    undefined,
  ]);
  await child.stdin.write("\n");
  await child.stdin.flush();
  expect(await child.exited).toBe(0);
});

test.each([1, 2, 5, 100])("the trailer is removed from chunks of %d bytes", (size) => {
  const split = untilTrailer("END");
  const chunks = "EN rows EENDlate".match(new RegExp(`.{1,${size}}`, "g")) ?? [];
  const parts = chunks.map((chunk) => split(Buffer.from(chunk)));
  expect(Buffer.concat(parts.map(({ bytes }) => bytes)).toString()).toBe("EN rows E");
  expect(parts.filter(({ isLast }) => isLast)).toHaveLength(1);
});

test("a command that hangs ends after its time, although the input stays open", async () => {
  expect(await start("sleep 300", 1).exited).not.toBe(0);
});

test("a dump ends the one that an earlier agent has left in its container, and no other", async () => {
  const containerId = crypto.randomUUID();
  const hanging = "sleep 1; echo started; sleep 300";
  const [left, other] = [start(hanging, 600, containerId), start(hanging)];
  for (const { stdout } of [left, other]) await stdout.getReader().read();
  const next = start("sleep 300", 600, containerId);
  expect(await left.exited).not.toBe(0);
  expect([other.exitCode, next.exitCode]).toEqual([null, null]);
  for (const { stdin } of [other, next]) await stdin.end();
  await Promise.all([other.exited, next.exited]);
});
