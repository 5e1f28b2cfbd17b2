/** DNS-01, external account binding and renewal information, with lego, Knot DNS, Pebble and HAProxy. */
import { beforeAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import type { CertificateInfo } from "../../../agent/specs/ingress.ts";
import { DEFAULT_LEGO_IMAGE } from "../../../core/certificates/zones.ts";
import { ROUTER_ADDRESS } from "../../../scripts/lab/fabric.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { startAcmeServers } from "../support/acme/servers.ts";
import { buildArtifact } from "../support/apps/images.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const OPTIONS = { agents: true, isFullOnly: true, tools: ["pebble-challtestsrv", "curl"] };
const LEGO_IMAGE = "localhost/lego:1";
const WRONG_KEY = Buffer.from("a key that nobody has ever issued").toString("base64");
let lab: Lab;
let ca: Awaited<ReturnType<typeof startAcmeServers>>;

const shoal = (...args: string[]) => lab.host(1).run(["shoal", ...args]);
const ingress = (...args: string[]) => lab.host(1).tryRun(["shoal", "ingress", ...args]);
const route = (hosts: string) =>
  lab
    .host(1)
    .docker("service", "update", "-d", "--label-add", `shoal.ingress.host=${hosts}`, "web");
const legoContainers = (host: Host) => host.engine("ps", "-aq", "-f", "name=shoal-lego");
const failure = (pattern: RegExp) => ({ code: 1, stderr: expect.stringMatching(pattern) });
const OBTAINED = { stderr: "", stdout: expect.stringContaining("Obtained a certificate") };

function fileWith(text: string): string {
  writeFileSync(join(lab.dir, "credentials"), text);
  return join(lab.dir, "credentials");
}

function addZone(secret: string, ...flags: string[]) {
  const file = fileWith(`DNSUPDATE_NAMESERVER=${ROUTER_ADDRESS}
DNSUPDATE_TSIG_ALGORITHM=hmac-sha256.
DNSUPDATE_TSIG_KEY=updater
DNSUPDATE_TSIG_SECRET=${secret}
SOME_PASSWORD=it's $(exit 1) text`);
  const settings = ["--provider=rfc2136", `--image=${LEGO_IMAGE}`, `--resolver=${ROUTER_ADDRESS}`];
  return ingress("zone", "add", "shop.test", "--credentials-file", file, ...settings, ...flags);
}

/** Waits until the hosts present a trusted certificate other than `old`, and returns it. */
async function untilServed(name: string, old = "", hosts = lab.hosts): Promise<string> {
  let pem = "";
  for (const { address } of hosts) {
    const curl = ["curl", "-s", "-m5", "--noproxy", "*", "--cacert", ca.rootPath, "-w%{certs}"];
    pem = await waitFor(
      `${address} to serve ${name}`,
      async () => {
        const target = ["--resolve", `${name}:443:${address}`, `https://${name}/`];
        const { code, stdout } = await lab.client.tryRun([...curl, ...target]);
        const served = /-----BEGIN.*?END CERTIFICATE-----/s.exec(stdout)?.[0];
        return code === 0 && served !== old && served;
      },
      { intervalMs: 500 },
    );
  }
  return pem;
}

function findLeader(): Promise<Host> {
  return waitFor("the leader", async () => {
    const format = "--format={{.Hostname}} {{.ManagerStatus}}";
    const nodes = await lab
      .host(1)
      .docker("node", "ls", format)
      .catch(() => "");
    return lab.hosts.find(({ name }) => nodes.includes(`${name} Leader`));
  });
}

describeLab("wildcard certificates", OPTIONS, (made) => {
  beforeAll(async () => {
    lab = made();
    const { path } = await buildArtifact("lego");
    [ca] = await Promise.all([
      startAcmeServers(lab),
      loadProxyImage(lab.hosts),
      lab.host(1).engine("import", "-c", 'ENTRYPOINT ["/lego"]', path, LEGO_IMAGE),
      formSwarm(lab, "manager", "manager"),
    ]);
  });

  test("the default image has the version that these tests run", async () => {
    const output = await lab
      .host(1)
      .engine("run", "--rm", "--network=none", LEGO_IMAGE, "--version");
    expect(`goacme/lego:v${output.split(" ")[2]}`).toBe(DEFAULT_LEGO_IMAGE);
  });

  test("a CA that requires external account binding accepts only the right key", async () => {
    const label = "--label=shoal.ingress.host=www.shop.test";
    await lab
      .host(1)
      .docker("service", "create", "-d", "--no-resolve-image", "--name=web", label, IMAGE);
    const acme = [`--acme-directory=${ca.directoryUrl}`, `--acme-ca=${ca.directoryCaPath}`];
    expect(
      await ingress("enable", "--image", PROXY_IMAGE, "--acme-email=ops@shop.test", ...acme),
    ).toMatchObject(failure(/must include.*--acme-eab-kid/));
    const bind = (key: string) =>
      ingress("enable", "--acme-eab-kid=ops", "--acme-eab-key-file", fileWith(`${key}\n`));
    expect(await ingress("cert", "renew")).toMatchObject(failure(/must include.*--acme-eab-kid/));
    expect(await bind(WRONG_KEY)).toMatchObject(failure(/verification.*--acme-eab-key-file/));
    expect(await ingress("cert", "renew")).toMatchObject(
      failure(/verification.*--acme-eab-key-file/),
    );
    expect((await bind(ca.bindingKey)).code).toBe(0);
    await untilServed("www.shop.test");
  });

  test("an HTTP-01 renewal names its predecessor, also after a change of the address", async () => {
    const old = await untilServed("www.shop.test");
    await shoal("ingress", "enable", "--acme-email=new+ops@shop.test");
    expect(await ingress("cert", "renew", "www.shop.test")).toMatchObject(OBTAINED);
    await untilServed("www.shop.test", old);
    expect(ca.replacementCount()).toBe(1);
  });

  test("a wrong image or provider is explained", async () => {
    await shoal("image", "push", LEGO_IMAGE);
    expect(await addZone(WRONG_KEY, `--image=${PROXY_IMAGE}`)).toMatchObject(failure(/lacks lego/));
    expect(await addZone(WRONG_KEY, "--provider=nobody")).toMatchObject(
      failure(/check --provider/),
    );
  });

  test("wrong credentials are reported within a minute, and are not shown", async () => {
    const startMs = performance.now();
    const result = await addZone(WRONG_KEY);
    const elapsedMs = performance.now() - startMs;
    expect(result.stderr).not.toContain(WRONG_KEY);
    expect(result).toMatchObject(failure(/check --credentials-file of zone shop\.test.*lego: /));
    expect(elapsedMs).toBeLessThan(scaledForLoad(60_000));
    const routes = await shoal("ingress", "ls");
    expect(routes).toContain("check --credentials-file");
    expect(routes).not.toContain("lego: ");
    await untilServed("www.shop.test");
  });

  test("with port 80 closed, one order covers all hostnames under the wildcard", async () => {
    await ca.holdValidations(true);
    const [old, orderCount] = [await untilServed("www.shop.test"), ca.orderCount()];
    expect(await addZone(ca.tsigSecret)).toMatchObject(OBTAINED);
    const pem = await untilServed("www.shop.test", old);
    expect(new X509Certificate(pem).subjectAltName).toBe("DNS:*.shop.test");
    await route("www.shop.test,api.shop.test,*.shop.test");
    expect(await addZone(ca.tsigSecret)).toMatchObject(OBTAINED);
    for (const name of ["api.shop.test", "any.shop.test"])
      expect(await untilServed(name)).toBe(pem);
    expect(ca.orderCount()).toBe(orderCount + 1);
    expect(await ca.challengeRecord("shop.test")).toBe("");
  });

  test("an admin renews the wildcard after a key rotation", async () => {
    const [old, count] = [await untilServed("api.shop.test"), ca.replacementCount()];
    await shoal("vault", "rotate");
    expect(await ingress("cert", "renew", "api.shop.test")).toMatchObject(OBTAINED);
    await untilServed("api.shop.test", old);
    expect(ca.replacementCount()).toBe(count + 1);
  });

  test("the leader renews a wildcard when the CA asks for it", async () => {
    await route("api.shop.test,a.eu.shop.test");
    const old = await untilServed("a.eu.shop.test");
    await ca.requestRenewal(old);
    // A new leader asks at once, instead of in six hours.
    const leader = await findLeader();
    await leader.killAgent("SIGKILL");
    await untilServed(
      "a.eu.shop.test",
      old,
      lab.hosts.filter((host) => host !== leader),
    );
    await leader.startAgent();
  });

  test("a leader that is killed during an order costs one more, and leaves nothing behind", async () => {
    const leader = await findLeader();
    const [old, orderCount] = [await untilServed("api.shop.test"), ca.orderCount()];
    ca.setFault("hold-challenge");
    await shoal("ingress", "cert", "renew", "-d", "*.shop.test");
    await waitFor("the TXT record", async () => (await ca.challengeRecord("shop.test")) !== "");
    expect(await leader.engine("inspect", await legoContainers(leader))).not.toContain(
      ca.tsigSecret,
    );
    await leader.killAgent("SIGKILL");
    ca.setFault("none");
    await untilServed(
      "api.shop.test",
      old,
      lab.hosts.filter((host) => host !== leader),
    );
    for (const host of lab.hosts) expect(await legoContainers(host)).toBe("");
    await leader.startAgent();
    await findLeader();
    expect(ca.orderCount()).toBe(orderCount + 2);
    expect(await ca.challengeRecord("shop.test")).toBe("");
  });

  test("a certificate that lego cannot download is fetched later, without another order", async () => {
    const orderCount = ca.orderCount();
    ca.setFault("lose-certificate");
    await route("api.shop.test,shop.test");
    await waitFor(
      "the failure",
      async () => (await ingress("cert", "ls")).stdout.includes("Certificate not found"),
      { intervalMs: 1_000 },
    );
    ca.setFault("none");
    expect(await ingress("cert", "renew")).toMatchObject(OBTAINED);
    await untilServed("shop.test");
    expect(ca.orderCount()).toBe(orderCount + 1);
  });

  test("a rate limit ends lego, and holds against an admin", async () => {
    ca.setFault("rate-limit");
    expect(await ingress("cert", "renew", "shop.test")).toMatchObject(
      failure(/rate limit was reached/),
    );
    expect(await ingress("cert", "renew", "shop.test")).toMatchObject(
      failure(/asked shoal to wait another/),
    );
    ca.setFault("none");
  });

  test("no output, log or file has the credentials", async () => {
    const commands = ["events", "ingress ls --json", "ingress zone ls --json", "ingress cert ls"];
    const outputs = await Promise.all(commands.map((command) => shoal(...command.split(" "))));
    const text = [...outputs, ...lab.hosts.map((host) => host.agentLog())].join("\n");
    expect(text).toContain("order failed: the DNS provider");
    const secrets = [ca.tsigSecret, ca.bindingKey, WRONG_KEY];
    for (const secret of secrets) expect(text).not.toContain(secret);
    const grep = ["grep", "-rlF", ...secrets.map((it) => `-e${it}`), "/var/lib/shoal"];
    expect(await lab.host(1).tryRun(grep)).toMatchObject({ code: 1, stdout: "" });
  });

  test("without the zone, a hostname returns to HTTP-01", async () => {
    const certificates = JSON.parse(
      await shoal("ingress", "cert", "ls", "--json"),
    ) as CertificateInfo[];
    expect(certificates.find(({ Name }) => Name === "*.shop.test")?.UsedBy).toEqual([
      "api.shop.test",
    ]);
    const old = await untilServed("api.shop.test");
    await ca.holdValidations(false);
    expect(await ingress("zone", "rm", "shop.test")).toMatchObject(
      failure(/has routes for.*--force/),
    );
    await shoal("ingress", "zone", "rm", "--force", "shop.test");
    const pem = await untilServed("api.shop.test", old);
    expect(new X509Certificate(pem).subjectAltName).toBe("DNS:api.shop.test");
  });
});
