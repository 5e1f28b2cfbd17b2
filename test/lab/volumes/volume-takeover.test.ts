/** The data of stateful tasks that 0.3.0 has started with an anonymous volume for their image's `VOLUME`. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { importResticImage, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";

const POLL = { intervalMs: 300 };
const IMAGE = "localhost/pg:1";
const SERVICES = {
  scaled: "",
  removed: "",
  replaced: " --mount source=outer,target=/pg",
  mistyped: "",
  retired: "",
  pruned: "",
};
const obstacle = await commitObstacle(releaseCommit("0.3.0"));
const options = { hosts: 2, isFullOnly: true, ...(obstacle && { obstacle }) };

describeLab("anonymous volumes after an upgrade", options, (lab) => {
  const run = (line: string) => lab().host(1).run(line.split(" "));
  const failure = async (line: string) => {
    const { code, stdout, stderr } = await lab().host(1).tryRun(line.split(" "));
    expect(code).not.toBe(0);
    return `${stdout}${stderr}`;
  };
  const create = (name: string, flags = "") =>
    run(
      `docker service create --name ${name} --no-resolve-image --stop-grace-period 1s --constraint node.hostname==h2 -l shoal.stateful=true${flags} ${IMAGE} sleep 9999`,
    );
  const inTask = (name: string, script: string) =>
    waitFor(name, () => lab().host(1).docker("exec", `${name}.1`, "sh", "-ec", script), POLL);
  const expectRow = async (name: string) =>
    expect(await inTask(name, "cat /pg/data/f || echo none")).toBe(name);
  const untilGone = (name: string) => {
    const list = () => lab().host(2).engine("ps", "-aq", "--filter", `name=${name}.`);
    return waitFor("the container's removal", async () => (await list()) === "", POLL);
  };

  beforeAll(async () => {
    const start = async (binary: string) => {
      for (const host of lab().hosts) {
        if (host.isAgentAlive()) await host.killAgent();
        await host.install(binary);
        await host.startAgent();
      }
    };
    await start(await buildCommit(releaseCommit("0.3.0")));
    await formSwarm(lab(), "worker");
    await importResticImage(lab(), lab().hosts);
    // The manager cannot read the image, so only the node knows of its volume.
    const tar = join(lab().dir, "restic-image.tar");
    await lab().host(2).engine("import", "-c", "VOLUME /pg/data", tar, IMAGE);
    for (const [name, flags] of Object.entries(SERVICES)) {
      await create(name, flags);
      await inTask(name, `echo ${name} > /pg/data/f; echo done`);
    }
    const project = join(lab().dir, "project");
    mkdirSync(project);
    const app = {
      image: IMAGE,
      command: ["sleep", "9999"],
      restart: "always",
      stop_grace_period: "1s",
      deploy: { placement: { constraints: ["node.hostname==h2"] } },
    };
    await Bun.write(join(project, "compose.yaml"), JSON.stringify({ services: { app } }));
    await run(`shoal deploy --yes -f ${project}/compose.yaml`);
    await inTask("project_app", "echo project_app > /pg/data/f; echo done");
    await start(DEFAULT_BINARY);
    await waitFor("markers", () => run("shoal volume accept outer --node h2"), POLL);
  });

  test("a service that is scaled down and up keeps its data", async () => {
    for (let round = 0; round < 2; round++) {
      await run("docker service scale --detach scaled=0");
      await untilGone("scaled");
      await run("docker service scale scaled=1");
      await expectRow("scaled");
    }
  });

  test("a project that has not been deployed again keeps its data through restarts", async () => {
    const running = () => lab().host(2).engine("ps", "-q", "--filter", "name=project_app.");
    for (const _round of [1, 2]) {
      const id = await running();
      await lab().host(2).engine("kill", id);
      await waitFor("the next task", async () => ![id, ""].includes(await running()), POLL);
      await expectRow("project_app");
    }
  });

  test("a service that is created again finds its data, also in a new volume", async () => {
    // An earlier task has left the new volume empty, but with a marker.
    await create("earlier", " --mount source=fresh,target=/pg/data");
    const marker = "/var/lib/docker/volumes/fresh/shoal-marker.json";
    await waitFor("the marker", () => lab().host(2).run(["ls", marker]), POLL);
    await run("docker service rm earlier");
    await untilGone("earlier");
    for (const flags of ["", " --mount source=fresh,target=/pg/data"]) {
      await run("docker service rm removed");
      await untilGone("removed");
      await create("removed", flags);
      await expectRow("removed");
    }
  });

  test("no task starts empty once that data is gone, until the user mounts another volume", async () => {
    const id = await lab().host(2).engine("ps", "-q", "--filter", "name=pruned.");
    await lab().host(2).killAgent();
    await lab().host(2).engine("rm", "--force", "--volumes", id);
    await lab().host(2).startAgent();
    const isRefused = async () =>
      (await run("docker service ps --no-trunc pruned")).includes(
        "is missing: bring its disk back",
      );
    await waitFor("the refusal", isRefused, POLL);
    expect(await lab().host(2).engine("ps", "-aq", "--filter", "name=pruned.")).toBe("");
    await run("docker service update --mount-add source=anew,target=/pg/data pruned");
    expect(await inTask("pruned", "cat /pg/data/f || echo none")).toBe("none");
  });

  test("no move leaves that data behind, and no task starts on a volume that lacks it", async () => {
    expect(await failure("shoal volume move outer --node h1")).toContain("data at /pg/data");
    const update = "docker service update --mount-add source=outer,target=/pg/data replaced";
    await failure(update);
    expect(await run("docker service ps --no-trunc replaced")).toContain("which has none of it");
    const device = join(lab().dir, "empty");
    mkdirSync(device);
    const driver = ["type=none", "o=rbind", `device=${device}`].map((it) => `volume-opt=${it}`);
    await failure(update.replace("source=outer", `source=bound,${driver.join()}`));
    expect(await run("docker service ps --no-trunc replaced")).toContain("bound, which has none");
    await run("docker service update --mount-add source=inner,target=/pg/data replaced");
    await expectRow("replaced");
  });

  test("a slot leaves its node only after an update has named its volume", async () => {
    const move = "shoal slots move retired 1 --node h1 --with-data";
    expect(await failure("shoal node retire h2 --dry-run")).toMatch(/retired.1 also has data/);
    expect(await failure(move)).toContain("docker service update --force retired");
    await lab().host(1).engine("import", join(lab().dir, "restic-image.tar"), "localhost/plain:1");
    await lab().host(2).engine("tag", IMAGE, "localhost/plain:1");
    await run(
      "docker service update --no-resolve-image --image localhost/plain:1 --constraint-rm node.hostname==h2 retired",
    );
    await waitFor("the move", () => run(move), POLL);
    await expectRow("retired");
  });

  test("no rollback leaves the volume into which a task that never ran has moved the data", async () => {
    const update = "docker service update --no-resolve-image";
    await failure(
      `${update} --mount-add source=new,target=/pg/data --image localhost/no:1 mistyped`,
    );
    expect(await failure("docker service rollback mistyped")).toContain("its data in new");
    await run(`${update} --image ${IMAGE} mistyped`);
    await expectRow("mistyped");
  });

  test.each([
    ["a new volume", " --mount-add source=hier,target=/pg/data"],
    ["none", ""],
  ])(
    "a service that becomes stateful with %s keeps its data while its next task waits",
    async (_name, mount) => {
      const name = mount ? "mounting" : "labelled";
      await run(
        `docker service create --name ${name} --no-resolve-image --stop-grace-period 1s --constraint node.hostname==h2 ${IMAGE} sleep 9999`,
      );
      await inTask(name, `echo ${name} > /pg/data/f; echo done`);
      const update = `docker service update --no-resolve-image ${name}`;
      await run(`${update} --detach --label-add shoal.stateful=true --reserve-memory 900G${mount}`);
      const running = () => lab().host(2).engine("ps", "-q", "--filter", `name=${name}.`);
      await waitFor("the stop", async () => (await running()) === "", POLL);
      if (mount)
        for (const kind of ["container", "volume"])
          await lab().host(2).engine(kind, "prune", "--force");
      // More than the task history holds.
      for (let round = 1; round < 8; round++) {
        await run(`${update} --detach --reserve-memory 90${round}G`);
        await Bun.sleep(500);
      }
      await run(`${update} --reserve-memory 10M${mount.replace("hier", "heir")}`);
      await expectRow(name);
    },
  );

  test("no task returns to the files that a service has declined when it became stateful", async () => {
    await run(
      `docker service create --name declined --no-resolve-image --stop-grace-period 1s --constraint node.hostname==h2 ${IMAGE} sleep 9999`,
    );
    await inTask("declined", "echo old > /pg/data/f; echo done");
    await lab()
      .host(2)
      .engine(
        "run",
        "--rm",
        "--network=none",
        "--volume=filled:/pg/data",
        IMAGE,
        "sh",
        "-c",
        "echo declined > /pg/data/f",
      );
    const update = "docker service update --no-resolve-image declined --mount-add target=/pg/data";
    await run(`${update},source=filled --label-add shoal.stateful=true`);
    await expectRow("declined");
    expect(await lab().host(2).engine("volume", "ls", "-q")).toMatch(/^declined_.*-old-/m);
    await run("docker service scale --detach declined=0");
    await untilGone("declined");
    await run(`${update},source=blank --replicas 1`);
    expect(await inTask("declined", "cat /pg/data/f || echo none")).toBe("none");
  });

  test("a backup is refused if its repository is inside the volume", async () => {
    const device = join(lab().dir, "device");
    mkdirSync(join(device, "backups"), { recursive: true });
    await lab().host(1).run(["sh", "-c", "echo password | docker secret create key -"]);
    const driver = ["type=none", "o=bind", `device=${device}`].map((it) => `volume-opt=${it}`);
    const labels = [`repository=${device}/backups`, "password-secret=key", `image=${RESTIC_IMAGE}`];
    await create(
      "nested",
      ` --mount source=nested,target=/pg/data,${driver.join()} -l shoal.backup.${labels.join(" -l shoal.backup.")}`,
    );
    expect(await failure("shoal volume backup nested")).toContain("is inside volume nested");
  });
});
