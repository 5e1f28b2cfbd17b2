/** The manual's keepalived stack, with Debian's package in place of the image that it builds. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { HEALTH_PATH } from "../../../core/objects/ingress.ts";
import { run } from "../../../scripts/lab/command.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { buildArtifact, importImage } from "../support/apps/images.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { exampleOf } from "../support/manual.ts";

const ADDRESS = "192.168.77.80";
let lab: Lab;

const untilAnswer = () =>
  waitFor(
    "the floating address",
    async () => {
      const curl = ["curl", "-fs", "--connect-timeout", "0.2", `http://${ADDRESS}${HEALTH_PATH}`];
      return (await lab.client.tryRun(curl)).code === 0;
    },
    { intervalMs: 20 },
  );

const findHolder = () =>
  waitFor("exactly one holder", async () => {
    const lists = await Promise.all(lab.hosts.map((host) => host.run(["ip", "-o", "address"])));
    const holders = lab.hosts.filter((_, at) => lists[at]?.includes(`${ADDRESS}/`));
    return holders.length === 1 && holders[0];
  });

describeLab("a floating address", { hosts: 4, agents: true, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    const { path } = await buildArtifact("keepalived");
    await Promise.all([
      formSwarm(lab, "worker", "worker", "worker"),
      loadProxyImage(lab.hosts),
      ...lab.hosts.map((host) => importImage(host, path, ["keepalived"])),
    ]);
    const dir = join(lab.dir, "address");
    mkdirSync(dir);
    writeFileSync(
      join(dir, "compose.yaml"),
      exampleOf("load-balancers", "yaml").replace(
        /build:.*?busybox/s,
        "image: localhost/keepalived:1",
      ),
    );
    writeFileSync(
      join(dir, "keepalived.conf"),
      exampleOf("load-balancers", "text").replace("192.0.2.10", ADDRESS),
    );
    await lab.host(1).run(["shoal", "ingress", "enable", "--image", PROXY_IMAGE]);
    await lab.host(1).run(["shoal", "deploy", "--yes", "-f", join(dir, "compose.yaml")]);
    await untilAnswer();
  });

  test("answers within 5 s of the end of a partition in which two nodes have held it", async () => {
    // The highest address wins afterwards. Its link stays up, so it has no reason of its own to announce anything.
    const winner = lab.host(4);
    const plug = (...state: string[]) =>
      run(["ip", "-n", `${lab.name}-fab`, "link", "set", "p4", ...state]);
    await plug("nomaster");
    await waitFor("a second holder", async () =>
      (await winner.run(["ip", "-o", "address"])).includes(`${ADDRESS}/`),
    );
    await untilAnswer();
    // keepalived repeats its first announcements once, after 5 s.
    await Bun.sleep(6_000);
    await plug("master", "sw");
    await findHolder();
    const startMs = performance.now();
    await untilAnswer();
    expect(performance.now() - startMs).toBeLessThan(scaledForLoad(5_000));
  });

  test("leaves a node that reaches neither a manager nor a task", async () => {
    const [manager, worker] = [lab.host(1), lab.host(3)];
    const flags = "--no-resolve-image --constraint node.hostname==h1 -l shoal.ingress.host=a.test";
    await manager.docker(...`service create -q --name web ${flags} lab:latest httpd -f`.split(" "));
    const health = async () =>
      (await worker.tryRun(["curl", "-fs", `http://127.0.0.1${HEALTH_PATH}`])).code;
    const filter = (action: string) =>
      worker.run(`iptables -t raw ${action} PREROUTING -s ${manager.address} -j DROP`.split(" "));
    await waitFor("the route", () =>
      worker
        .run(["curl", "-sI", "-HHost:a.test", "127.0.0.1"])
        .then((head) => head.includes("text/html")),
    );
    await filter("-I");
    await waitFor("the health URL to fail", async () => (await health()) === 22);
    await waitFor("another holder", async () => (await findHolder()) !== worker);
    await worker.killAgent("SIGKILL");
    await worker.startAgent();
    for (let count = 0; count < 10; count += 1) {
      expect(await health()).toBe(22);
      await Bun.sleep(500);
    }
    await filter("-D");
    await waitFor("the health URL to recover", async () => (await health()) === 0);
    await manager.docker("service", "rm", "web");
  });

  test("leaves a node that is removed while it runs", async () => {
    const [manager, worker] = [lab.host(1), lab.host(4)];
    const health = async () =>
      (await worker.tryRun(["curl", "-fs", `http://127.0.0.1${HEALTH_PATH}`])).code;
    await waitFor("the worker's proxy", async () => (await health()) === 0);
    await manager.run(["docker", "node", "rm", "--force", worker.name]);
    await waitFor("the health URL to fail", async () => (await health()) === 22);
    await waitFor("another holder", async () => (await findHolder()) !== worker);
    await untilAnswer();
  });

  test("leaves a node that no longer has a proxy", async () => {
    const holder = await findHolder();
    await lab
      .host(1)
      .run(["shoal", "ingress", "enable", "--constraint", `node.hostname!=${holder.name}`]);
    await waitFor("another holder", async () => (await findHolder()) !== holder);
    await untilAnswer();
  });

  test("answers within 5 s of its holder's failure, without managers", async () => {
    await lab.host(1).killAgent("SIGKILL");
    await (await findHolder()).cutOff();
    const startMs = performance.now();
    await untilAnswer();
    const gapMs = Math.round(performance.now() - startMs);
    console.log(`The address answered again after ${gapMs} ms`);
    expect(gapMs).toBeLessThan(scaledForLoad(5_000));
  });
});
