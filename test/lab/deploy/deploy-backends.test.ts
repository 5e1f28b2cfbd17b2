/** Deployments that change only the backend of a proxy. Each case has its own stack, and they run at the same time. */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { writeFiles } from "../../agent/client/project/project-dir.ts";
import { describeLab, formSwarm, type Lab } from "../support/lab.ts";

let lab: Lab;

const BASE = { image: "lab:latest", init: true, stop_grace_period: "1s" };
const PROXY = String.raw`#!/bin/sh
body=$(timeout 5 wget -q -O - "$(cat /etc/front/upstream.conf)") || printf 'Status: 502 Bad Gateway\r\n'
printf 'Content-Type: text/plain\r\n\r\n%s' "$body"
`;
const backend = (port: number, metricsPort: number) => ({
  ...BASE,
  command: ["sh", "-c", `httpd -p ${metricsPort} -h /tmp; exec httpd -f -p ${port} -h /www`],
});

/** The proxy finds `api:3000` only in a mounted directory. */
async function deploy(stack: string, front: object, backends: object) {
  const command = ["sh", "-c", "cat /etc/front/proxy.sh > /www/cgi-bin/index.cgi; exec serve"];
  const proxy = { ...BASE, command, volumes: ["./front:/etc/front:ro"], ...front };
  writeFiles(join(lab.dir, stack), {
    "compose.yaml": { services: { front: proxy, ...backends } },
    "front/proxy.sh": PROXY,
    "front/upstream.conf": "http://api:3000/",
  });
  const { code, stdout, stderr } = await lab
    .host(1)
    .tryRun(["shoal", "deploy", "--yes", "-f", join(lab.dir, stack, "compose.yaml")], {
      timeoutMs: 400_000,
    });
  return { code, text: stdout + stderr };
}

const resultOf = (code: number, text: RegExp) => ({ code, text: expect.stringMatching(text) });
const HEALTHY = resultOf(0, /is healthy/);

describeLab("backends of a proxy", { hosts: 1, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await Promise.all([formSwarm(lab), loadProxyImage(lab.hosts)]);
    await lab.host(1).run(["shoal", "ingress", "enable", `--image=${PROXY_IMAGE}`]);
  });

  test.concurrent("a backend may move its metrics, but not the port that the proxy's file names", async () => {
    const front = { ports: ["8081:80"], depends_on: ["api"] };
    const run = (port: number, metricsPort: number) =>
      deploy("ports", front, { api: backend(port, metricsPort) });
    const get = () => lab.client.curl(`http://${lab.host(1).address}:8081/`);
    expect(await run(3000, 2112)).toEqual(HEALTHY);
    expect(await run(4000, 2112)).toEqual(
      resultOf(1, /no longer on 3000, where ports_front[^]*Rolled back to revision 1/),
    );
    expect(await get()).toContain("client=");
    expect(await run(3000, 2112)).toEqual({ code: 0, text: expect.not.stringContaining("4000") });
    expect(await run(3000, 9464)).toEqual(HEALTHY);
    expect(await get()).toContain("client=");
  });

  test.concurrent("a renamed backend is refused, and one without its files is rolled back", async () => {
    const labels = { "shoal.ingress.host": "shop.test", "shoal.ingress.tls": "off" };
    const front = { healthcheck: { test: ["CMD", "true"], interval: "2s" }, deploy: { labels } };
    const run = (name: string) => deploy("renamed", front, { [name]: backend(3000, 2112) });
    const curl = ["curl", "-sS", "--max-time", "20", "-H", "Host: shop.test"];
    const get = () => lab.client.run([...curl, `http://${lab.host(1).address}/`]);
    expect(await run("api")).toEqual(HEALTHY);
    expect(await get()).toContain("client=");
    expect(await run("php")).toEqual(resultOf(1, /names the host api/));
    const api = {
      ...BASE,
      command: "sh -c 'httpd -p 2112 -h /tmp; exec httpd -f -p 3000 -h /tmp'",
    };
    expect(await deploy("renamed", front, { api })).toEqual(
      resultOf(
        1,
        /passes its health check, but answers GET shop.test[^]*Rolled back to revision 1/,
      ),
    );
    expect(await get()).toContain("client=");
  });
});
