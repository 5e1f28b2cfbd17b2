import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { readOpenPorts } from "../../../../agent/runtime/reconciler/open-ports.ts";

test("a process that has exited has no open ports, rather than unknown ones", async () => {
  const child = Bun.spawn(["true"]);
  await child.exited;
  expect(readOpenPorts(child.pid)).toEqual([]);
});

// Entering a network namespace needs root.
test.skipIf(process.getuid?.() !== 0)(
  "on the host's network, only the ports of a process and its children count",
  async () => {
    const directory = mkdtempSync(`${tmpdir()}/shoal-ports-`);
    const other = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
    const script = `const socket = { data() {} };
    Bun.listen({ unix: "${directory}/s", socket });
    console.log(Bun.listen({ hostname: "127.0.0.1", port: 0, socket }).port);
    await Bun.stdin.text(); process.exit()`;
    const child = Bun.spawn(["sh", "-c", '"$0" -e "$1"; true', process.execPath, script], {
      stdin: "pipe",
    });
    try {
      const { value } = await child.stdout.getReader().read();
      const own = `${Number(new TextDecoder().decode(value))}/loopback`;
      expect(readOpenPorts(child.pid, true)).toEqual([own]);
      expect(readOpenPorts(child.pid)).toEqual(
        expect.arrayContaining([own, `${other.port}/loopback`, "0/unix"]),
      );
    } finally {
      await child.stdin.end();
      await child.exited;
      other.stop();
      rmSync(directory, { recursive: true });
    }
  },
);
