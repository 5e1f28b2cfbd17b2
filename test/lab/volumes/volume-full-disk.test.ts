/** A prune is the usual answer to a full disk, and must not delete a database. */
import { expect, test } from "bun:test";
import { join } from "node:path";
import { reasonOf } from "../../../core/errors.ts";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";
import { createService, identityOn, waitForCopy } from "../support/volume-inventory-helpers.ts";

const RESERVE = "/var/lib/docker/shoal-reserve";
const FILL = `mkdir -p /var/lib/docker/fill; cd /var/lib/docker/fill; cat /dev/zero >> 0; sync -f .
  for n in $(seq 500); do echo > $$.$n; done; sync -f .`;

describeLab("a full disk", { hosts: 2, agents: true, isFullOnly: true }, (lab) => {
  test("a prune after a reboot spares the volume of a stateful service", async () => {
    const [manager, worker] = [lab().host(1), lab().host(2)];
    const [image, seed] = [join(lab().dir, "docker.img"), join(lab().dir, "lab.tar")];
    const mount = () => worker.run(["mount", "-o", "loop", image, "/var/lib/docker"]);
    const hasReserve = async () =>
      (await worker.tryRun(["stat", "-c%s", RESERVE])).stdout.trim() === `${16 * 2 ** 20}`;
    const holders = () =>
      worker.engine("ps", "-q", "--filter=label=shoal.hold=data", "--filter=status=running");
    await worker.engine("save", "-o", seed, "lab:latest");
    await worker.stopDockerd();
    await worker.run(["truncate", "-s", "200M", image]);
    await worker.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", image]);
    await mount();
    await worker.startDockerd();
    await worker.engine("load", "-i", seed);
    await formSwarm(lab(), "worker");
    const flags = ["--label=shoal.stateful=true", "--constraint=node.role==worker"];
    await createService(manager, "db", "data", ...flags);
    const identity = await identityOn(worker, "db");
    await waitForCopy(manager, "data");
    await waitFor("the reserve", hasReserve);
    await worker.run(["sync", "-f", RESERVE]);

    await worker.powerOff();
    await worker.powerOn();
    await mount();
    await worker.startDockerd();
    // The engine's start frees a few blocks, which may or may not be enough for a holder.
    const holder = await waitFor("the engine to start the holder", holders);
    await worker.engine("stop", holder);
    // The agent would free some too, with the container of the task that has ended.
    await worker.engine("rm", await worker.engine("ps", "-aq", "--filter=label=shoal.task.id"));
    const fill = () => worker.tryRun(["sh", "-c", FILL]);
    await fill();
    expect(await worker.engine("start", holder).catch(reasonOf)).toMatch(/no space left/i);
    await fill();
    await worker.startAgent();
    await waitFor("the reserve to be spent", async () => !(await hasReserve()));
    await waitFor("the holder", holders);
    await worker.engine("container", "prune", "--force");
    await worker.engine("volume", "prune", "--force");
    await worker.run(["rm", "-r", "/var/lib/docker/fill"]);
    expect(await identityOn(worker, "db")).toBe(identity);
    await waitFor("a new reserve", hasReserve);

    await manager.docker("service", "rm", "db");
    await waitFor("the reserve to go", async () => !(await hasReserve()));
  });
});
