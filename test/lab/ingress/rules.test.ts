/** The manual's site with rules. h1 has Debian's HAProxy, h2 the newest one, and h3 runs 0.3.0. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import { LONG_HANG_MS, waitAtMost } from "../../../scripts/lab/command.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { type Pebble, startPebble } from "../../../scripts/lab/pebble.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { setServiceLabels } from "../../../scripts/lab/service-labels.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { exampleOf } from "../support/manual.ts";

const SITE = "https://shop.example.com";
const RELEASED = releaseCommit("0.3.0");
let lab: Lab;
let pebble: Pebble;

async function deploy(users: string) {
  const dir = join(lab.dir, "shop");
  const server =
    "mkdir -p /site; echo page | tee /site/admin > /site/index.html; httpd -p 1 -h /site; exec httpd -f -h /site";
  const image = `image: lab:latest\n    entrypoint: [sh, -c, "${server}"]`;
  mkdirSync(dir, { recursive: true });
  writeFileSync(
    join(dir, "compose.yaml"),
    exampleOf("route-rules", "yaml").replace("build: .", image),
  );
  writeFileSync(join(dir, "admins.txt"), users);
  const { code, stdout, stderr } = await lab
    .host(1)
    .tryRun(`shoal deploy --yes --stable 1 -f ${dir}/compose.yaml`.split(" "));
  return { code, text: stdout + stderr };
}

async function upgrade(index: number): Promise<void> {
  await lab.host(index).killAgent();
  await lab.host(index).install(DEFAULT_BINARY);
  await lab.host(index).startAgent();
}

async function statusOf(host: number, url: string, ...flags: string[]) {
  const curl = `curl -s -m 30 -o /dev/null -w %{http_code}%{redirect_url} --cacert ${pebble.rootPath} --connect-to ::${lab.host(host).address}:`;
  return (await lab.client.tryRun([...curl.split(" "), ...flags, url])).stdout;
}

const until = (status: string, ...request: Parameters<typeof statusOf>) =>
  waitFor(
    `${status} for ${request.join(" ")}`,
    async () => (await statusOf(...request)) === status,
  );

const obstacle = await commitObstacle(RELEASED);
describeLab(
  "route rules",
  { hosts: 3, isFullOnly: true, ...(obstacle && { obstacle }) },
  (made) => {
    beforeAll(async () => {
      lab = made();
      const released = await buildCommit(RELEASED);
      for (const host of lab.hosts) await host.install(released);
      await Promise.all(lab.hosts.map((host) => host.startAgent()));
      await formSwarm(lab, "worker", "worker");
      await Promise.all([1, 2].map(upgrade));
      await Promise.all([
        loadProxyImage([lab.host(1), lab.host(3)]),
        loadProxyImage([lab.host(2)], "newest"),
      ]);
      pebble = await startPebble(lab);
      const acme = `--acme-email ops@example.test --acme-directory ${pebble.directoryUrl} --acme-ca ${pebble.directoryCaPath}`;
      // A trusted proxy needs feature level 4, to which the leader rises a minute after its upgrade.
      const enable = `shoal ingress enable --image ${PROXY_IMAGE} ${acme} --trusted-proxy 192.0.2.1`;
      await waitAtMost(300_000, "feature level 4", () =>
        Bun.sleep(3_000).then(() => lab.host(1).run(enable.split(" "))),
      );
    });

    test("a file of htpasswd is refused without being shown", async () => {
      const { code, text } = await deploy("ann:$apr1$hidden\n");
      expect([code, text]).toEqual([1, expect.stringContaining("write the password itself")]);
      expect(text).not.toContain("hidden");
    });

    test("new proxies enforce the rules, and the old one serves nothing of the hostname", async () => {
      expect(await deploy("\ufeffann:first\r\n")).toEqual({
        code: 0,
        text: expect.stringContaining("on h3 are too old for rules"),
      });
      for (const host of [1, 2]) {
        await until(`308${SITE}/a?b`, host, "https://www.shop.example.com/a?b");
        await until("200", host, `${SITE}/admin`, "-uann:first");
        expect(await statusOf(host, `${SITE}/admin`)).toBe("401");
        expect(await statusOf(host, `${SITE}/%61dmin`)).toBe("400");
      }
      for (const path of ["/admin", "/%61dmin"]) await until("503", 3, SITE + path);
      for (const path of ["/..", "/../admin"])
        expect(await statusOf(3, SITE + path, "--path-as-is")).toBe("400");
      expect(await lab.host(1).run(["shoal", "ingress", "ls"])).toMatch(
        /allow, basic-auth.*on h3: .*too old/s,
      );
    });

    test("100 changes and a new secret lose no request, and give no unprotected response", async () => {
      const seen = new Set<string>();
      const done = new AbortController();
      const clients = [1, 2, 3].map(async (host) => {
        for (let count = 0; count < 2_000 && !done.signal.aborted; count++)
          for (const user of ["ann:first", "ann:wrong"])
            seen.add(`h${host} ${user} ${await statusOf(host, `${SITE}/admin`, "-u", user)}`);
      });
      try {
        for (let change = 0; change < 100; change++) {
          await setServiceLabels(lab.host(1), "shop_web", {
            "shoal.ingress.admin.allow": `203.0.113.9,10.${change}.0.0/16`,
          });
          await statusOf(1, SITE);
        }
        expect((await deploy("ann:first\nbob:second\n")).code).toBe(0);
        await until("200", 2, `${SITE}/admin`, "-ubob:second");
      } finally {
        done.abort();
        await Promise.all(clients);
      }
      expect([...seen].sort()).toEqual([
        ...["h1", "h2"].flatMap((host) => [`${host} ann:first 200`, `${host} ann:wrong 401`]),
        "h3 ann:first 503",
        "h3 ann:wrong 503",
      ]);
    });

    test("a rename waits until its new task on the old node listens", async () => {
      const file = join(lab.dir, "slow.json");
      const deployAs = (name: string, seconds: number) => {
        const labels = { "shoal.ingress.host": "slow.test", "shoal.ingress.tls": "off" };
        const server = `echo ${name} > /index.html; sleep ${seconds}; exec httpd -f -h /`;
        const placement = { constraints: ["node.hostname==h3"] };
        const service = {
          image: "lab:latest",
          entrypoint: ["sh", "-c", server],
          deploy: { labels, placement },
        };
        writeFileSync(file, JSON.stringify({ services: { [name]: service } }));
        const command = `shoal deploy --yes --stable 1 --project-name slow -f ${file}`;
        return lab.host(1).run(command.split(" "), { timeoutMs: LONG_HANG_MS });
      };
      await deployAs("web", 0);
      await deployAs("site", 25);
      expect(await statusOf(1, "http://slow.test/")).toBe("200");
    });

    test.each([
      ["without a health check keeps the former port", "plain", undefined, "200"],
      [
        "with a health check fails too",
        "checked",
        { test: ["CMD", "true"], interval: "1s" },
        "503",
      ],
    ])(
      "a wrong port label for a task on the old node %s",
      async (_title, name, healthcheck, status) => {
        const file = join(lab.dir, `${name}.json`);
        const deployTo = (port: number) => {
          const labels = {
            "shoal.ingress.host": `${name}.test`,
            "shoal.ingress.tls": "off",
            "shoal.ingress.port": `${port}`,
          };
          const web = {
            image: "lab:latest",
            entrypoint: ["sh", "-c", "echo page > /index.html; exec httpd -f -h /"],
            healthcheck,
            deploy: { labels, placement: { constraints: ["node.hostname==h3"] } },
          };
          writeFileSync(file, JSON.stringify({ services: { web } }));
          const command = `shoal deploy --yes --stable 1 --timeout 45 --project-name ${name} -f ${file}`;
          return lab.host(1).tryRun(command.split(" "), { timeoutMs: LONG_HANG_MS });
        };
        expect((await deployTo(80)).code).toBe(0);
        const { code, stdout, stderr } = await deployTo(81);
        expect([code, stdout + stderr]).toEqual([1, expect.stringMatching(/on (port )?81/)]);
        expect(await statusOf(1, `http://${name}.test/`)).toBe(status);
      },
    );

    test("the old node serves the rules once it is upgraded, and a removed user is refused", async () => {
      await upgrade(3);
      await until("200", 3, `${SITE}/admin`, "-uann:first");
      expect((await deploy("bob:second")).code).toBe(0);
      for (const host of [1, 2, 3]) await until("401", host, `${SITE}/admin`, "-uann:first");
    });

    test("a node that boots without managers still has the users", async () => {
      await lab.host(1).killAgent("SIGKILL");
      await lab.host(2).powerOff();
      await lab.host(2).powerOn();
      await lab.host(2).startDockerd();
      await lab.host(2).startAgent();
      await until("200", 2, `${SITE}/admin`, "-ubob:second");
      expect(await statusOf(2, `${SITE}/admin`)).toBe("401");
    });
  },
);
