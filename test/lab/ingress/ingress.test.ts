/** Ingress as its users meet it: with stacks, roles and a remote client. The tests build on each other. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type Pebble, startPebble } from "../../../scripts/lab/pebble.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const API_PORT = 2_376;
const SHOP = "shop.example.test";

let lab: Lab;
let pebble: Pebble;

/** Runs a command on the worker, as a remote client of the manager with the user's certificate. */
async function as(user: string, ...command: string[]) {
  const { code, stdout, stderr } = await lab
    .host(2)
    .tryRun([
      "env",
      `DOCKER_HOST=tcp://${lab.host(1).address}:${API_PORT}`,
      "DOCKER_TLS_VERIFY=1",
      `DOCKER_CERT_PATH=${join(lab.dir, "api", `client-${user}`)}`,
      ...command,
    ]);
  return { code, text: stdout + stderr };
}

async function succeed(user: string, ...command: string[]): Promise<string> {
  const { code, text } = await as(user, ...command);
  expect(code, text).toBe(0);
  return text;
}

/** Returns the command that deploys `web` on an internal network, and `api` below /cgi-bin. */
function deploy(stack: string, version: string, ...flags: string[]): string[] {
  const service = (task: string, labels: object, replicas: number) => ({
    image: "lab:latest",
    environment: { TASK: task, PORT: "8080" },
    deploy: {
      replicas,
      update_config: { parallelism: 0, monitor: "1s" },
      labels: { "shoal.ingress.host": SHOP, "shoal.ingress.port": 8080, ...labels },
    },
  });
  const web = { ...service(`web-${version}`, {}, 2), networks: ["private"] };
  const api = service("api", { "shoal.ingress.path": "/cgi-bin" }, 1);
  const path = join(lab.dir, stack, "compose.yaml");
  mkdirSync(join(lab.dir, stack), { recursive: true });
  const networks = { private: { internal: true } };
  writeFileSync(path, JSON.stringify({ services: { web, api }, networks }));
  return ["shoal", "deploy", "-f", path, "--yes", "--stable", "1", ...flags];
}

/** Requests the URL from one host, verifying its certificate. Returns the body and the status. */
async function get(host: number, url: string): Promise<string> {
  const { stdout, stderr } = await lab.client.tryRun([
    ..."curl -sS --max-time 10 -w %{http_code} --cacert".split(" "),
    pebble.rootPath,
    `--connect-to`,
    `::${lab.host(host).address}:`,
    url,
  ]);
  return stdout + stderr;
}

const waitForResponse = (host: number, url: string, text: string) =>
  waitFor(`"${text}" from ${url} on h${host}`, async () => (await get(host, url)).includes(text));

