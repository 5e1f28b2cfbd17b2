/** The commands, flags, exit codes, environment variables, help topics and scripts of the releases still work. */
import { afterAll, describe, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Command } from "commander";
import { EXIT_CODES } from "../../../agent/client/cli/common/exit-codes.ts";
import { registryAuths } from "../../../agent/client/registry-auth.ts";
import { program } from "../../../agent/main.ts";
import { allCommands, commandPath } from "../../../scripts/reference/cli.ts";
import { VARIABLES } from "../../../scripts/reference/variables.ts";
import { RECORDED, type RecordedFlag } from "./recorded.ts";

const ROOT = join(import.meta.dir, "../../..");
const dir = mkdtempSync(join(tmpdir(), "shoal-compatibility-"));
afterAll(() => rmSync(dir, { recursive: true }));

// The real parser runs, but each action only records that it was reached.
let reached: Command | undefined;
for (const command of allCommands(program)) {
  command.exitOverride().configureOutput({ writeErr: () => {}, writeOut: () => {} });
  if (command.commands.length === 0) command.action(() => void (reached = command));
}

/** Parses a command with its required arguments and flags, followed by `extra`. */
function parse(name: string, extra: readonly string[] = [], argument?: string): Command {
  const recorded = RECORDED.commands[name] ?? expect.unreachable();
  const required = recorded.flags.filter((flag) => flag.isRequired);
  reached = undefined;
  program.parse(
    [
      ...name.split(" "),
      ...Array.from({ length: recorded.arguments }, () => argument ?? recorded.choices?.[0] ?? "1"),
      ...required.flatMap((flag) => spellings(flag)[0] ?? []),
      ...extra,
    ],
    { from: "user" },
  );
  return reached ?? expect.unreachable(`shoal ${name} did not run`);
}

/** Returns the arguments for every combination of the flag's names and values. */
function spellings({ names, values, isList }: RecordedFlag): string[][] {
  if (!values) return names.map((name) => [name]);
  return names.flatMap((name) => values.map((it) => (isList ? [name, it, it] : [name, it])));
}

function optionKey(command: Command, flag: RecordedFlag): string {
  const option = command.options.find(({ long }) => long === flag.names.at(-1));
  return option?.attributeName() ?? expect.unreachable(`${flag.names.join(", ")} is missing`);
}

function run(argv: string[], env: Record<string, string> = {}) {
  const { exitCode, stdout, stderr } = Bun.spawnSync(argv, {
    env: { PATH: process.env["PATH"] ?? "", HOME: dir, ...env },
  });
  return { exitCode, stdout: stdout.toString(), stderr: stderr.toString() };
}

const shoal = (args: string[], env?: Record<string, string>) =>
  run([process.execPath, join(ROOT, "agent/main.ts"), ...args], env);

describe("commands and flags", () => {
  test.each(Object.entries(RECORDED.commands))("shoal %s", (name, { flags, choices = [] }) => {
    expect(commandPath(parse(name))).toBe(`shoal ${name}`);
    for (const choice of choices) expect(parse(name, [], choice).args).toEqual([choice]);
    // Some commands print JSON only for a dry run.
    const hasDryRun = flags.some(({ names }) => names.includes("--dry-run"));
    for (const flag of flags) {
      for (const args of spellings(flag)) {
        const command = parse(
          name,
          hasDryRun && args[0] === "--json" ? [...args, "--dry-run"] : args,
        );
        expect(command.getOptionValueSource(optionKey(command, flag)), args.join(" ")).toBe("cli");
      }
    }
  });

  test.each(["--version", "-V"])("shoal %s", (flag) => {
    expect(shoal([flag]).stdout).toMatch(/^\d+\.\d+\.\d+/);
  });

  test("shoal version --json", () => {
    const fields = Object.keys(JSON.parse(shoal(["version", "--json"]).stdout));
    expect(fields).toEqual(expect.arrayContaining(["version", "commit", "level"]));
  });

  test("control: an unknown flag or value is rejected", () => {
    expect(() => parse("status", ["--removed"])).toThrow("unknown option");
    expect(() => parse("agent", ["--log-level", "removed"])).toThrow("is invalid");
  });
});

test("the exit codes keep their values", () => {
  expect(EXIT_CODES).toMatchObject(RECORDED.exitCodes);
});

describe("environment variables", () => {
  // test/scripts/reference.test.ts checks that VARIABLES lists exactly the variables in the product's source.
  test.each(RECORDED.variables)("%s is read", (variable) => {
    expect(Object.keys(VARIABLES)).toContain(variable);
  });

  const flags = RECORDED.commands["agent"]?.flags ?? [];
  const variables = flags.flatMap((flag) =>
    flag.variable ? [[flag.variable, flag] as const] : [],
  );

  test.each(variables)("%s sets its agent flag", (variable, flag) => {
    const [value = ""] = flag.values ?? [];
    process.env[variable] = value;
    try {
      const agent = parse("agent");
      const key = optionKey(agent, flag);
      expect([agent.getOptionValueSource(key), agent.getOptionValue(key)]).toEqual(["env", value]);
    } finally {
      delete process.env[variable];
    }
  });

  test("DOCKER_HOST and DOCKER_CERT_PATH select the endpoint and its certificates", () => {
    // The directory has no certificates, so the command fails before it connects.
    const certs = join(dir, "certs");
    const env = { DOCKER_HOST: "tcp://127.0.0.1:1", DOCKER_CERT_PATH: certs };
    expect(shoal(["events"], env).stderr).toContain(certs);
  });

  test("DOCKER_CONFIG selects the registry credentials", () => {
    const auths = { "registry.example": { auth: btoa("user:password") } };
    writeFileSync(join(dir, "config.json"), JSON.stringify({ auths }));
    const found = registryAuths(["registry.example/app"], { DOCKER_CONFIG: dir });
    expect(Object.keys(found)).toEqual(["registry.example"]);
  });
});

describe("help topics", () => {
  test.each(RECORDED.helpTopics)("shoal help %s", (topic) => {
    const { exitCode, stdout } = shoal(["help", topic]);
    expect(exitCode).toBe(0);
    expect(stdout).toMatch(/^# \w/m);
  });

  test("control: an unknown topic fails", () => {
    expect(shoal(["help", "removed"]).exitCode).toBe(1);
  });
});

describe("scripts", () => {
  test.each(RECORDED.scripts)("%s exists", (path) => {
    const { mode, size } = statSync(join(ROOT, path));
    expect(size).toBeGreaterThan(0);
    if (!path.endsWith(".ts")) expect(mode & 0o111).not.toBe(0);
  });

  test("package.json has the npm scripts", () => {
    const { scripts } = JSON.parse(readFileSync(join(ROOT, "package.json"), "utf8"));
    expect(Object.keys(scripts)).toEqual(expect.arrayContaining(RECORDED.npmScripts));
  });

  // The installer reads its flags in order and exits at --help, before it changes anything.
  const install = (flag: string) =>
    run([join(ROOT, "scripts/install.sh"), ...flag.split(" "), "--help"]).exitCode;

  test.each(RECORDED.installerFlags)("install.sh accepts %s", (flag) => {
    expect(install(flag)).toBe(0);
  });

  test("control: install.sh rejects an unknown flag", () => {
    expect(install("--removed")).toBe(1);
  });
});
