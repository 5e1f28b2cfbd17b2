/** The certificates of the HTTP ingress, with Pebble as the CA and HAProxy as the proxy. */
import { beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createRootCa, issueApiCertificate } from "../../../net/pki/issue.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { type Pebble, type PebbleOptions, startPebble } from "../../../scripts/lab/pebble.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import type { CertificateInfo } from "../../../agent/specs/ingress.ts";

const OPTIONS = { agents: true, tools: ["pebble", "pebble-challtestsrv", "curl"] };
const CACHE_DIR = "/var/lib/shoal/ingress-certificates";
let lab: Lab;
let pebble: Pebble;

const cert = (host: Host, ...args: string[]) => host.tryRun(["shoal", "ingress", "cert", ...args]);
const route = (hosts: string) =>
  lab
    .host(1)
    .docker("service", "update", "-d", "--label-add", `shoal.ingress.host=${hosts}`, "web");

async function infoOf(name: string, host = lab.host(1)): Promise<CertificateInfo | undefined> {
  const { code, stdout } = await cert(host, "ls", "--json");
  return code === 0
    ? (JSON.parse(stdout) as CertificateInfo[]).find(({ Name }) => Name === name)
    : undefined;
}

/** Returns the serial number of the certificate that the host presents, if it verifies against `rootPath`. */
async function servedSerial(
  host: Host,
  name: string,
  rootPath = pebble.rootPath,
): Promise<string | undefined> {
  const target = ["--resolve", `${name}:443:${host.address}`, `https://${name}/`];
  const curl = ["curl", "-s", "-m", "5", "--noproxy", "*", "--cacert", rootPath, "-w", "%{certs}"];
  const { code, stdout } = await lab.client.tryRun([...curl, ...target]);
  return code === 0 ? /Serial Number:\s*(\S+)/.exec(stdout)?.[1] : undefined;
}

/** Waits until all hosts present a certificate other than `old`, and returns its serial number. */
async function untilServed(
  name: string,
  { rootPath = pebble.rootPath, old = "", hosts = lab.hosts } = {},
): Promise<string> {
  let serial = "";
  for (const host of hosts) {
    serial = await waitFor(`${host.name} to serve ${name}`, async () => {
      const served = await servedSerial(host, name, rootPath);
      return served !== old && served;
    });
  }
  return serial;
}

async function setUp(roles: ("manager" | "worker")[], options: PebbleOptions = {}): Promise<void> {
  [pebble] = await Promise.all([
    startPebble(lab, options),
    loadProxyImage(lab.hosts),
    formSwarm(lab, ...roles),
  ]);
  const labels = ["--label", "shoal.ingress.host=shop.test", "--label", "shoal.ingress.port=80"];
  const acme = [
    "--acme-email",
    "ops@shop.test",
    "--acme-directory",
    pebble.directoryUrl,
    "--acme-ca",
    pebble.directoryCaPath,
  ];
  await lab.host(1).run(["shoal", "ingress", "enable", "--image", PROXY_IMAGE, ...acme]);
  await lab
    .host(1)
    .docker("service", "create", "-d", "--no-resolve-image", "--name", "web", ...labels, IMAGE);
}