describeLab("HTTP ingress", { hosts: 2 }, (made) => {
  beforeAll(async () => {
    lab = made();
    const manager = lab.host(1);
    const dir = join(lab.dir, "api");
    const server = join(dir, `server-${manager.address}`);
    const certs = (line: string) => manager.run(["shoal", "api-certs", dir, ...line.split(" ")]);
    await certs(`--host ${manager.address} --client admin`);
    await certs("--client deployer --role deployer");
    for (const stack of ["shop", "bank"])
      await certs(`--client ${stack} --role deployer --stack ${stack}`);
    await manager.startAgent([
      `--api-listen=tcp://0.0.0.0:${API_PORT}`,
      `--tlscacert=${join(server, "ca.pem")}`,
      `--tlscert=${join(server, "cert.pem")}`,
      `--tlskey=${join(server, "key.pem")}`,
    ]);
    await lab.host(2).startAgent();
    await Promise.all([formSwarm(lab, "worker"), loadProxyImage(lab.hosts)]);
    pebble = await startPebble(lab);
  });
  afterAll(() => pebble?.stop());

  test("an occupied port is explained, and the proxy starts once the port is free", async () => {
    await lab.host(2).engine(..."run -d --name squatter --network host lab:latest".split(" "));
    const { code, text } = await as(
      "admin",
      ..."shoal ingress enable --acme-email ops@example.test".split(" "),
      `--acme-directory=${pebble.directoryUrl}`,
      `--acme-ca=${pebble.directoryCaPath}`,
      `--image=${PROXY_IMAGE}`,
    );
    const reason = /No proxy is serving on h2: .*port 80/i;
    expect([code, text]).toEqual([1, expect.stringMatching(reason)]);
    expect(await succeed("admin", "shoal", "ingress", "ls")).toMatch(reason);
    expect(await succeed("admin", "shoal", "why", "shoal-ingress")).toMatch(reason);
    await lab.host(2).engine("rm", "-f", "squatter");
    await waitForResponse(2, `http://${SHOP}/`, "404");
    expect(await succeed("admin", "shoal", "ingress", "enable")).toContain("2 of 2 serving");
  });

  test("when a scoped user's deployment returns, its URL works through every host", async () => {
    const output = await succeed("shop", ...deploy("shop", "v1"));
    expect(output).toContain(`https://${SHOP}/ -> shop_web`);
    expect(output).not.toMatch(/warning: (?!image)/);
    for (const host of [1, 2]) {
      expect(await get(host, `https://${SHOP}/`)).toContain("task=web-v1");
      expect(await get(host, `https://${SHOP}/cgi-bin/index.cgi`)).toContain("task=api");
      expect(await get(host, `http://${SHOP}/`)).toEndWith("308");
    }
    expect(pebble.orderCount()).toBe(1);
    expect(await succeed("shop", "shoal", "ingress", "ls")).toMatch(
      /shop_web:8080 +2 +valid until/,
    );
  });

  test("a route to a closed port fails the deployment, and the old tasks keep serving", async () => {
    const path = join(lab.dir, "shop", "compose.yaml");
    const good = readFileSync(path, "utf8");
    const command = ["shoal", "deploy", "-f", path, "--yes", "--stable", "1"];
    const before = await get(2, `https://${SHOP}/`);
    expect(before).toEndWith("200");
    writeFileSync(
      path,
      good
        .replace('"shoal.ingress.port":8080', '"shoal.listen":"3s","shoal.ingress.port":8080')
        .replace('"PORT":"8080"', '"PORT":"3000"'),
    );
    const deployment = as("shop", ...command);
    const statuses = new Set<string>();
    await waitFor("the deployment to end", async () => {
      statuses.add((await get(2, `https://${SHOP}/`)).slice(-3));
      return Bun.peek.status(deployment) !== "pending";
    });
    const { code, text } = await deployment;
    expect([code, text]).toEqual([1, expect.stringContaining("does not listen on port 8080")]);
    expect([text, ...statuses]).toEqual([expect.stringContaining("Rolled back"), "200"]);

    const relabel = (port: number) =>
      succeed(
        "shop",
        ..."docker service update -d shop_web --label-add".split(" "),
        `shoal.ingress.port=${port}`,
      );
    await relabel(9090);
    await waitFor("the alert", async () =>
      (await as("shop", "shoal", "alerts")).text.includes("does not listen on port 9090"),
    );
    expect(await get(2, `https://${SHOP}/`)).toEndWith("200");
    await relabel(8080);
    writeFileSync(path, good);
  });

  fullTest(
    "a label with the wrong protocol raises an alert, and the route keeps the right one",
    async () => {
      const update = (...flags: string[]) =>
        succeed("shop", "docker", "service", "update", "-d", ...flags, "shop_web");
      const hasAlert = async () =>
        (await as("shop", "shoal", "alerts")).text.includes("does not speak h2c");
      await update("--label-add", "shoal.ingress.protocol=h2c");
      await waitFor("the alert", hasAlert);
      expect(await get(2, `https://${SHOP}/`)).toEndWith("200");
      await update("--label-rm", "shoal.ingress.protocol");
      await waitFor("the alert to end", async () => !(await hasAlert()));
    },
  );

  test("another stack can neither take nor see the hostname", async () => {
    const { code, text } = await as("bank", ...deploy("bank", "v1"));
    expect([code, text]).toEqual([1, expect.stringContaining("belongs to another stack")]);
    expect(await succeed("bank", "shoal", "ingress", "ls", "--json")).not.toContain("shop");
  });

  test("a deployer can neither change the proxy nor read its private keys", async () => {
    const id = await lab.host(1).engine("ps", "-q", "-f", "name=shoal-ingress");
    expect(await succeed("admin", "docker", "exec", id, "echo", "in")).toContain("in");
    for (const command of [
      "shoal ingress enable --restart",
      "shoal ingress disable --yes",
      "docker service rm shoal-ingress",
      `docker exec ${id} true`,
      `docker cp ${id}:/ -`,
    ]) {
      const { code, text } = await as("deployer", ...command.split(" "));
      expect([command, code, text]).toEqual([command, 1, expect.stringMatching(/admin|managed/)]);
    }
  });

  test("a running service without networks gets a route from a label", async () => {
    await succeed("admin", ..."docker service create -q --name plain lab:latest".split(" "));
    const labels = "--label-add shoal.ingress.host=plain.test --label-add shoal.ingress.tls=off";
    await succeed("admin", ...`docker service update -d ${labels} plain`.split(" "));
    for (const host of [1, 2]) await waitForResponse(host, "http://plain.test/", "version=");
  });

  fullTest("a canary gets its share of requests", async () => {
    await succeed("shop", ...deploy("shop", "v2", "--canary", "1"));
    const versions: string[] = [];
    for (let count = 0; count < 20; count += 1)
      versions.push(/task=(\S+)/.exec(await get(2, `https://${SHOP}/`))?.[1] ?? "error");
    expect(new Set(versions)).toEqual(new Set(["web-v1", "web-v2"]));
    expect(versions.filter((version) => version === "web-v2").length).toBeWithin(5, 16);
  });

  fullTest("neither another port nor a new path on a slow service loses a request", async () => {
    const service = (name: string, port: number, path: string, replicas: number, delay = 0) => ({
      image: "lab:latest",
      entrypoint: [
        "sh",
        "-c",
        `echo ${name} > /page; sleep ${delay}; exec httpd -f -h / -p ${port}`,
      ],
      stop_grace_period: "1s",
      deploy: {
        replicas,
        // Four tasks in a row that refuse a connection would use up the proxy's retries.
        update_config: { parallelism: 4, delay: "5s", monitor: "1s", order: "start-first" },
        labels: {
          "shoal.ingress.host": "move.test",
          "shoal.ingress.tls": "off",
          "shoal.ingress.port": port,
          "shoal.ingress.path": path,
          // The nodes probe the routes of a port together.
          "shoal.ingress.second.host": `${name === "api" ? name : "www"}.move.test`,
          "shoal.ingress.second.tls": "off",
          "shoal.ingress.second.port": port,
        },
      },
    });
    const path = join(lab.dir, "move.json");
    const deployAll = (services: object) => {
      writeFileSync(path, JSON.stringify({ services }));
      return succeed(
        "admin",
        ...`shoal deploy -f ${path} --project-name move --yes --stable 1`.split(" "),
      );
    };
    const answersDuring = async (deployment: Promise<string>) => {
      const answers = new Set<string>();
      for (let isOver = false; !isOver;) {
        isOver = Bun.peek.status(deployment) !== "pending";
        const text = await get(2, "http://move.test/page?[1-10]");
        for (const answer of text.replaceAll("\n", " ").split(/(?<= \d{3})/)) answers.add(answer);
        await Bun.sleep(100);
      }
      await deployment;
      return [...answers];
    };
    await deployAll({ web: service("v1", 80, "/", 8) });
    await waitForResponse(2, "http://move.test/page", "v1");
    const web = service("v2", 3_000, "/", 8);
    expect(await answersDuring(deployAll({ web }))).toEqual(["v1 200", "v2 200"]);
    const api = service("api", 80, "/page", 1, 5);
    expect(await answersDuring(deployAll({ web, api }))).toEqual(["v2 200", "api 200"]);
    await succeed("admin", "docker", "stack", "rm", "move");
  });

  fullTest("a bad proxy image stops at the first node, and can be corrected", async () => {
    const missing = ["localhost/missing:1", "No such image", 2] as const;
    const withoutHaproxy = ["lab:latest", "non-zero exit (127)", 1] as const;
    for (const [image, error, servingCount] of [missing, missing, withoutHaproxy, withoutHaproxy]) {
      const bad = await as("admin", "shoal", "ingress", "enable", "--image", image);
      expect([bad.code, bad.text]).toEqual([1, expect.stringContaining(error)]);
      expect(bad.text).toContain(`shoal ingress enable --image ${PROXY_IMAGE}`);
      const responses = await Promise.all([1, 2].map((host) => get(host, `https://${SHOP}/`)));
      expect(responses.filter((text) => text.endsWith("200"))).toHaveLength(servingCount);
    }
    await succeed("admin", "shoal", "ingress", "enable", "--image", PROXY_IMAGE);
    for (const host of [1, 2]) expect(await get(host, `https://${SHOP}/`)).toEndWith("200");
  });

  fullTest(
    "an image that never listens stays on one node, and an excluded proxy restarts",
    async () => {
      const script = String.raw`printf '#!/bin/sh\nexec sleep 999\n' > /bin/haproxy; chmod +x /bin/haproxy`;
      for (const host of lab.hosts) {
        await host.engine("run", "--name=hang", "--network=none", "lab:latest", "sh", "-c", script);
        await host.engine("commit", "hang", "localhost/hang:1");
      }
      const bad = await as("admin", "shoal", "ingress", "enable", "--image", "localhost/hang:1");
      expect([bad.code, bad.text]).toEqual([
        1,
        expect.stringContaining("not listening on any port"),
      ]);
      const responses = await Promise.all([1, 2].map((host) => get(host, `https://${SHOP}/`)));
      expect(responses.filter((text) => text.endsWith("200"))).toHaveLength(1);

      const good = lab.host(responses[0]?.endsWith("200") ? 1 : 2);
      const moved = ["--image=localhost/hang:1", `--constraint=node.hostname!=${good.name}`];
      expect((await as("admin", "shoal", "ingress", "enable", ...moved)).code).toBe(1);
      await good.engine("kill", await good.engine("ps", "-q", "--filter=name=shoal-ingress"));
      await waitForResponse(good.index, `https://${SHOP}/`, "200");
      await succeed(
        "admin",
        "shoal",
        "ingress",
        "enable",
        "--image",
        PROXY_IMAGE,
        "--no-constraint",
      );
      for (const host of [1, 2]) expect(await get(host, `https://${SHOP}/`)).toEndWith("200");
    },
  );

  test("disabling frees the ports, and the routes say why they are not served", async () => {
    await succeed("admin", "shoal", "ingress", "disable", "--yes");
    for (const host of [1, 2]) expect(await get(host, `http://${SHOP}/`)).toContain("(7)");
    expect(await succeed("shop", "shoal", "why", "shop_web")).toContain("Ingress is disabled");
  });
});
