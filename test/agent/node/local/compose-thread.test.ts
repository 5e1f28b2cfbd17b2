import { afterEach, describe, expect, test } from "bun:test";
import { Worker } from "node:worker_threads";
import {
  type ComposeThread,
  createComposeThread,
} from "../../../../agent/node/local/compose-thread.ts";
import { spawnWorker } from "../../../../agent/spawn-workers.ts";
import { failureOf } from "../../../net/rpc/identities.ts";

let spawned: Worker[] = [];
let thread: ComposeThread;
const start = (deadlineMs: number, idleMs = 60_000, make = () => spawnWorker("compose")) => {
  const spawn = () => {
    const worker = make();
    spawned.push(worker);
    return worker;
  };
  thread = createComposeThread(spawn, { deadlineMs, idleMs });
};
afterEach(async () => {
  await thread.close();
  spawned = [];
});

const input = (text: string) => ({
  stack: "s",
  files: [{ name: "compose.yaml", text }],
  env: {},
  contents: {},
});
const SMALL = "services:\n  a:\n    image: x\n";
/** A megabyte of labels, which takes seconds to read. */
const LARGE = `${SMALL}    labels:\n${Array.from({ length: 35_000 }, (_, i) => `      label${i}: "${i}"\n`).join("")}`;

describe("createComposeThread()", () => {
  test("parses files in sequence in one thread, and passes errors through", async () => {
    start(60_000);
    const results = await Promise.all([
      thread.read(input(SMALL)),
      failureOf(thread.read(input("services: [\n"))),
      thread.read(input(SMALL)),
    ]);
    expect(results[0].model.services.map(({ Name }) => Name)).toEqual(["s_a"]);
    expect(results[1]).toMatchObject({ code: "invalid-argument" });
    expect(results[1].message).toStartWith("compose.yaml:2:1: invalid YAML: ");
    expect(results[2]).toEqual(results[0]);
    expect(spawned).toHaveLength(1);
  });

  test("does not block the main thread while it parses a large file", async () => {
    start(60_000);
    let isDone = false;
    const read = thread.read(input(LARGE)).finally(() => {
      isDone = true;
    });
    let turns = 0;
    while (!isDone) {
      await Bun.sleep(1);
      turns += 1;
    }
    const { model } = await read;
    const labels = model.services[0]?.TaskTemplate.ContainerSpec.Labels ?? {};
    // The stack's own label adds one.
    expect(Object.keys(labels)).toHaveLength(35_001);
    // The event loop would have run only once if the file had been parsed on this thread.
    expect(turns).toBeGreaterThan(20);
  });

  test("terminates a thread that times out, and starts another for the next file", async () => {
    start(50, 60_000, () => new Worker(new URL("../stuck-worker-entry.ts", import.meta.url)));
    const failures = await Promise.all([
      failureOf(thread.read(input(SMALL))),
      failureOf(thread.read(input(SMALL))),
    ]);
    for (const { message } of failures) {
      expect(message).toStartWith("Cannot read the compose files: parsing took more than 0.05 s");
    }
    expect(spawned).toHaveLength(2);
  });

  test("stops its thread when idle", async () => {
    start(60_000, 1);
    await thread.read(input(SMALL));
    const [worker] = spawned;
    await new Promise<void>((resolve) => worker?.once("exit", () => resolve()));
    expect((await thread.read(input(SMALL))).model.services).toHaveLength(1);
  });
});
