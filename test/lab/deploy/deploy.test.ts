/** The `shoal deploy` command itself: its confirmation, dry run, JSON output and refusals. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { openTerminal } from "../../agent/client/cli/terminal.ts";
import { listenWithTls } from "../support/api-listener.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

let lab: Lab;
let dir = "";
let asDeployer: string[] = [];

const command = (...args: string[]) => ["env", "-C", dir, ...asDeployer, DEFAULT_BINARY, ...args];
const deploy = (...args: string[]) => lab.client.tryRun(command("deploy", ...args));
const services = () => lab.host(1).docker("service", "ls", "--format", "{{.Name}} {{.Replicas}}");
const served = async () =>
  /task=(\S+)/.exec(await lab.client.curl(`http://${lab.host(1).address}:8080/`))?.[1];

function writeProject(version: string, more: object = {}): void {
  dir = join(lab.dir, "Shop");
  mkdirSync(dir, { recursive: true });
  const web = { image: "lab:latest", ports: ["8080:80"], environment: { TASK: version }, ...more };
  writeFileSync(join(dir, "compose.yaml"), JSON.stringify({ services: { web } }));
}

/** Runs the command on a terminal until it asks, and returns the screen after it has exited. */
async function answer(key: string, meanwhile?: () => Promise<unknown>): Promise<string> {
  const inner = lab.client.enter(command("deploy", "--stable", "1"));
  using terminal = openTerminal(["sh", "-c", '"$@"; echo "exit $?"; read -r _', "sh", ...inner], {
    columns: 200,
    rows: 50,
  });
  const screenWith = (text: string) =>
    waitFor(`"${text}" on the screen`, () => {
      const screen = terminal.lines().join("\n");
      return screen.includes(text) && screen;
    });
  await screenWith("[y/N]");
  await meanwhile?.();
  terminal.press(key, "Enter");
  return await screenWith("\nexit ");
}

describeLab("shoal deploy", { hosts: 1, tools: ["tmux"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    const credentials = await listenWithTls(lab.host(1), join(lab.dir, "api"));
    await formSwarm(lab);
    asDeployer = await credentials("ci", "--role=deployer", "--stack=shop");
    writeProject("one");
  });

  test("a dry run, a missing --yes and a declined plan change nothing", async () => {
    const dryRun = await deploy("--dry-run");
    expect(dryRun.stdout).toContain("+ service shop_web");
    expect(dryRun.code).toBe(0);
    const unconfirmed = await deploy();
    expect(unconfirmed.stderr).toContain("Pass --yes");
    expect(unconfirmed.code).toBe(1);
    expect(await answer("n")).toMatch(/\+ service shop_web[^]*Cancelled[^]*exit 1/);
    expect(await services()).toBe("");
  });

  test("a confirmed plan is deployed under the directory's name", async () => {
    expect(await answer("y")).toContain("Deployed shop: revision 1 is healthy.\nexit 0");
    expect(await served()).toBe("one");
  });

  test("a plan that is out of date when it is confirmed is not applied", async () => {
    writeProject("two");
    const addLabel = () =>
      lab.host(1).docker("service", "update", "-d", "--label-add", "a=b", "shop_web");
    expect(await answer("y", addLabel)).toMatch(/changed after the plan was shown[^]*exit 1/);
    expect(await served()).toBe("one");
  });

  test("--json prints one object, and an omitted replica count is kept", async () => {
    await lab.host(1).docker("service", "scale", "-d", "shop_web=2");
    const { code, stdout, stderr } = await deploy("--yes", "--json", "--stable", "1");
    expect(code, stderr).toBe(0);
    expect(JSON.parse(stdout)).toMatchObject({
      Name: "shop",
      Plan: { Revision: 2 },
      Stack: { Outcome: "converged" },
    });
    expect(await services()).toBe("shop_web 2/2");
    expect(await served()).toBe("two");
  });

  test("host access is refused before the build, and also in a dry run", async () => {
    writeProject("three", { build: "./missing", volumes: ["/etc:/host"] });
    for (const flag of ["--yes", "--dry-run"]) {
      const { code, stdout } = await deploy(flag, "--json");
      expect((JSON.parse(stdout) as { Error: string }).Error).toContain("host access");
      expect(code).toBe(1);
    }
  });

  test.each(["--canary=0", "--canary=1.5", "--timeout=soon", "--stable=-1"])(
    "%s is refused",
    async (flag) => {
      const { code, stderr } = await deploy("--yes", flag);
      expect(stderr).toContain(`Invalid ${flag.split("=")[0]}`);
      expect(code).toBe(1);
    },
  );
});

const obstacle = await commitObstacle(releaseCommit("0.2.0"));
describeLab(
  "this client with an agent of 0.2.0",
  { hosts: 1, isFullOnly: true, ...(obstacle && { obstacle }) },
  (made) => {
    const shoal = (...args: string[]) =>
      lab.host(1).tryRun(["env", "-C", dir, DEFAULT_BINARY, ...args]);
    beforeAll(async () => {
      lab = made();
      await lab.host(1).install(await buildCommit(releaseCommit("0.2.0")));
      await lab.host(1).startAgent();
      await formSwarm(lab);
    });

    test("shoal deploy asks for an upgrade", async () => {
      writeProject("one");
      const { code, stderr } = await shoal("deploy", "--yes");
      expect(stderr).toContain('is too old for "shoal deploy"');
      expect(code).toBe(1);
    });

    test("shoal stack deploy still works, and notices a crash", async () => {
      const stackDeploy = (name: string) => shoal("stack", "deploy", name, "-c", "compose.yaml");
      expect((await stackDeploy("shop")).code).toBe(0);
      writeProject("two", { ports: [], command: "sh -c 'sleep 3; exit 3'", restart: "no" });
      const { code, stderr } = await stackDeploy("broken");
      expect(stderr).toContain("non-zero exit (3)");
      expect(code).toBe(1);
    });
  },
);
