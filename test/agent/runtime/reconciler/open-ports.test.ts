import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { readSocketInodes } from "../../../../agent/runtime/reconciler/own-sockets.ts";
import { createPortWatch } from "../../../../agent/runtime/reconciler/port-watch.ts";
import { stepTask } from "../../../../agent/runtime/reconciler/task-step.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { aContainer, aTask } from "./wanted.ts";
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

test.each([
  [1, true],
  [25, undefined],
])(
  "the socket of the last of %d processes with 200 open files is found: %p",
  async (count, isFound) => {
    const files = `for i in $(seq 3 202); do eval "exec $i</dev/null"; done; for i in $(seq 2 ${count}); do cat <&0 & done`;
    const script = `Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
    const { readdirSync, statSync } = require("node:fs");
    const all = readdirSync("/proc/self/fd").map((fd) => statSync("/proc/self/fd/" + fd, { throwIfNoEntry: false }));
    console.log(all.findLast((it) => it?.isSocket()).ino);
    await Bun.stdin.text(); process.exit()`;
    const child = Bun.spawn(
      ["bash", "-c", `${files}; "$0" -e "$1"; wait`, process.execPath, script],
      { stdin: "pipe" },
    );
    try {
      const { value } = await child.stdout.getReader().read();
      expect(readSocketInodes(child.pid)?.has(Number(new TextDecoder().decode(value)))).toBe(
        isFound,
      );
    } finally {
      await child.stdin.end();
      await child.exited;
    }
  },
);

test.each<[string[] | undefined, object]>([
  [["80/tcp", "53/udp", "41234/udp"], { listensOn: [80], udpPorts: [53] }],
  [undefined, {}],
])("after an empty reading on the host's network, %p is reported as %j", (open, expected) => {
  const status = { state: "running" as const, atMs: 0, message: "", listensOn: [] };
  const task = aTask("t1", { serviceLabels: { [STACK_LABEL]: "s" }, status });
  const { containers } = createPortWatch(() => open).poll(
    new Map([["t1", aContainer({ startedAtMs: 0, dockerNetworks: ["host"] })]]),
    new Map([["t1", task]]),
    new Map(),
    1_000,
  );
  const networks = { wantedDockerNetworks: ["host"], missingDockerNetworks: [] };
  const { step } = stepTask("t1", {
    task,
    record: { status },
    container: containers.get("t1"),
    nowMs: 1_000,
    ...networks,
  });
  const { listensOn, udpPorts } =
    step?.type === "report" ? step.record.status : expect.unreachable();
  expect<object>({ listensOn, udpPorts }).toEqual(expected);
});
