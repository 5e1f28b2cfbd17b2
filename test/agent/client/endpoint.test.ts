/** Endpoint selection. Mock servers record which endpoint `shoal` and `docker` call. */
import { afterAll, beforeEach, describe, expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type EndpointFlags, resolveEndpoint } from "../../../agent/client/endpoint.ts";

const MAIN = join(import.meta.dir, "../../../agent/main.ts");
const dir = mkdtempSync(join(tmpdir(), "shoal-endpoint-"));
const config = join(dir, "config");
const socket = (name: string) => join(dir, `${name}.sock`);
const url = (name: string) => `unix://${socket(name)}`;
const local = { shoal: socket("local"), engines: [socket("engine")] };

let called: string[] = [];
const servers = ["local", "engine", "current", "named", "env", "flag"].map((name) =>
  Bun.serve({
    unix: socket(name),
    fetch: () => {
      called.push(name);
      return Response.json({ message: `reached ${name}` }, { status: 500 });
    },
  }),
);
afterAll(async () => {
  await Promise.all(servers.map((server) => server.stop(true)));
  rmSync(dir, { recursive: true });
});

const pem = (text: string) => `-----BEGIN X-----\n${text}\n-----END X-----\n`;

function write(path: string, content: unknown): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, typeof content === "string" ? content : JSON.stringify(content));
}
function addContext(name: string, docker: object, tlsFiles: string[] = []): void {
  const id = createHash("sha256").update(name).digest("hex");
  write(join(config, "contexts/meta", id, "meta.json"), {
    Name: name,
    Metadata: {},
    Endpoints: { docker },
  });
  for (const file of tlsFiles)
    write(join(config, "contexts/tls", id, "docker", `${file}.pem`), pem(file));
}
beforeEach(() => {
  called = [];
  rmSync(config, { recursive: true, force: true });
  write(join(config, "config.json"), { currentContext: "current" });
  for (const name of ["current", "named"]) addContext(name, { Host: url(name) });
});

const resolve = (flags: EndpointFlags, env = {}) =>
  resolveEndpoint(flags, { HOME: dir, DOCKER_CONFIG: config, ...env }, local);

async function run(command: string[], env = {}) {
  const child = Bun.spawn(command, {
    cwd: dir,
    env: { PATH: process.env["PATH"], HOME: dir, DOCKER_CONFIG: config, ...env },
    stdout: "pipe",
    stderr: "pipe",
  });
  const [stdout, stderr, code] = await Promise.all([
    child.stdout.text(),
    child.stderr.text(),
    child.exited,
  ]);
  return { stdout, stderr, code };
}
const shoal = (line: string, env = {}) => run([process.execPath, MAIN, ...line.split(" ")], env);

describe("precedence", () => {
  const cases: [string, string[], Record<string, string>][] = [
    ["current", [], { DOCKER_HOST: "", DOCKER_CONTEXT: "" }],
    ["named", [], { DOCKER_CONTEXT: "named" }],
    ["env", [], { DOCKER_HOST: url("env"), DOCKER_CONTEXT: "named" }],
    ["named", ["-c", "named"], { DOCKER_HOST: url("env") }],
    ["env", ["--context", "default"], { DOCKER_HOST: url("env") }],
    ["flag", ["-H", url("flag")], { DOCKER_HOST: url("env"), DOCKER_CONTEXT: "named" }],
  ];
  test.each(cases)("shoal calls %s with %j", async (expected, flags, env) => {
    await shoal([...flags, "status"].join(" "), env);
    expect(called).toEqual([expected]);
  });
  test.skipIf(Bun.which("docker") === null).each(cases)(
    "docker calls %s with %j",
    async (expected, flags, env) => {
      await run(["docker", ...flags, "ps"], env);
      expect([...new Set(called)]).toEqual([expected]);
    },
  );
  test("--socket overrides everything, even an unusable selection", async () => {
    const { stderr } = await shoal(`--context gone stack rm shop --socket ${socket("flag")}`, {
      DOCKER_HOST: "nonsense://",
    });
    expect(stderr).toBe("reached flag\n");
  });
});

