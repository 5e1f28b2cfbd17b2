/** The manual's site with rules, on one node. The lab's client plays a load balancer that ends TLS. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { CLIENT_ADDRESS } from "../../../scripts/lab/fabric.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";
import { exampleOf } from "../support/manual.ts";

const SITE = "shop.example.com";
const OFFICE = "203.0.113.200";
let lab: Lab;

/** Returns curl's command for a request that claims to come from `client` over HTTPS. It prints the response's head. */
const curl = (url: string, client: string, ...flags: string[]) => [
  ...`curl -sS -m 30 -o /dev/null -D - --connect-to ::${lab.host(1).address}:`.split(" "),
  "-HX-Forwarded-Proto:https",
  `-HX-Forwarded-For:${client}`,
  ...flags,
  `http://${url}`,
];
const get = (...request: Parameters<typeof curl>) => lab.client.run(curl(...request));

describeLab("a site behind a load balancer", { hosts: 1, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    const host = lab.host(1);
    await Promise.all([host.docker("swarm", "init"), loadProxyImage(lab.hosts)]);
    const enable = `shoal ingress enable --image ${PROXY_IMAGE} --trusted-proxy ${CLIENT_ADDRESS}`;
    await host.run(enable.split(" "));
    const dir = join(lab.dir, "shop");
    const server =
      "mkdir -p /site; echo page | tee /site/admin > /site/index.html; exec httpd -f -h /site";
    const image = `image: lab:latest\n    entrypoint: [sh, -c, "${server}"]`;
    mkdirSync(dir);
    writeFileSync(
      join(dir, "compose.yaml"),
      exampleOf("route-rules", "yaml").replace("build: .", image),
    );
    writeFileSync(join(dir, "admins.txt"), "ann:first\n");
    await host.run(`shoal deploy --yes --stable 1 -f ${dir}/compose.yaml`.split(" "));
    await waitFor("the site", async () => (await get(SITE, OFFICE)).startsWith("HTTP/1.1 200"));
  });

  test("www is redirected, and responses get HSTS", async () => {
    expect(await get(`www.${SITE}/a?b`, OFFICE)).toContain(`location: https://${SITE}/a?b\r\n`);
    expect(await get(SITE, "192.0.2.1")).toContain("strict-transport-security: max-age=31536000");
  });

  test("the protected path needs the address, the password and its own spelling", async () => {
    for (const [path, client, user, status] of [
      ["admin", OFFICE, "ann:first", 200],
      ["admin", OFFICE, "ann:wrong", 401],
      ["admin", "192.0.2.1", "ann:first", 403],
      ["%61dmin", OFFICE, "ann:first", 400],
    ] as const)
      expect(await get(`${SITE}/${path}`, client, "-u", user)).toStartWith(`HTTP/1.1 ${status}`);
  });

  test("another sender cannot claim an address or HTTPS", async () => {
    const host = lab.host(1);
    expect(await host.run(curl(`${SITE}/admin`, OFFICE, "-uann:first"))).toContain(" 403 ");
    const head = await host.run(curl(SITE, OFFICE));
    expect(head).toStartWith("HTTP/1.1 200");
    expect(head).not.toContain("strict-transport-security");
  });
});
