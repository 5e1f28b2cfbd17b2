/** Chooses among fake managers, which a fake ssh reaches at a socket named after the host. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createClusterApi } from "../../../agent/client/api-client.ts";
import { dockerEndpoint } from "../../../agent/client/endpoint.ts";
import { connectToManager } from "../../../agent/client/failover.ts";
import { repointContext, useContext } from "../../../agent/client/provision/context.ts";
import { createLogins } from "../../../agent/client/provision/remote.ts";
import { saveKnownCluster } from "../../../agent/client/known-managers.ts";
import { makeCertificates } from "../api/tls-fixture.ts";

const MAIN = join(import.meta.dir, "../../../agent/main.ts");
const dir = mkdtempSync(join(tmpdir(), "shoal-failover-"));
const SSH = `#!/bin/sh
[ "$1" = -G ] && exit
while [ "$1" != -- ]; do shift; done
[ "$2" = cloud.invalid ] && { echo 'Please login as the user "ubuntu" rather than the user "root".'; exit 142; }
[ -e "${dir}/$2.reinstalled" ] && { echo 'Host key verification failed.' >&2; exit 255; }
exec docker --host "unix://${dir}/$2" system dial-stdio
`;
const NAMES = ["m1", "m2", "m3"];
const managers = NAMES.map((nodeId) => ({ nodeId, addr: `${nodeId}.invalid:2377` }));
const targetOf = (name: string) =>
  ({ type: "ssh", host: `${name}.invalid`, path: "/shoal.sock" }) as const;

describe.skipIf(Bun.which("docker") === null)("failover (needs the docker command)", () => {
  const { PATH, TMPDIR } = process.env;
  const env = { DOCKER_CONFIG: join(dir, "config") };
  const servers = new Map<string, Bun.Server<undefined>>();
  let writes: string[] = [];
  const stop = async (name: string) => {
    await servers.get(name)?.stop(true);
    rmSync(join(dir, `${name}.invalid`), { force: true });
  };
  const serve = async (name: string, node: object | "silent" = {}, delayMs = 0) => {
    await stop(name);
    const fetch = async ({ method }: Request) => {
      if (method === "POST") {
        writes.push(name);
        void stop(name);
      }
      if (node === "silent" || method === "POST") return new Promise<Response>(() => {});
      await Bun.sleep(delayMs);
      return Response.json({
        node: { clusterId: "c", nodeId: name, isManager: true, managers, ...node },
      });
    };
    servers.set(name, Bun.serve({ unix: join(dir, `${name}.invalid`), fetch }));
  };
  const connect = async (headStartMs = 60_000) => {
    const reasons: string[] = [];
    const api = await connectToManager(targetOf("m1"), {
      env,
      headStartMs,
      onSwitch: (it) => reasons.push(it),
    });
    return { api, reasons };
  };
  /** Lets the client meet the cluster, and leaves only m1 running. */
  const meet = async () => {
    await serve("m1");
    await connect();
  };

  beforeAll(() => {
    mkdirSync(join(dir, "bin"));
    writeFileSync(join(dir, "bin/ssh"), SSH, { mode: 0o755 });
    Object.assign(process.env, { PATH: `${dir}/bin:${PATH}`, TMPDIR: dir });
  });
  afterEach(async () => {
    for (const name of NAMES) await stop(name);
    rmSync(env.DOCKER_CONFIG, { recursive: true, force: true });
    writes = [];
  });
  afterAll(() => {
    process.env["PATH"] = PATH;
    if (TMPDIR === undefined) delete process.env["TMPDIR"];
    else process.env["TMPDIR"] = TMPDIR;
    rmSync(dir, { recursive: true });
  });

  test.each<[string, object | "silent" | undefined]>([
    ["Cannot reach", undefined],
    ["has not responded", "silent"],
    ["has no leader", { leaderLostMs: 5_000 }],
    ["is not an active manager", { isManager: false }],
    ["is not an active manager", { isManager: false, clusterId: undefined, nodeId: undefined }],
  ])("turns to a manager that it has learned, and says why: %s", async (reason, first) => {
    await meet();
    await Promise.all([first ? serve("m1", first) : stop("m1"), serve("m3")]);
    const { api, reasons } = await connect(first === "silent" ? 50 : undefined);
    expect([api.name, reasons]).toEqual(["ssh://m3.invalid", [expect.stringContaining(reason)]]);
  });

  test.each([{ clusterId: "other" }, { nodeId: "restored" }, { isManager: false }])(
    "does not fall back to a host with %j",
    async (node) => {
      await meet();
      await Promise.all([stop("m1"), serve("m2", node)]);
      expect(await connect().catch(String)).toContain(
        "Cannot reach the cluster at ssh://m1.invalid",
      );
    },
  );

  test("does not fall back if the selected host has another key", async () => {
    await Promise.all([meet(), serve("m2")]);
    writeFileSync(join(dir, "m1.invalid.reinstalled"), "");
    const outcome = await connect().catch(String);
    rmSync(join(dir, "m1.invalid.reinstalled"));
    expect(outcome).toContain("Host key");
  });

  test("falls back from a lost host, whatever its name", async () => {
    const target = targetOf("certificate");
    const options = { env, onSwitch: () => {} };
    await Promise.all([serve("certificate", { nodeId: "m1" }), serve("m2")]);
    await connectToManager(target, options);
    await stop("certificate");
    expect((await connectToManager(target, options)).name).toBe("ssh://m2.invalid");
  });

  test.each(["other/server-127.0.0.1", "own/server-elsewhere"])(
    "does not fall back if the selected host has the certificate %s",
    async (folder) => {
      const root = mkdtempSync(join(dir, "certs-"));
      const host = "127.0.0.1";
      await makeCertificates(join(root, "own"), [{ host: [host] }, { host: ["elsewhere"] }]);
      await makeCertificates(join(root, "other"), [{ host: [host] }]);
      const tlsOf = (name: string) => {
        const read = (file: string) => readFileSync(join(root, name, `${file}.pem`), "utf8");
        return { ca: read("ca"), cert: read("cert"), key: read("key"), rejectUnauthorized: true };
      };
      const listen = (name: string, nodeId: string) => {
        const { cert, key } = tlsOf(name);
        const node = { clusterId: "c", nodeId, isManager: true, managers };
        const fetch = () => Response.json({ node });
        return Bun.serve({ hostname: host, port: 0, tls: { cert, key }, fetch });
      };
      using m1 = listen(folder, "m1");
      using m2 = listen(`own/server-${host}`, "m2");
      const hosts = Object.entries({ m1, m2 }).map(([nodeId, { port }]) => ({
        nodeId,
        address: `tcp://${host}:${port}`,
        isManager: true,
        isGiven: true,
      }));
      saveKnownCluster({ clusterId: "c", hosts }, env);
      const tls = tlsOf(`own/server-${host}`);
      const target = { type: "tcp", host, port: m1.port ?? 0, tls } as const;
      expect(await connectToManager(target, { env, onSwitch: () => {} }).catch(String)).toContain(
        "Cannot reach",
      );
    },
  );

  test("keeps the selected host if no other is better, or if its former cluster is gone", async () => {
    await meet();
    await Promise.all(["m1", "m2"].map((name) => serve(name, { leaderLostMs: 5_000 })));
    expect((await connect()).api.name).toBe("ssh://m1.invalid");
    await Promise.all([serve("m1", { clusterId: "new", nodeId: "n1", managers: [] }), stop("m2")]);
    expect((await connect()).api.name).toBe("ssh://m1.invalid");
    await Promise.all([stop("m1"), serve("m2")]);
    expect(await connect().catch(String)).toContain("Cannot reach");
  });

  test.each(["new", "c"])(
    "refuses a host that has left a running cluster for one with the ID %s, and can repoint",
    async (clusterId) => {
      await meet();
      await Promise.all([serve("m1", { clusterId, nodeId: "n1", managers: [] }), serve("m2")]);
      expect(await connect().catch(String)).toMatch(/another cluster.*runs at ssh:..m2\.invalid/);
      const options = { env, headStartMs: 60_000, staysInCluster: true, onSwitch: () => {} };
      expect((await connectToManager(targetOf("m1"), options)).name).toBe("ssh://m2.invalid");
      rmSync(join(env.DOCKER_CONFIG, "shoal/managers.json"));
      expect((await connect()).api.name).toBe("ssh://m1.invalid");
    },
  );

  test("keeps a host that has joined its cluster again", async () => {
    await meet();
    await Promise.all([serve("m1", { nodeId: "n1" }), serve("m2")]);
    expect((await connect()).api.name).toBe("ssh://m1.invalid");
  });

  test("prefers a slower manager with a leader to one that is cut off", async () => {
    await meet();
    await Promise.all([stop("m1"), serve("m2", { leaderLostMs: 5_000 }), serve("m3", {}, 1_500)]);
    expect((await connect()).api.name).toBe("ssh://m3.invalid");
  });

  test.each([undefined, "silent"] as const)(
    "uses a manager without a leader if the last one is %p",
    async (last) => {
      await meet();
      await Promise.all([stop("m1"), serve("m2", { leaderLostMs: 1 })]);
      if (last) await serve("m3", last);
      expect((await connect(last && 50)).api.name).toBe("ssh://m2.invalid");
    },
  );

  test("says why it can use none of the other managers", async () => {
    await meet();
    await Promise.all([stop("m1"), serve("m3", { clusterId: "other" })]);
    writeFileSync(join(dir, "m2.invalid.reinstalled"), "");
    const outcome = await connect().catch(String);
    rmSync(join(dir, "m2.invalid.reinstalled"));
    expect(outcome).toMatch(/m1\.invalid.*m2\.invalid.*Host key.*m3\.invalid.*not a working/s);
  });

  test("does not repeat a write, and moves on only when a watcher asks", async () => {
    await Promise.all([meet(), serve("m2")]);
    const { api } = await connect();
    expect(await api.json("/services/create", { method: "POST" }).catch(String)).toContain(
      "Cannot reach",
    );
    expect(api.name).toBe("ssh://m1.invalid");
    await api.reconnect?.();
    expect([api.name, writes]).toEqual(["ssh://m2.invalid", ["m1"]]);
  });

  test.each(["PUT", "DELETE"] as const)(
    "sends a %s once if its connection breaks",
    async (method) => {
      const path = join(dir, method);
      const server = createServer((socket) =>
        socket.on("data", (bytes) => {
          if (bytes.includes("GET /")) socket.write("HTTP/1.1 204 No Content\r\n\r\n");
          else {
            writes.push(method);
            socket.destroy();
          }
        }),
      ).listen(path);
      const api = createClusterApi({ type: "unix", path });
      await api.json("/");
      await api.json("/", { method }).catch(String);
      server.close();
      expect(writes).toEqual([method]);
    },
  );

  test("suggests an upgrade if the manager lacks a route", async () => {
    const path = join(dir, "older");
    const fetch = () => Response.json({ message: "page not found" }, { status: 404 });
    using _server = Bun.serve({ unix: path, fetch });
    const api = createClusterApi({ type: "unix", path });
    expect(await api.json("/shoal/v1/new").catch(String)).toContain("shoal help upgrade");
  });

  test("explains a login that prints a message", async () => {
    const api = createClusterApi({ type: "ssh", host: "cloud.invalid", path: "/run/shoal.sock" });
    expect(await api.json("/_ping").catch(String)).toContain("the login prints a message");
  });

  test("waits for a slow host that the cluster no longer lists", async () => {
    await meet();
    await serve("m1", { clusterId: "new", nodeId: "n1", managers: [] }, 2_000);
    await serve("m2", { managers: managers.slice(1) });
    expect(await connect(1).catch(String)).toContain("ssh://m1.invalid is now in another cluster");
  });

  test("a watcher does not follow its host into another cluster", async () => {
    await meet();
    const { api } = await connect();
    await serve("m1", { clusterId: "new", nodeId: "n1", managers: [] });
    await api.json("/").catch(String);
    await api.reconnect?.();
    expect(await api.json("/").catch(String)).toContain("has left its cluster");
    await serve("m2");
    await api.reconnect?.();
    expect(await api.json("/")).toMatchObject({ node: { nodeId: "m2" } });
  });

  test("works with a corrupt cache, and repoints a context", async () => {
    mkdirSync(join(env.DOCKER_CONFIG, "shoal"), { recursive: true });
    writeFileSync(join(env.DOCKER_CONFIG, "shoal/managers.json"), "[{");
    await meet();
    useContext({ name: "prod", address: "ssh://m1.invalid/shoal.sock" }, env);
    repointContext({ name: "prod", address: "ssh://m2.invalid/shoal.sock" }, env);
    expect(dockerEndpoint(env)).toEqual({
      context: "prod",
      address: "ssh://m2.invalid/shoal.sock",
    });
  });

  test("repoint warns if no manager with a leader answers", async () => {
    await meet();
    await Promise.all([stop("m1"), serve("m2", { leaderLostMs: 5_000 })]);
    useContext({ name: "prod", address: "ssh://m1.invalid/shoal.sock" }, env);
    const child = Bun.spawn([process.execPath, MAIN, "cluster", "repoint"], {
      env: { ...env, PATH: process.env["PATH"], TMPDIR: dir },
      stderr: "pipe",
    });
    expect(await child.stderr.text()).toContain("warning: ssh://m2.invalid has no leader");
    expect(await child.stdout.text()).toContain("now points to ssh://m2.invalid");
  });

  test("provisioning names the user that a cloud image wants", async () => {
    const host = { name: "root@cloud", target: { ...targetOf("cloud"), user: "root" } };
    expect(await createLogins(false)(host).catch(String)).toContain(
      "Name the host as ubuntu@cloud.invalid",
    );
  });
});
