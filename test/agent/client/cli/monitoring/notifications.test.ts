/** The commands for destinations and silences, against the real API. */
import { afterAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { parseSeconds } from "../../../../../agent/client/cli/common/duration.ts";
import { startReceiver } from "../../../features/monitoring/notifications/harness.ts";
import { serveCluster } from "../served-cluster.ts";

const cluster = await serveCluster();
const receiver = startReceiver();
afterAll(async () => {
  receiver.stop();
  await cluster.stop();
});

const ADD = "shoal alerts destination add";

test("a destination is added from files, tested, listed, protected from being replaced, and removed", async () => {
  // As Windows PowerShell writes it.
  writeFileSync(join(cluster.dir, "url"), Buffer.from(`\ufeff${receiver.url}/hook\r\n`, "utf16le"));
  writeFileSync(join(cluster.dir, "headers"), "X-One: a: b\r\n\r\nX-Two:c");
  const { stdout, stderr } = await cluster.run(`
    echo t0ken | ${ADD} ops --type webhook --url-file url --token-file - --headers-file headers --stack shpo
    ${ADD} ops --type slack http://127.0.0.1:1
    shoal alerts test
    shoal alerts destination ls
    shoal alerts destination rm ops`);
  expect(stderr).toMatch(/no stack named shpo.*already exists: use --replace/s);
  expect(stdout).toMatch(
    /Delivered to ops from alpha\n.*\nops +webhook +all alerts of shpo +ok .*\nRemoved/,
  );
  expect(receiver.requests.map(({ headers }) => headers.toJSON())).toMatchObject([
    { authorization: "Bearer t0ken", "x-one": "a: b", "x-two": "c" },
  ]);
});

test.each([
  ["http://127.0.0.1:1/s3cret", "Invalid destination name"],
  ["a --url-file - --token-file -", "Only one option"],
  ["a --url-file /dev/null", "it is empty"],
  ["a http://127.0.0.1:1 --header s3cret", 'expected "Name: value"'],
])("destination add %s is rejected", async (args, message) => {
  const { code, stderr } = await cluster.run(`${ADD} --type slack ${args}`);
  expect([code, stderr]).toEqual([1, expect.stringContaining(message)]);
  expect(stderr).not.toContain("s3cret");
});

test("a silence is added, listed and removed", async () => {
  const added = await cluster.run(
    "shoal alerts silence --service shop_web --duration 1d --comment $'a\\e[2Jb' --json",
  );
  const { id, createdAtMs, endsAtMs } = JSON.parse(added.stdout);
  expect(endsAtMs - createdAtMs).toBe(86_400_000);
  const { stdout } = await cluster.run(
    `shoal alerts silences; shoal alerts unsilence ${id.slice(0, 4)}`,
  );
  expect(stdout).toMatch(/service shop_web, stack shop .* a \[2Jb\nRemoved silence/);
  expect(cluster.lab.ports.rows.silences()).toEqual([]);
});

test("durations may count days, and must be whole seconds", () => {
  expect(["90s", "1.5h", "1d12h"].map((text) => parseSeconds("--x", text))).toEqual([
    90, 5_400, 129_600,
  ]);
  for (const text of ["", "5", "-1h", "1500ms", "1w", "h"])
    expect(() => parseSeconds("--x", text)).toThrow("Invalid --x");
});
