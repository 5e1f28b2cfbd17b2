/** The ingress of h1 and h2 behind nginx and then HAProxy, which run on h3, outside the cluster. */
import { beforeAll, expect, test } from "bun:test";
import { HEALTH_PATH } from "../../../core/objects/ingress.ts";
import { LONG_HANG_MS } from "../../../scripts/lab/command.ts";
import { CLIENT_ADDRESS } from "../../../scripts/lab/fabric.ts";
import { type Pebble, startPebble } from "../../../scripts/lab/pebble.ts";
import { PROXY_IMAGE, proxyRootTar } from "../../../scripts/lab/proxy-image.ts";
import { certificateFor } from "../../net/proxy/harness.ts";
import { buildArtifact } from "../support/apps/images.ts";
import { waitFor } from "../support/lab.ts";
import { describeSystemdLab, type SystemdLab } from "../support/systemd-lab.ts";
import { createService, formSystemdSwarm, untilRunning } from "../support/systemd-swarm.ts";

const HOST = "shop.example.test";
const BALANCER = "192.168.77.3";
const APP = `global
  maxconn 200
frontend app
  mode http
  timeout client 1m
  bind :80
  http-request return content-type text/plain lf-string "%[req.fhdr(x-forwarded-for)] %[req.fhdr(x-forwarded-proto)]"`;
const NGINX = `daemon off; user nobody nogroup; events {}
http {
  server { listen 80; return 301 https://$host$request_uri; }
  server {
    listen 443 ssl; listen [::]:443 ssl;
    ssl_certificate /lb/site.pem; ssl_certificate_key /lb/site.pem;
    proxy_set_header Host $host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    proxy_set_header X-Forwarded-Proto $scheme;
    location / { proxy_pass http://192.168.77.1; }
    location /.well-known/ { proxy_ssl_server_name on; proxy_ssl_name $host; proxy_pass https://192.168.77.2; }
  }
}`;
/** Without retries, only the health URL keeps connections from a proxy that has stopped. */
const HAPROXY = `global
  maxconn 200
listen site
  bind :::443 v4v6
  retries 0
  timeout connect 5s
  timeout client 1m
  timeout server 1m
  option httpchk GET ${HEALTH_PATH}
  default-server send-proxy-v2 check port 80 check-send-proxy
  server h1 192.168.77.1:443
  server h2 [fd77::2]:443
`;

let lab: SystemdLab;
let pebble: Pebble;
const words = (line: string) => line.split(" ");
const shoal = (line: string) =>
  lab.host(1).run(["shoal", ...words(line)], { timeoutMs: LONG_HANG_MS });

/** Claims another address and scheme, and returns those that the task has seen. */
async function seenThrough(address: string): Promise<string> {
  const claims = "-H X-Forwarded-For:192.0.2.1 -H X-Forwarded-Proto:http";
  const { stdout, stderr } = await lab.client.tryRun(
    words(`curl -ksS -m 20 ${claims} --connect-to ::${address}: https://${HOST}/`),
  );
  return (stdout + stderr).replace("::ffff:", "");
}

async function expectClientsBehind(image: string, config: string, command: string): Promise<void> {
  const host = lab.host(3);
  host.writeFile("/lb/config", config);
  await host.tryRun(words("docker rm -f lb"));
  await host.run(
    words(`docker run -d --name lb --network host -v /lb:/lb ${image} ${command} /lb/config`),
  );
  await waitFor(
    "the client's address",
    async () => (await seenThrough(BALANCER)) === `${CLIENT_ADDRESS} https`,
  );
  expect(await seenThrough("[fd77::3]")).toBe("fd78::9 https");
  expect(await seenThrough(lab.host(2).address)).toBe(`${CLIENT_ADDRESS} https`);
}

