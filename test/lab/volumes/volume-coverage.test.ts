/**
 * What users learn about their backups before and after they lose a host, with real restic. h1 is the manager and h2 a
 * worker, on which the stateful service `app_db` starts. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { excuseOutages } from "../../../agent/features/monitoring/doctor/report.ts";
import type { CoverageItem } from "../../../agent/specs/coverage.ts";
import type { OperationInfo } from "../../../agent/specs/volumes.ts";
import type { NetReport } from "../../../net/rpc/methods.ts";
import { importResticImage, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const POLL = { intervalMs: 500 };
let lab: Lab;

const docker = (line: string) => lab.host(1).docker(...line.split(" "));
const shoal = (line: string) => lab.host(1).run(["shoal", ...line.split(" ")]);
const tryShoal = (line: string) => lab.host(1).tryRun(["shoal", ...line.split(" ")]);
const path = (name: string) => join(lab.dir, name);
const operations = async () => JSON.parse(await shoal("operation ls --json")) as OperationInfo[];
const gaps = async () =>
  (JSON.parse(await shoal("volume coverage --json")) as CoverageItem[])
    .filter((it) => !it.IsCovered)
    .map((it) => it.Name);
const inTask = (script: string) =>
  waitFor(
    "the task",
    async () => `${await lab.host(1).docker("exec", "app_db.1", "sh", "-ec", script)}\n`,
    POLL,
  );

async function deploy(labels: Record<string, string> = {}, mounts: string[] = []): Promise<string> {
  const settings = {
    repository: path("volumes"),
    "password-secret": "key",
    image: RESTIC_IMAGE,
    ...labels,
  };
  const own = Object.entries(settings).map(([name, value]) => `shoal.backup.${name}=${value}`);
  const db = {
    image: "lab:latest",
    command: ["sh", "-c", "trap exit TERM; sleep 9999 & wait"],
    volumes: ["data:/data", ...mounts],
    deploy: { labels: ["shoal.stateful=true", ...own] },
  };
  const file = { services: { db }, volumes: { data: {} }, secrets: { key: { file: "./key" } } };
  writeFileSync(path("app.yaml"), JSON.stringify(file));
  const { code, stdout, stderr } = await tryShoal(
    `stack deploy --resolve-image never -c ${path("app.yaml")} app`,
  );
  expect(code, stderr).toBe(0);
  return stdout + stderr;
}

describeLab("backup coverage", { hosts: 2, agents: true, tools: ["restic"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    for (const name of ["volumes", "state", "files"]) mkdirSync(path(name));
    writeFileSync(path("key"), "password");
    await Promise.all([importResticImage(lab, lab.hosts), formSwarm(lab, "worker")]);
    await docker("node update --availability pause h1");
  });

  test("the plan, the backup and the report name a host directory, and the report passes without it", async () => {
    const lack = `the host directory ${path("files")}`;
    expect(await deploy({}, [`${path("files")}:/files`])).toContain(`backups lack ${lack}`);
    await docker("node update --availability active h1");
    await inTask("echo saved > /data/file; head -c 100000 /dev/urandom > /data/big");
    expect(await shoal("volume backup app_db")).toContain(`without ${lack}`);
    await shoal(
      `cluster-backup enable --repository ${path("state")} --password-file ${path("key")} --image ${RESTIC_IMAGE} --schedule @yearly`,
    );
    const failed = await tryShoal("volume coverage --check");
    expect([failed.code, await gaps()]).toEqual([1, [path("files")]]);
    await deploy();
    expect(await gaps()).toEqual(["app_data"]);
    await shoal("cluster-backup run");
    expect(await shoal("volume coverage --check")).toMatch(/app_data +app_db\.1 +yes +\d+ \w+ ago/);
  });

  test("damage fails the check, which is an alert until a check passes", async () => {
    expect(await shoal("cluster-backup check")).toContain("No errors");
    const packs = [...new Bun.Glob("data/*/*").scanSync({ cwd: path("volumes"), absolute: true })];
    const pack = packs.find((it) => Bun.file(it).size > 100_000) ?? expect.unreachable();
    const intact = readFileSync(pack);
    rmSync(pack);
    expect((await tryShoal("volume check app_db")).stderr).toContain("repository contains errors");
    expect(await shoal("alerts")).toMatch(
      /The check of repository .* failed[^]*shoal volume check app_db/,
    );
    expect(await gaps()).toEqual(["app_data"]);
    writeFileSync(pack, intact);
    const id = await shoal("volume check app_db --detach");
    await shoal("volume backup app_db");
    expect(await shoal(`operation wait ${id}`)).toContain("part 1 of 10");
    expect(await shoal("alerts")).not.toContain("repository");
  });

  test("a scheduled backup that fails is retried, and the repository is checked on its schedule", async () => {
    const due = new Date(Date.now() + 80_000);
    await deploy({ schedule: `${due.getUTCMinutes()} * * * *`, "check-interval": "1m" });
    renameSync(path("volumes"), path("unmounted"));
    await waitFor(
      "the alert",
      async () => (await shoal("alerts")).includes("The backup of app_db failed"),
      POLL,
    );
    renameSync(path("unmounted"), path("volumes"));
  });

  test("the retry ends the alert", async () => {
    await waitFor(
      "the retry",
      async () => !(await shoal("alerts")).includes("The backup of app_db failed"),
      POLL,
    );
    const backups = (await operations()).filter(({ Kind }) => Kind === "backup");
    expect(backups.slice(-2).map(({ State }) => State)).toEqual(["failed", "done"]);
    expect(
      (await operations()).filter(({ Kind }) => Kind === "repository-check").length,
    ).toBeGreaterThan(3);
  });

  test("when the host dies, the alert and shoal why name the command that brings the data back", async () => {
    await lab.host(2).powerOff();
    const advice =
      /app_db\.1 has a backup: if h2 is gone for good, restore its latest snapshot \(\w{8}, \d+ \w+ old\) with "shoal (volume restore app_db --all)"/;
    const [, command = ""] = await waitFor(
      "the advice",
      async () => advice.exec(await shoal("alerts")) ?? undefined,
      POLL,
    );
    expect((await shoal("why app_db")).split("without its data")[0]).toMatch(advice);
    // This is the report by which "shoal node add" would judge the host's replacement.
    const report = JSON.parse((await tryShoal("net doctor --json")).stdout) as NetReport;
    const downIds = [await docker("node inspect -f {{.ID}} h2")];
    expect(report.errors).toBeGreaterThan(0);
    expect(excuseOutages(report, downIds)).toMatchObject({ errors: 0 });
    await shoal(command);
    expect(await inTask("cat /data/file")).toBe("saved\n");
  });
});
