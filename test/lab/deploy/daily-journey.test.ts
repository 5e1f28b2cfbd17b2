/** The steps of `scripts/journey.ts --daily`. The tests build on each other. */
import { beforeAll, expect, test } from "bun:test";
import { openShop, runAs, type User, workADay } from "../../../scripts/journey/daily.ts";
import {
  buildArchive,
  prepareScene,
  runShoal,
  type Scene,
} from "../../../scripts/journey/steps.ts";
import { LONG_HANG_MS, run, waitFor } from "../../../scripts/lab/command.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { labSkipReason } from "../support/lab.ts";
import { describeSystemdLab } from "../support/systemd-lab.ts";

const obstacle = labSkipReason({ tools: ["ssh", "pebble"] });
const LAB = { hosts: 3, isFullOnly: true, ...(obstacle && { obstacle }) };

describeSystemdLab("a day's work on three managers", LAB, (lab) => {
  let scene: Scene;
  let users: User[];
  const logins = async (index: number) =>
    (await lab().host(index).journal("--unit=ssh")).match(/Accepted publickey/g)?.length ?? 0;
  const counts = () => Promise.all([1, 2, 3].map(logins));

  beforeAll(async () => {
    scene = await prepareScene(lab(), await buildArchive(lab(), DEFAULT_BINARY));
    users = await openShop(scene);
  }, LONG_HANG_MS);

  test("the installation and the first deployment stay below the six logins that ufw limit refuses", async () => {
    for (const count of await counts()) expect(count).toBeWithin(1, 6);
  });

  test("a command logs in once, so that ufw limit does not refuse it", async () => {
    const sum = async () => (await counts()).reduce((a, b) => a + b);
    await runShoal(scene, ["cluster", "create", "root@h1", "root@h2", "root@h3", "--dry-run"]);
    const before = await sum();
    await runShoal(scene, ["cluster", "create", "root@h1", "root@h2", "root@h3"]);
    await runShoal(scene, ["-H", "ssh://root@h1", "ps", "-p", "shop"]);
    expect((await sum()) - before).toBe(4);
  });

  test("the new cluster cleans up images", async () => {
    const swarm = await lab()
      .host(1)
      .run(["curl", "-s", "--unix-socket", "/run/shoal/docker.sock", "http://h/swarm"]);
    expect(JSON.parse(swarm)).toMatchObject({
      Spec: { Labels: { "shoal.default-image-cleanup": "true" } },
    });
  });

  test(
    "every chore takes one command",
    async () => {
      for (const user of users) await workADay(scene, user);
    },
    LONG_HANG_MS,
  );

  test("a followed log continues on another manager when the first host is powered off", async () => {
    const command = scene.workstation.enter([
      "shoal",
      "logs",
      "-p",
      "shop",
      "-f",
      "--tail",
      "0",
      "web",
    ]);
    const child = Bun.spawn(command, { stderr: "pipe" });
    const printed = { stdout: "", stderr: "" };
    for (const name of ["stdout", "stderr"] as const)
      void (async () => {
        for await (const bytes of child[name]) printed[name] += Buffer.from(bytes).toString();
      })();
    try {
      await waitFor("a line", () => printed.stdout !== "");
      await lab().host(1).shutDown();
      await waitFor("another manager", () =>
        /Using the manager ssh:\/\/root@h[23]/.test(printed.stderr),
      );
      printed.stdout = "";
      await waitFor("another line", () => printed.stdout !== "");
    } finally {
      child.kill();
    }
  });

  test(
    "the chores work without the first host",
    async () => {
      for (const user of users) {
        expect(await runAs(scene, user, ["ps"])).toContain("Using the manager");
        await workADay(scene, user);
      }
    },
    LONG_HANG_MS,
  );

  test("one command makes docker work again", async () => {
    expect(await runShoal(scene, ["cluster", "repoint"])).toMatch(
      /shoal-h1 now points to ssh:\/\/root@h[23]\//,
    );
    const docker = [Bun.which("docker") ?? "", "service", "ls", "--format={{.Name}}"];
    expect(await run(scene.workstation.enter(docker))).toContain("shop_web");
  });
});
