/** `shoal` commands from a machine outside the cluster, over TLS with a context that the Docker CLI created. */
import { beforeAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { describeLab, type Lab } from "../support/lab.ts";

let lab: Lab;
let binary = "";
let address = "";
const at = (...parts: string[]) => join(lab.dir, ...parts);
const onClient = (...command: string[]) =>
  lab.client.tryRun([
    "env",
    "-i",
    `PATH=${process.env["PATH"]}`,
    `DOCKER_CONFIG=${at("laptop")}`,
    ...command,
  ]);
const shoal = (line: string) => onClient(binary, ...line.split(" "));
const succeeds = async (line: string) => {
  const result = await shoal(line);
  expect(result).toMatchObject({ code: 0 });
  return result.stdout;
};

describeLab("shoal commands on another machine", { hosts: 1 }, (made) => {
  beforeAll(async () => {
    lab = made();
    const h1 = lab.host(1);
    address = `tcp://${h1.address}:2376`;
    binary = (await h1.run(["sh", "-c", "command -v shoal"])).trim();
    await h1.run(["shoal", "api-certs", at("api"), "--host", h1.address, "--client", "admin"]);
    await h1.run(["shoal", "api-certs", at("api"), "--client", "viewer", "--access", "look"]);
    await h1.run(["shoal", "api-certs", at("other"), "--client", "admin"]);
    const server = at("api", `server-${h1.address}`);
    await h1.startAgent([
      "--api-listen=tcp://0.0.0.0:2376",
      `--tlscacert=${server}/ca.pem`,
      `--tlscert=${server}/cert.pem`,
      `--tlskey=${server}/key.pem`,
    ]);
    await h1.docker("swarm", "init", "--advertise-addr", h1.address);
    const admin = at("api/client-admin");
    for (const [name, ca] of [
      ["prod", "api"],
      ["wrong-ca", "other"],
    ] as const) {
      const endpoint = `host=${address},ca=${at(ca, "ca.pem")},cert=${admin}/cert.pem,key=${admin}/key.pem`;
      await onClient("docker", "context", "create", name, "--docker", endpoint);
    }
    await onClient("docker", "context", "use", "prod");
  });

  test("the current context is used to deploy, inspect and back up", async () => {
    const db = {
      image: "lab:latest",
      command: "sleep 1000",
      stop_grace_period: "1s",
      deploy: { labels: { "shoal.stateful": "true" } },
    };
    await Bun.write(at("shop.json"), JSON.stringify({ services: { db } }));
    const deployed = await shoal(`stack deploy --resolve-image never -c ${at("shop.json")} shop`);
    expect(deployed).toMatchObject({
      code: 0,
      stderr: `Target: ${address} (Docker context "prod")\n`,
    });
    expect(await succeeds("stack ls")).toMatch(/shop +1 +1\/1 +running/);
    expect(await succeeds("why shop_db")).toContain("shop_db");
    expect(await succeeds("slots ls shop_db")).toMatch(/shop_db-1 +h1/);
    expect(JSON.parse((await shoal("net doctor --json")).stdout)).toHaveProperty("errors");
    await succeeds(`backup --output ${at("backup")}`);
    expect(existsSync(at("backup"))).toBe(true);
    expect(await succeeds(`upgrade --dry-run --to ${binary}`)).toMatch(/h1 +leader .* up to date/);
  });

  test("a server that the context's CA did not sign is rejected", async () => {
    const { code, stderr } = await shoal("--context wrong-ca stack rm shop");
    expect(code).toBe(1);
    expect(stderr).toMatch(/Cannot reach the cluster at tcp:.*certificate/);
  });

  test("on a manager, DOCKER_HOST with a read-only certificate does not fall back to root's socket", async () => {
    const viewer = [
      `DOCKER_HOST=${address}`,
      "DOCKER_TLS_VERIFY=1",
      `DOCKER_CERT_PATH=${at("api/client-viewer")}`,
    ];
    const { code, stderr } = await lab
      .host(1)
      .tryRun(["env", ...viewer, "shoal", "stack", "rm", "shop"]);
    expect(code).toBe(1);
    expect(stderr).toContain("--role");
    // When DOCKER_HOST points at the local engine's socket, shoal commands still use this host's agent.
    expect(await lab.host(1).run(["shoal", "stack", "ls"], { engine: true })).toContain("shop");
  });

  test("the stack is removed from the remote cluster", async () => {
    expect(await succeeds("stack rm shop")).toContain("Removed stack shop");
    expect(await lab.host(1).docker("service", "ls", "-q")).toBe("");
  });
});
