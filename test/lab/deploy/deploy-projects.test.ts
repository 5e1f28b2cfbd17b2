/** Real programs keep their data and serve through an update, a rollback and a reboot. */
import { reasonOf } from "../../../core/errors.ts";
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { writeFiles } from "../../agent/client/project/project-dir.ts";
import { buildArtifact, importImage } from "../support/apps/images.ts";
import { APPS, type App } from "../support/apps/projects.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { oneAtATime } from "../support/one-at-a-time.ts";

const LAB = { hosts: 2, agents: true, tools: ["apt-get", "dpkg-deb"], isFullOnly: true };
const POLL = { intervalMs: 1_000, timeoutMs: 180_000 };
let lab: Lab;
const rows: string[] = [];

const shoal = (name: string, ...args: string[]) =>
  lab
    .host(1)
    .run(["env", `--chdir=${join(lab.dir, name)}`, "shoal", ...args], { timeoutMs: 400_000 });
// A user may run only two builds on a node at once.
const inTurn = oneAtATime();
const deploy = (name: string) =>
  inTurn(() => shoal(name, "deploy", "--yes", "--builder", "cluster"));
const eachApp = (work: (name: string, app: App) => Promise<unknown>) =>
  Promise.all(Object.entries(APPS).map(([name, app]) => work(name, app)));

/** Waits until the application serves the setting and all rows, and then adds a row. */
async function expectServing(setting: string, row: string): Promise<void> {
  await eachApp(async (name, { service, read, write, setting: [, show] }) => {
    const sh = (script: string) =>
      lab.host(1).docker("exec", `${name}_${service}.1`, "sh", "-ec", script, "sh", row);
    await waitFor(`${name} with ${setting}`, async () => (await sh(show)) === setting, POLL);
    if (rows.length > 0)
      expect(await waitFor(`the rows of ${name}`, () => sh(read), POLL), name).toBe(
        rows.join("\n"),
      );
    await sh(write);
  });
  rows.push(row);
}

describeLab("Compose projects of real programs", LAB, (made) => {
  beforeAll(async () => {
    lab = made();
    const { path } = await buildArtifact("web");
    await Promise.all([
      ...lab.hosts.map((host) => importImage(host, path, ["web"])),
      formSwarm(lab, "worker"),
    ]);
  });

  test("they start", async () => {
    await eachApp((name, { files }) => {
      writeFiles(join(lab.dir, name), files);
      return deploy(name);
    });
    await expectServing("1111", "a");
  });

  test("an update brings a changed file", async () => {
    await eachApp((name, { files, setting: [file] }) => {
      const text = files[file];
      if (typeof text === "string")
        writeFiles(join(lab.dir, name), { [file]: text.replace("1111", "2222") });
      return deploy(name);
    });
    await expectServing("2222", "b");
  });

  test("a rollback takes it back", async () => {
    await eachApp((name) => shoal(name, "stack", "rollback", name));
    await expectServing("1111", "c");
  });

  test("an external volume is not created", async () => {
    const app = { image: "lab:latest", restart: "no", volumes: ["data:/data"] };
    const project = { services: { app }, volumes: { data: { external: true, name: "typo" } } };
    writeFiles(join(lab.dir, "external"), { "compose.yaml": JSON.stringify(project) });
    expect(await deploy("external").catch(reasonOf)).toContain(
      "external volume typo does not exist",
    );
    await Promise.all(lab.hosts.map((host) => host.engine("volume", "create", "typo")));
    await deploy("external");
    await shoal("external", "stack", "rm", "external");
  });

  test("an update that breaks another service's health check is rolled back", async () => {
    const write = (page: string) => {
      const command = ["sh", "-c", `mkdir /w; touch /w/${page}; exec httpd -f -h /w`];
      const healthcheck = { test: "timeout 2 wget -qO- db/ok", interval: "5s", retries: 4 };
      const base = { image: "lab:latest", init: true };
      const services = {
        db: { ...base, command },
        app: { ...base, healthcheck, depends_on: ["db"] },
      };
      writeFiles(join(lab.dir, "checked"), { "compose.yaml": JSON.stringify({ services }) });
    };
    write("ok");
    await deploy("checked");
    write("other");
    expect(await deploy("checked").catch(reasonOf)).toContain("exit code 1");
    expect(await shoal("checked", "stack", "show", "checked")).toMatch(/checked_app.*health check/);
    await shoal("checked", "stack", "rm", "checked");
  });

  test("they return after a power failure, without an alert", async () => {
    await Promise.all(lab.hosts.map((host) => host.powerOff()));
    for (const host of lab.hosts) {
      await host.powerOn();
      await host.startDockerd();
      await host.startAgent();
    }
    await expectServing("1111", "d");
    expect(await shoal("php", "alerts")).toContain("No alerts");
  });
});