describe("commands", () => {
  write(join(dir, "stack.yaml"), "services: {web: {image: app}}");
  const target = `Target: ${url("current")} (Docker context "current")\n`;
  test.each([
    "why web",
    "events",
    "net doctor",
    "backup",
    "slots ls db",
    "stack ls",
    "stack show shop",
    "stack plan -c stack.yaml shop",
    "stack rollback --plan shop",
  ])("%s follows the context", async (line) => {
    expect(await shoal(line)).toEqual({ code: 1, stdout: "", stderr: "reached current\n" });
  });
  test.each([
    "stack rm shop",
    "stack deploy -c stack.yaml shop",
    "stack rollback shop",
    "slots move db 1",
    "slots forget db 1",
    "vault rotate",
    "upgrade --to stack.yaml",
    "top",
    "ui",
  ])("%s follows the context and names it first", async (line) => {
    expect(await shoal(line)).toEqual({
      code: 1,
      stdout: "",
      stderr: `${target}reached current\n`,
    });
  });
  test.each([
    "restore missing.backup",
    `wipe --data-dir ${dir}/data --engine ${socket("engine")}`,
    `-H ${url("flag")} host-socket --release --engine ${socket("engine")} --socket ${socket("local")}`,
  ])("%s does not act locally while another endpoint is selected", async (line) => {
    const { code, stderr } = await shoal(line);
    expect(stderr).toContain("acts only on this host");
    expect([code, called]).toEqual([1, []]);
  });
  test("subcommands keep their own --host, and --version", async () => {
    expect((await shoal("api-certs certs --host m1")).stdout).toBe("certs/server-m1\n");
    expect(await shoal("stack ls --version")).toEqual(await shoal("--version"));
  });
});

describe("resolveEndpoint()", () => {
  const localShoal = { target: { type: "unix", path: local.shoal } } as const;

  test("uses this host's shoal by default and in place of this host's engine", () => {
    symlinkSync(socket("engine"), socket("link"));
    expect(resolve({}, { DOCKER_CONFIG: join(dir, "none") })).toEqual(localShoal);
    expect(resolve({ context: "default" })).toEqual(localShoal);
    for (const name of ["local", "engine", "link"]) {
      expect(resolve({}, { DOCKER_HOST: url(name) })).toEqual(localShoal);
    }
  });

  test("keeps docker.sock in a container that has no other socket", () => {
    const { target } = resolveEndpoint(
      { host: url("engine") },
      {},
      { ...local, shoal: socket("none") },
    );
    expect(target).toEqual({ type: "unix", path: socket("engine") });
  });

  test("reads TLS material from the context, DOCKER_CERT_PATH or the configuration directory", () => {
    const tls = { ca: pem("ca"), cert: pem("cert"), key: pem("key"), rejectUnauthorized: true };
    addContext("tls", { Host: "tcp://m1:2376" }, ["ca", "cert", "key"]);
    expect(resolve({ context: "tls" }, { DOCKER_CERT_PATH: "/none" }).target).toEqual({
      type: "tcp",
      host: "m1",
      port: 2_376,
      tls,
    });
    addContext("skip", { Host: "tcp://m1:2376", SkipTLSVerify: true }, ["cert", "key"]);
    expect(resolve({ context: "skip" }).target).toMatchObject({
      tls: { rejectUnauthorized: false },
    });
    for (const file of ["ca", "cert", "key"]) write(join(config, `${file}.pem`), pem(file));
    expect(resolve({ host: " m1 " }).target).toEqual({ type: "tcp", host: "m1", port: 2_375, tls });
    expect(resolve({ host: "tcp://[fd00::1]:9" }).target).toMatchObject({
      host: "fd00::1",
      port: 9,
    });
    expect(() => resolve({ host: "m1" }, { DOCKER_CERT_PATH: "/none" })).toThrow("/none/ca.pem");
    for (const text of ["\n", "/builds/key", pem("key").replaceAll("\n", " ")]) {
      write(join(config, "key.pem"), text);
      expect(() => resolve({ host: "m1" }, { DOCKER_CERT_PATH: config })).toThrow("key.pem is ");
    }
    write(join(config, "key.pem"), pem("key"));
  });

  test.each([
    '\uFEFF{"currentContext": "named"}\r\n',
    '{"CurrentContext": "named", "auths": {"unrelated": 5}}',
  ])("reads the current context from %j", (text) => {
    write(join(config, "config.json"), text);
    expect(resolve({}).target).toEqual({ type: "unix", path: socket("named") });
  });

  test("never falls back to this host when the selection is unusable", () => {
    addContext("plain", { Host: "tcp://m1:2375" });
    addContext("hostless", {});
    expect(() => resolve({ context: "gone" })).toThrow(
      'Docker context "gone": the context does not exist',
    );
    expect(() => resolve({ context: "plain" })).toThrow("requires a client certificate");
    expect(() => resolve({ context: "hostless" })).toThrow("has no Docker endpoint");
    expect(() => resolve({ context: "named", host: "m1" })).toThrow("both --host and --context");
    expect(() => resolve({ context: "" })).toThrow("--context: its value is empty");
    for (const host of ["https://m1", "tcp://m1:70000", "tcp://m1:1/path", "fd://"]) {
      expect(() => resolve({ host })).toThrow(`"${host}" of --host`);
    }
    write(join(config, "config.json"), '{"currentContext": "named",');
    expect(() => resolve({})).toThrow("config.json: it is not valid JSON");
  });
});
