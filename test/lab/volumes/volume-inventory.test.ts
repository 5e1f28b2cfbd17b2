/** `shoal volume ls` and `shoal volume rm` on real engines. h1 is the manager, and h2 is a worker. */
import { beforeAll, expect, test } from "bun:test";
import { VOLUMES_PER_NODE_MAX } from "../../../core/objects/volume.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";
import {
  createService,
  errorOf,
  identityOn,
  listVolumes,
  nodeIdOf,
  waitForCopy,
} from "../support/volume-inventory-helpers.ts";

const ON_H2 = ["--constraint", "node.hostname==h2"];

describeLab("the volume inventory", { hosts: 2, agents: true }, (lab) => {
  let h1: Host;
  let h2: Host;
  const remove = (name: string, ...flags: string[]) =>
    ["shoal", "volume", "rm", name, "--node", "h2", ...flags] as const;
  const names = async (...args: string[]) =>
    (await listVolumes(h1, ...args)).Volumes.map(({ Name }) => Name);
  const waitUntilGone = (name: string) =>
    waitFor(`the record of ${name} to go`, async () => (await names(name)).length === 0);

  beforeAll(async () => {
    [h1, h2] = [lab().host(1), lab().host(2)];
    await h2.engine("volume", "create", "--label", "com.docker.stack.namespace=shop", "early");
    await h2.engine("volume", "create");
    await h2.engine("volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "scratch");
    await formSwarm(lab(), "worker");
  });

  test("lists only named volumes with local data, and follows the engine", async () => {
    expect((await listVolumes(h1)).Volumes).toMatchObject([
      { Name: "early", Stack: "shop", Status: "orphan", Node: { Hostname: "h2" } },
    ]);
    await h1.engine("volume", "create", "late");
    await waitForCopy(h1, "late");
    expect(await names("--node", "h1")).toEqual(["late"]);
    await h1.engine("volume", "rm", "late");
    await waitUntilGone("late");
  });

  test("shows the size, and a standalone container keeps its volume from being deleted", async () => {
    const fill = ["dd", "if=/dev/urandom", "of=/data/file", "bs=1M", "count=3"];
    await h2.engine("run", "--name", "filler", "--network=none", "-v=early:/data", IMAGE, ...fill);
    const copy = await waitForCopy(h1, "early", ({ SizeBytes = 0 }) => SizeBytes >= 3 * 2 ** 20);
    expect(copy).toMatchObject({ Status: "in-use", Containers: ["filler"] });
    expect(await h1.run(["shoal", "volume", "ls"])).toMatch(
      /^early +h2 +3\.0 MiB( \(measuring\))? +container filler +never +in use$/m,
    );
    expect(await errorOf(h1, ...remove("early", "--force"))).toContain("a container uses it");
    expect(await h2.engine("ps", "--all", "--format", "{{.Names}}")).toBe("filler");
    await h2.engine("rm", "filler");
    expect(await names("--orphans")).toEqual(["early"]);
  });

  test("refuses the copy of a task or a pinned slot, and deletes it despite stopped task containers", async () => {
    await createService(h1, "db", "db-data", "--label", "shoal.stateful=true", ...ON_H2);
    await createService(h1, "job", "job-data", "--restart-condition", "none", ...ON_H2);
    await Promise.all([identityOn(h2, "db"), identityOn(h2, "job")]);
    expect(await waitForCopy(h1, "db-data")).toMatchObject({
      Status: "in-use",
      Users: [{ Service: "db", Slot: 1, HasLeft: false }],
    });
    expect(await errorOf(h1, ...remove("db-data", "--force"))).toContain("task db.1.");
    await h1.docker("service", "scale", "--detach", "db=0");
    await waitFor("the slot to be the only obstacle", async () =>
      (await errorOf(h1, ...remove("db-data", "--force"))).includes("slot 1 of db is pinned"),
    );

    await h2.engine("stop", await h2.engine("ps", "--quiet", "--filter", "name=job"));
    await waitFor("the task to end", async () =>
      (await errorOf(h1, ...remove("job-data"))).includes("data of service job; add --force"),
    );
    expect(await h1.run(remove("job-data", "--force"))).toContain("Deleted volume job-data on h2");
    expect(await h2.engine("volume", "ls", "--quiet")).not.toContain("job-data");
    expect(await names("job-data")).toEqual([]);
  });

  test("keeps the records while the engine is down, and catches up with the changes that it missed", async () => {
    await h2.stopDockerd();
    const { Volumes, Warnings } = await listVolumes(h1);
    expect(Volumes.map(({ Name, Status }) => `${Name} ${Status}`)).toEqual([
      "db-data in-use",
      "early unknown",
    ]);
    expect(Warnings.join()).toContain("cannot read sizes and containers from node h2");
    await h2.startDockerd();
    await h2.killAgent();
    await h2.engine("volume", "rm", "early");
    await h2.engine("volume", "create", "missed");
    await h2.startAgent();
    await waitForCopy(h1, "missed");
    await waitUntilGone("early");
  });

  fullTest("a truncated list prefers the volumes of tasks and stacks, and says so", async () => {
    const call = (method: string, path: string, body?: object) =>
      fetch(`http://lab/volumes/${path}`, {
        unix: h2.engineSocket(),
        method,
        headers: { "content-type": "application/json" },
        body: JSON.stringify(body ?? {}),
      });
    const many = Array.from({ length: VOLUMES_PER_NODE_MAX + 5 }, (_, index) => `bulk-${index}`);
    for (const Name of many) await call("POST", "create", { Name });
    await createService(h1, "last", "zz-task", ...ON_H2);
    await waitForCopy(h1, "zz-task");
    expect((await listVolumes(h1)).Warnings.join()).toContain("has more than 1000 named volumes");
    await call("DELETE", "bulk-0");
    await waitUntilGone("bulk-0");
    expect(await names("missed")).toEqual(["missed"]);
    for (const name of many) await call("DELETE", name);
    await waitFor("a complete list", async () => (await names()).length === 3);
    expect((await listVolumes(h1)).Warnings).toEqual([]);
  });

  test("a removed node's record stays until a user deletes it, which keeps the data", async () => {
    const id = await nodeIdOf(h2);
    await h2.docker("swarm", "leave");
    await waitForCopy(h1, "missed", ({ Node }) => Node.State === "down");
    expect(await errorOf(h1, ...remove("missed", "--force"))).toContain("the node is down");
    await h1.docker("node", "rm", id);
    expect(await h1.run(["shoal", "volume", "ls", "missed"])).toContain("orphan, node removed");
    expect(await h1.run(remove("missed", "--force"))).toContain("No data was deleted");
    expect(await names("missed")).toEqual([]);
    expect(await h2.engine("volume", "ls", "--quiet")).toContain("missed");
  });
});
