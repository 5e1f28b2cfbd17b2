/** The loss of all hosts, and `shoal cluster create --restore` on others. The tests build on each other. */
import { beforeAll, expect, test } from "bun:test";
import { readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import {
  prepareBackups,
  recover,
  recoveryArguments,
  runAndDestroy,
  VICTIMS,
} from "../../../scripts/journey/disaster.ts";
import {
  buildArchive,
  prepareScene,
  runShoal,
  type Scene,
  verifyOneOrder,
} from "../../../scripts/journey/steps.ts";
import { LONG_HANG_MS } from "../../../scripts/lab/command.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { labSkipReason } from "../support/lab.ts";
import { uninstall } from "../support/provision.ts";
import { describeSystemdLab } from "../support/systemd-lab.ts";

const obstacle = labSkipReason({ tools: ["ssh", "pebble"] });
const LAB = { hosts: 6, isFullOnly: true, ...(obstacle && { obstacle }) };

describeSystemdLab("recovery from the loss of all hosts", LAB, (lab) => {
  let scene: Scene;
  let saved: number[];
  const hosts = () => lab().hosts.slice(3);
  const objects = () =>
    readdirSync(join(lab().dir, "s3/data"), { recursive: true }).map(String).sort();
  const wipe = async () => {
    rmSync(join(scene.workstation.home, ".docker"), { recursive: true, force: true });
    const script =
      "docker volume ls -q | xargs -r docker volume rm; docker images -q 'shoal.internal/*/*' | xargs -r docker rmi -f";
    for (const host of hosts()) {
      if ((await host.tryRun(["shoal", "--version"])).code === 0) await uninstall(host);
      await host.run(["sh", "-ec", script]);
    }
  };

  beforeAll(async () => {
    scene = await prepareScene(lab(), await buildArchive(lab(), DEFAULT_BINARY));
    await prepareBackups(scene);
    saved = await runAndDestroy(scene, lab().hosts.slice(0, 3));
  }, LONG_HANG_MS);

  test("a wrong password, bucket or snapshot changes no host", async () => {
    writeFileSync(join(scene.workstation.home, "wrong"), "wrong");
    const args = recoveryArguments(hosts());
    for (const [wrong, text] of [
      [[...args, "--password-file", "wrong"], "password is wrong"],
      [args.map((it) => it.replace("/backups/", "/bakups/")), "the repository does not exist"],
      [[...args, "--snapshot", "0123abcd"], "snapshot 0123abcd not found"],
    ] as const) {
      const { code, stderr } = await scene.workstation.shoal(wrong);
      expect([code, stderr]).toEqual([1, expect.stringContaining(text)]);
    }
    for (const host of hosts())
      expect(await host.run(["sh", "-c", "command -v shoal; docker ps -aq"])).toBe("");
  });

  test(
    "a rehearsal on one host serves the data, and writes to no repository",
    async () => {
      const before = objects();
      const output = await runShoal(scene, [
        ...recoveryArguments(hosts().slice(0, 1)),
        "--rehearse",
      ]);
      expect(output).toMatch(/^shop_db\.1 +\w{8} \(dump\) +.* old +h4 +shop_data$/m);
      expect(output).toMatch(/^shop_web +1\/1 +serving$/m);
      for (const command of ["volume backup shop_db", "cluster-backup run"])
        expect((await scene.workstation.shoal(command.split(" "))).stderr).toContain(
          "is a rehearsal",
        );
      const check = ["--check", 'psql -Atc "SELECT count(*) FROM orders"'];
      const count = /with: (\d+)/.exec(
        await runShoal(scene, ["volume", "verify", "shop_db", ...check]),
      );
      expect(Number(count?.[1])).toBeGreaterThanOrEqual(saved.length);
      expect(objects()).toEqual(before);
    },
    LONG_HANG_MS,
  );

  test("a host that still has the rehearsal's volumes is refused", async () => {
    rmSync(join(scene.workstation.home, ".docker"), { recursive: true, force: true });
    await uninstall(hosts()[0] ?? expect.unreachable());
    const { code, stderr } = await scene.workstation.shoal(recoveryArguments(hosts()));
    expect([code, stderr]).toEqual([1, expect.stringMatching(/docker volume rm .*shop_data/)]);
  });

  for (const victim of [undefined, ...VICTIMS]) {
    test(
      `every order comes back${victim ? ` if the ${victim} is killed in each phase` : ""}`,
      async () => {
        await wipe();
        expect(await recover(scene, { hosts: hosts(), saved, victim })).toContain(
          "The cluster is recovered.",
        );
        verifyOneOrder(scene);
      },
      LONG_HANG_MS,
    );
  }
});
