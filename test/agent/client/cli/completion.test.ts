import { afterAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import net from "node:net";
import { join } from "node:path";
import { complete, type NameLookup } from "../../../../agent/client/cli/completion.ts";
import { program } from "../../../../agent/main.ts";
import { commandPath, documentedCommands } from "../../../../scripts/reference/cli.ts";
import { serveCluster } from "./served-cluster.ts";
import { openTerminal } from "./terminal.ts";

const cluster = await serveCluster();
afterAll(() => cluster.stop());

/** Returns one name that shows how it was looked up, and one that a shell would interpret. */
const lookUp: NameLookup = async (kind, { host, context }, stack) => [
  [kind, stack, host, context].filter(Boolean).join("-"),
  "$(id)",
];
async function offered(line: string): Promise<string[] | string> {
  const completion = await complete(program, line.split(" ").slice(1), lookUp);
  return completion.kind === "words" ? completion.words.map(({ word }) => word) : completion.kind;
}

test("every command and its options are offered, and no hidden ones", async () => {
  for (const command of documentedCommands(program)) {
    const path = commandPath(command);
    expect(await offered(path)).toContain(command.name());
    const flags = command.options.filter(({ hidden }) => !hidden).map(({ long }) => long);
    expect(await offered(`${path} --`)).toEqual([...flags, "--help"] as string[]);
  }
  expect(await offered("shoal wip")).toEqual([]);
});

test.each([
  ["shoal api-certs --role d", ["deployer"]],
  ["shoal api-certs --role=d", ["deployer"]],
  ["shoal api-certs --stack ", ["stack"]],
  ["shoal api-certs ", "directories"],
  ["shoal completion ", ["bash", "zsh", "fish"]],
  ["shoal help secu", ["security"]],
  ["shoal help stack lo", ["logs"]],
  ["shoal stack plan -c ", "files"],
  ["shoal stack plan -c a.yaml --js", ["--json"]],
  ["shoal stack plan -c a.yaml --json ", ["stack"]],
  ["shoal stack logs --tail 5 shop web ", ["service-shop"]],
  ["shoal -H m1 why ", ["service-m1"]],
  ["shoal node retire --context=prod ", ["node-prod"]],
  ["shoal slots move db 1 --node ", ["node"]],
  ["shoal why web ", []],
  ["shoal nope ", []],
])("%s", async (line, expected) => {
  expect(await offered(line)).toEqual(expected);
});

test("a cluster that does not respond gives no names and no error", async () => {
  const silent = net.createServer(() => undefined).listen(join(cluster.dir, "silent.sock"));
  const result = await cluster.run("shoal __complete -- why --socket silent.sock ''");
  silent.close();
  expect(result).toEqual({ code: 0, stdout: "words\n", stderr: "" });
});

mkdirSync(join(cluster.dir, "certs-dir"));
writeFileSync(join(cluster.dir, "compose-file.yaml"), "");
const SHELLS = {
  bash: ["bash --norc", "source <(shoal completion bash)"],
  zsh: ["zsh -f", "autoload compinit; compinit -u -D; source <(shoal completion zsh)"],
  fish: ["fish --no-config", "set fish_autosuggestion_enabled 0; shoal completion fish | source"],
};

test.each(Object.entries(SHELLS))(
  "%s completes a typed line",
  async (_name, [shell = "", setup = ""]) => {
    const { DOCKER_HOST, ...rest } = cluster.env;
    const env = Object.entries(rest).map(([name, value]) => `${name}=${value}`);
    using terminal = openTerminal(["env", "-C", cluster.dir, ...env, ...shell.split(" ")], {
      columns: 250,
      rows: 50,
    });
    terminal.type(`${setup}; echo loaded$HOME\n`);
    await terminal.waitFor(`loaded${cluster.dir}`);
    for (const [typed = "", added] of [
      ["shoal rebal", "ance"],
      ["shoal api-certs --role=dep", "loyer"],
      ["shoal api-certs certs-", "dir/"],
      ["shoal stack plan -c compose-f", "ile.yaml"],
      ["shoal backup --output=compose-f", "ile.yaml"],
      [`shoal -H ${DOCKER_HOST} stack logs sh`, "op"],
      [`shoal stack logs --host=${DOCKER_HOST} shop w`, "eb"],
    ]) {
      terminal.type(`${typed}\t`);
      expect((await terminal.waitFor(`${typed}${added}`)).at(-1)).toEndWith(`${typed}${added}`);
      terminal.press("C-u");
    }
  },
);
