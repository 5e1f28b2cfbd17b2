/**
 * Image cleanup on real engines, with images that exist in no registry. h1 is the manager, and h2 is a worker. A high
 * watermark of 1 % is always exceeded, and a low one of 0 % is never reached, so every unneeded image is removed.
 */
import { beforeAll, expect, test } from "bun:test";
import type { Host } from "../../../scripts/lab/host.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";
import { errorOf } from "../support/volume-inventory-helpers.ts";

const ON_H2 = "node.hostname==h2";

describeLab("image cleanup", { hosts: 2, agents: true }, (lab) => {
  let h1: Host;
  let h2: Host;
  const images = async (host = h2) =>
    (await host.engine("images", "--format", "{{.Repository}}:{{.Tag}}")).split("\n").toSorted();
  const label = (...labels: string[]) =>
    ["docker", "node", "update", "h2"].concat(
      labels.map((text) => `--label-add=shoal.image-cleanup.${text}`),
    );
  const waitForImage = (name: string, image: string) =>
    waitFor(`${name} to run ${image}`, async () => {
      return (await h2.engine("ps", "--filter", `name=${name}`, "--format={{.Image}}")) === image;
    });
  const deploy = async (image: string) => {
    const app = {
      image,
      deploy: { labels: ["shoal.pull=never"], placement: { constraints: [ON_H2] } },
    };
    const file = JSON.stringify({ services: { app } });
    await h1.run(["sh", "-c", 'echo "$0" > /run/shop.yaml', file]);
    await h1.run(["shoal", "stack", "deploy", "-c", "/run/shop.yaml", "shop"]);
  };

  beforeAll(async () => {
    [h1, h2] = [lab().host(1), lab().host(2)];
    await formSwarm(lab(), "worker");
    // Without a task history, only the specs and revisions protect the earlier images.
    await h1.docker("swarm", "update", "--task-history-limit", "1");
    await h2.engine("create", "--name", "base", "--network=none", IMAGE);
    for (const name of [
      "web:1",
      "web:2",
      "web:3",
      "shop:1",
      "shop:2",
      "shop:3",
      "junk:1",
      "tool:1",
    ]) {
      await h2.engine("commit", "--pause=false", "--change", `ENV NAME=${name}`, "base", name);
    }
    await h2.engine("tag", "junk:1", "junk:again");
    await h2.engine("tag", "tool:1", "tool:again");
    await h2.engine("create", "--network=none", "tool:1");
  });

  test("rejects invalid labels", async () => {
    expect(await errorOf(h1, ...label("high=100"))).toContain("from 1 to 99");
    expect(await errorOf(h1, ...label("high=80", "low=80"))).toContain("below the high watermark");
    expect(await errorOf(h1, ...label("hihg=80"))).toContain("is unknown");
  });

  test("removes unused images, and both kinds of rollback still work", async () => {
    const flags = ["--detach", "--no-resolve-image"];
    const options = ["--name=web", `--constraint=${ON_H2}`, "--label=shoal.pull=never"];
    await h1.docker("service", "create", ...flags, ...options, "web:1");
    await waitForImage("web", "web:1");
    for (const image of ["web:2", "web:3"]) {
      await h1.docker("service", "update", ...flags, "--image", image, "web");
      await waitForImage("web", image);
    }
    for (const image of ["shop:1", "shop:2", "shop:3"]) await deploy(image);
    await waitFor("the old containers to be removed", async () => {
      const used = await h2.engine("ps", "--all", "--format={{.Image}}");
      return !/web:[12]|shop:[12]/.test(used);
    });

    await h1.run(label("high=1", "min-age=0s"));
    await waitFor("the cleanup to end", () =>
      h2.agentLog().includes("all remaining images are needed"),
    );
    expect(await images()).toEqual([
      IMAGE,
      "shop:1",
      "shop:2",
      "shop:3",
      "tool:1",
      "tool:again",
      "web:2",
      "web:3",
    ]);
    expect(h2.agentLog()).toMatch(/^(?=.*Removed an unused image)(?=.*junk:again)/m);
    expect(await images(h1)).toEqual(["lab:2", IMAGE]);

    await h1.docker("service", "rollback", "--detach", "web");
    await h1.run(["shoal", "stack", "rollback", "shop", "--revision", "1"]);
    await waitForImage("web", "web:2");
    await waitForImage("shop_app", "shop:1");
  });

  test("the scope recoverable keeps a local build, and removes an image that can be loaded again", async () => {
    await h1.run(label("high=off"));
    await h1.engine("create", "--name", "base", "--network=none", IMAGE);
    await h1.engine("commit", "--pause=false", "--change", "ENV NAME=stored", "base", "stored:1");
    await h1.run(["shoal", "image", "push", "stored:1"]);
    const create = [
      "service",
      "create",
      "--name=stored",
      `--constraint=${ON_H2}`,
      "--quiet",
      "stored:1",
    ];
    const loaded = async () => (await images()).some((it) => it.startsWith("shoal.internal/"));
    await h1.docker(...create);
    await h2.engine("commit", "--pause=false", "--change", "ENV NAME=local", "base", "local:1");
    expect(await loaded()).toBe(true);
    await h1.docker("service", "rm", "stored");
    await waitFor(
      "the container's removal",
      async () => (await h2.engine("ps", "-aq", "--filter=name=stored")) === "",
    );
    await h1.run(label("high=1", "min-age=0s", "scope=recoverable"));
    await waitFor("the cleanup to end", () =>
      h2.agentLog().includes("or could not be pulled again"),
    );
    expect([await loaded(), await images()]).toEqual([false, expect.arrayContaining(["local:1"])]);
    await h1.docker(...create);
  });
});
