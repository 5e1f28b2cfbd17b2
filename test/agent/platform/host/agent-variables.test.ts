import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { program } from "../../../../agent/main.ts";
import {
  ignoredVariables,
  normalizeVariables,
} from "../../../../agent/platform/host/agent-variables.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-settings-"));
afterAll(() => rmSync(dir, { recursive: true }));
const settings = program.commands.find((command) => command.name() === "agent")?.options ?? [];
const oddPath = join(dir, "key #1");
writeFileSync(oddPath, "");

test.each<[Record<string, string>, Record<string, string>]>([
  [{ SHOAL_LOG_LEVEL: "", SHOAL_API_LISTEN: "# later", SHOAL_TLSKEY: "" }, {}],
  [{ SHOAL_LOG_LEVEL: "DEBUG # for now" }, { SHOAL_LOG_LEVEL: "debug" }],
  [{ SHOAL_CLUSTER_PEERS: "A,b# quoted" }, { SHOAL_CLUSTER_PEERS: "A,b" }],
  [{ SHOAL_TLSKEY: "/Key#1 # new" }, { SHOAL_TLSKEY: "/Key#1" }],
  [{ SHOAL_TLSKEY: oddPath }, { SHOAL_TLSKEY: oddPath }],
  [
    { SHOAL_API_LISTEN: "tcp://:1", SHOAL_TLSKEY: "" },
    { SHOAL_API_LISTEN: "tcp://:1", SHOAL_TLSKEY: "" },
  ],
])("%j is read as %j", (written, expected) => {
  const env = { ...written };
  normalizeVariables(settings, env);
  expect(env).toEqual(expected);
});

test.each([
  ["export", Buffer.from("export SHOAL_LOG_LEVEL=debug\n")],
  ["a byte order mark", Buffer.from("\uFEFFSHOAL_LOG_LEVEL=debug\n")],
  ["UTF-16", Buffer.from("\uFEFFSHOAL_MESH_BACKEND=\r\nSHOAL_LOG_LEVEL=debug\r\n", "utf16le")],
])("a setting that systemd drops because of %s gets a warning", (_title, bytes) => {
  const path = join(dir, "agent.env");
  writeFileSync(path, bytes);
  expect(ignoredVariables(settings, {}, path)).toEqual([
    expect.stringContaining("Ignored SHOAL_LOG_LEVEL in"),
  ]);
  expect(ignoredVariables(settings, { SHOAL_LOG_LEVEL: "debug" }, path)).toEqual([]);
});

test("the agent accepts such values, and warns of a misspelled name", () => {
  const env = {
    SHOAL_LOG_LEVEL: "WARN # quiet",
    SHOAL_API_LISTEN: "",
    SHOAL_MESH_BAKEND: "ipvs",
    SHOAL_BUILDER: "local",
  };
  const main = join(import.meta.dir, "../../../../agent/main.ts");
  const paths = ["data-dir", "socket", "engine"].map((name) => `--${name}=${join(dir, name)}`);
  // The incomplete TLS flags end the agent before it changes anything on this host.
  const { stdout, stderr } = Bun.spawnSync(
    [process.execPath, main, "agent", ...paths, "--tlskey=key"],
    { env },
  );
  const output = `${stdout.toString()}${stderr.toString()}`;
  expect(output.match(/Ignored the variable \w+/g)).toEqual([
    "Ignored the variable SHOAL_MESH_BAKEND",
  ]);
  expect(output).toContain("require --api-listen");
});