describeSystemdLab("ingress behind load balancers", { hosts: 3, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    const nodes = lab.hosts.slice(0, 2);
    const stdin = Bun.file(await proxyRootTar("newest"));
    for (const host of lab.hosts) await host.run(["docker", "import", "-", PROXY_IMAGE], { stdin });
    await Promise.all(nodes.map((host) => host.install()));
    await formSystemdSwarm({ ...lab, hosts: nodes }, "worker");
    pebble = await startPebble(lab);
    lab.host(1).writeFile("/root/ca.pem", await Bun.file(pebble.directoryCaPath).text());
    const acme = `--acme-email ops@example.test --acme-directory ${pebble.directoryUrl} --acme-ca /root/ca.pem`;
    await shoal(
      `ingress enable --image ${PROXY_IMAGE} ${acme} --trusted-proxy ${BALANCER} fd77::3`,
    );
    const flags = [
      ...words(`--mode global --stop-signal USR1 -l shoal.ingress.host=${HOST}`),
      `--env=CONFIG=${APP}`,
    ];
    await createService(
      lab.host(1),
      "app",
      ...flags,
      PROXY_IMAGE,
      "sh",
      "-c",
      'echo "$CONFIG" > /tmp/cfg; exec haproxy -db -f /tmp/cfg',
    );
    await untilRunning(lab.host(1), "app", 2);
    await waitFor("HTTPS", async () => (await seenThrough(lab.host(2).address)).endsWith(" https"));
  });

  test("behind nginx that ends and forces TLS, tasks see the client, and a certificate renews", async () => {
    const stdin = Bun.file((await buildArtifact("debian")).path);
    await lab.host(3).run(words("docker import - localhost/nginx:1"), { stdin });
    lab.host(3).writeFile("/lb/site.pem", (await certificateFor("lb", HOST)).pem);
    await expectClientsBehind("localhost/nginx:1", NGINX, "nginx -c");
    await pebble.setAddresses(HOST, [BALANCER]);
    const validations = pebble.validationCount();
    await shoal(`ingress cert renew ${HOST}`);
    expect(pebble.issuedCount()).toBe(2);
    // Pebble reuses one authorization in a hundred, even if it is told to reuse none.
    if (pebble.validationCount() === validations) await shoal(`ingress cert renew ${HOST}`);
    expect(await lab.host(3).run(words("docker exec lb cat /var/log/nginx/access.log"))).toMatch(
      /acme-challenge\S* HTTP\S* 200/,
    );
  });

  test("behind HAProxy with the PROXY protocol, tasks see the client", async () => {
    await shoal("ingress enable --proxy-protocol");
    await expectClientsBehind(PROXY_IMAGE, HAPROXY, "haproxy -db -f");
  });

  const setH2 = (availability: string) =>
    lab.host(1).docker(...words(`node update --availability ${availability} h2`));
  const countOf = async (state: string) =>
    (await lab.host(3).tryRun(words("docker logs lb"))).stderr.split(`is ${state}`).length;
  test.each<[string, () => Promise<unknown>]>([
    ["a reboot of the worker", () => lab.host(2).reboot()],
    ["a reboot of the manager", () => lab.host(1).reboot()],
    ["a replacement of the proxies", () => shoal("ingress enable --restart")],
    [
      "starting the container of a proxy that has ended",
      async () => {
        const proxy = () => lab.host(2).run(words("docker ps -q --filter name=shoal-ingress"));
        const tasks = async () =>
          (await lab.host(1).docker(...words("service ps -q shoal-ingress"))).split("\n");
        const [old, before] = [await proxy(), await tasks()];
        const added = async () => (await tasks()).filter((id) => !before.includes(id));
        // `docker restart` does this, but the task survives if the agent does not see the gap.
        await lab.host(2).run(["docker", "stop", old]);
        await waitFor("its replacement", async () => (await added()).length > 0);
        await lab.host(2).run(["docker", "start", old]);
        await waitFor("the old proxy to stop", async () => !(await proxy()).includes(old));
        await waitFor("its ports", async () =>
          (await seenThrough(lab.host(2).address)).endsWith(" https"),
        );
        // A replacement that starts beside the revived container fails, and is replaced too.
        expect(await added()).toHaveLength(1);
      },
    ],
    [
      "a drain",
      async () => {
        await setH2("drain");
        await waitFor(
          "the proxy to stop",
          async () => !(await lab.host(2).run(words("docker ps -q"))),
        );
        await setH2("active");
      },
    ],
  ])("%s loses no request", async (_title, act) => {
    const seen = new Set<string>();
    const done = new AbortController();
    const client = (async () => {
      for (let count = 0; count < 5_000 && !done.signal.aborted; count++) {
        seen.add(await seenThrough(BALANCER));
        await Bun.sleep(100);
      }
    })();
    try {
      await act();
      await waitFor(
        "the balancer to use both nodes",
        async () => (await countOf("UP")) === (await countOf("DOWN")),
      );
      await waitFor("both tasks", () => untilRunning(lab.host(1), "app", 2));
      for (const _ of lab.hosts) seen.add(await seenThrough(BALANCER));
    } finally {
      done.abort();
      await client;
    }
    expect([...seen]).toEqual([`${CLIENT_ADDRESS} https`]);
  });
});