describeLab("ingress certificates", { ...OPTIONS, hosts: 3 }, (made) => {
  beforeAll(async () => {
    lab = made();
    await setUp(["manager", "manager"], { defaultAddress: lab.host(3).address });
  });

  test("one order gives every host the certificate", async () => {
    await untilServed("shop.test");
    expect(pebble.orderCount()).toBe(1);
    expect(await infoOf("shop.test")).toMatchObject({
      State: "valid",
      Source: "acme",
      UsedBy: ["shop.test"],
    });
    const { ExpiresAt = "" } = (await infoOf("shop.test")) ?? {};
    expect(
      await lab
        .host(2)
        .run([
          "curl",
          "-s",
          "--unix-socket",
          "/run/shoal/docker.sock",
          "http://d/shoal/v1/metrics",
        ]),
    ).toContain(
      `shoal_ingress_certificate_expiry_seconds{service="web",host="shop.test"} ${Date.parse(ExpiresAt) / 1_000}`,
    );
    expect(await lab.host(2).run(["shoal", "events"])).toMatch(/shop\.test.*issued by Pebble/);
  });

  test("an admin renews it", async () => {
    const old = await untilServed("shop.test");
    expect(await cert(lab.host(2), "renew", "shop.test")).toMatchObject({
      code: 0,
      stdout: expect.stringContaining("Obtained"),
    });
    await untilServed("shop.test", { old });
    expect(pebble.orderCount()).toBe(2);
  });

  fullTest("settings that the CA refuses fail the command, and cost no order", async () => {
    const enable = (url: string) =>
      lab
        .host(2)
        .tryRun([
          "shoal",
          "ingress",
          "enable",
          "--acme-directory",
          url,
          "--acme-ca",
          pebble.directoryCaPath,
        ]);
    expect(await enable(`${pebble.directoryUrl}-wrong`)).toMatchObject({
      code: 1,
      stderr: expect.stringContaining("failed to register the ACME account"),
    });
    expect((await enable(pebble.directoryUrl)).code).toBe(0);
    expect(pebble.orderCount()).toBe(2);
  });

  test("a hostname without a DNS record is explained, and succeeds once the record exists", async () => {
    await pebble.setDnsFailure("new.test", true);
    await route("shop.test,new.test");
    await waitFor("the failure", async () => (await infoOf("new.test"))?.State === "failed");
    expect((await cert(lab.host(1), "ls")).stdout).toMatch(
      /could not validate.*AAAA record of new\.test.*cert renew new\.test/,
    );
    expect(await cert(lab.host(1), "renew")).toMatchObject({
      code: 1,
      stderr: expect.stringContaining("could not validate"),
    });
    await pebble.setDnsFailure("new.test", false);
    expect((await cert(lab.host(1), "renew")).code).toBe(0);
    await untilServed("new.test");
  });

  test("a user's wildcard certificate is served and replaced without an order", async () => {
    const ca = await createRootCa({ nowMs: Date.now() });
    const [rootPath, path] = [join(lab.dir, "own-root.pem"), join(lab.dir, "own.pem")];
    writeFileSync(rootPath, ca.certificatePem);
    const add = async () => {
      const pair = await issueApiCertificate({
        ca,
        kind: "server",
        names: ["*.own.test"],
        lifetimeMs: 86_400_000,
        nowMs: Date.now(),
      });
      writeFileSync(path, `\ufeff${pair.keyPem}${pair.certificatePem}`.replaceAll("\n", "\r\n"));
      return (await cert(lab.host(2), "add", path)).stdout;
    };
    const orderCount = pebble.orderCount();
    expect(await add()).toStartWith("Added certificate *.own.test");
    await route("shop.test,new.test,a.own.test");
    const old = await untilServed("a.own.test", { rootPath });
    expect(await add()).toStartWith("Replaced");
    await untilServed("a.own.test", { rootPath, old });
    expect(pebble.orderCount()).toBe(orderCount);

    expect((await cert(lab.host(1), "rm", "*.own.test")).stderr).toContain(
      "HTTPS for a.own.test would fail",
    );
    expect((await cert(lab.host(1), "rm", "--force", "*.own.test")).code).toBe(0);
    await untilServed("a.own.test");
    for (const host of lab.hosts) {
      expect(host.agentLog()).not.toContain("PRIVATE KEY");
      expect(
        (await host.tryRun(["grep", "-rl", "PRIVATE KEY", CACHE_DIR, "/var/lib/shoal/state"]))
          .stdout,
      ).toBe("");
    }
  });

  test("the next leader completes the order of a leader that was killed", async () => {
    const nodes = await lab
      .host(1)
      .docker("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}");
    const leader = lab.host(Number(/h(\d) Leader/.exec(nodes)?.[1]));
    const [orderCount, validationCount] = [pebble.orderCount(), pebble.validationCount()];
    await pebble.holdValidations(true);
    await route("shop.test,late.test");
    await waitFor("the validation", () => pebble.validationCount() > validationCount, {
      intervalMs: 20,
    });
    await leader.killAgent("SIGKILL");
    await pebble.holdValidations(false);
    await untilServed("late.test", { hosts: lab.hosts.filter((host) => host !== leader) });
    await leader.startAgent();
    await untilServed("late.test");
    expect(pebble.orderCount()).toBe(orderCount + 1);
  });

  fullTest("a host that boots without managers serves HTTPS", async () => {
    const [first, second, third] = [lab.host(1), lab.host(2), lab.host(3)];
    await Promise.all([first.killAgent("SIGKILL"), second.killAgent("SIGKILL"), third.powerOff()]);
    await third.powerOn();
    await third.startDockerd();
    await third.startAgent();
    await untilServed("shop.test");
    await Promise.all([first.startAgent(), second.startAgent()]);
  });

  fullTest(
    "disabling ingress removes the keys from the hosts, and enabling it needs no order",
    async () => {
      await waitFor("the managers", () => infoOf("shop.test"));
      const orderCount = pebble.orderCount();
      await lab.host(1).run(["shoal", "ingress", "disable", "--yes"]);
      for (const host of lab.hosts)
        await waitFor(
          `${host.name} to delete its copy`,
          async () => (await host.tryRun(["test", "-e", CACHE_DIR])).code !== 0,
        );
      await lab.host(1).run(["shoal", "ingress", "enable", "--image", PROXY_IMAGE]);
      await untilServed("shop.test");
      expect(pebble.orderCount()).toBe(orderCount);
    },
  );
});

describeLab("short-lived certificates", { ...OPTIONS, hosts: 1, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await setUp([], { lifetimeSeconds: 45 });
  });

  test("are renewed before they expire", async () => {
    const first = await untilServed("shop.test");
    await waitFor("the renewal", async () => {
      const serial = await servedSerial(lab.host(1), "shop.test");
      expect(serial).toBeDefined();
      return serial !== first;
    });
    expect(pebble.orderCount()).toBe(2);
  });

  test("keys survive a key rotation, a backup and a restore", async () => {
    const [host, backup] = [lab.host(1), join(lab.dir, "cluster.backup")];
    await host.run(["shoal", "vault", "rotate"]);
    await host.run(["shoal", "backup", "--output", backup]);
    await host.docker("swarm", "leave", "--force");
    expect((await host.tryRun(["test", "-e", CACHE_DIR])).code).toBe(1);
    await host.run(["shoal", "restore", backup, "--advertise-addr", host.address]);
    const old = await untilServed("shop.test");
    await untilServed("shop.test", { old });
    expect(host.agentLog()).not.toContain("Failed to decrypt");
  });
});
