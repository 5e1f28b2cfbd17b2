/** Revocation through the routes, the node's settings, its saved list and a real TLS listener. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "node:tls";
import type { RevocationStatus } from "../../../agent/api/routes/cluster/revocations.ts";
import { startTlsListener, type TlsListener } from "../../../agent/api/tls-listener.ts";
import {
  digestOf,
  type LocalRevocations,
  openLocalRevocations,
} from "../../../agent/platform/revocation/local-list.ts";
import { settingsItem } from "../../../core/dispatcher/assignments.ts";
import { REVOCATIONS_MAX } from "../../../core/objects/revocation.ts";
import { issueApiCertificate } from "../../../net/pki/issue.ts";
import { CLUSTER_ID, NODE_ID } from "./fake-ports.ts";
import { type ApiLab, createLab } from "./lab.ts";
import { makeCertificates, tlsFilesIn } from "./tls-fixture.ts";

const PATH = "/shoal/v1/revocations";
const REQUEST = "GET /images/json HTTP/1.1\r\nHost: docker\r\n\r\n";
let dir = "";
let lab: ApiLab;
let engine: net.Server;
let local: LocalRevocations;
let listener: TlsListener;
const read = (...parts: string[]) => readFileSync(join(dir, ...parts), "utf8");

async function startHost() {
  local = openLocalRevocations(dir, { error: () => undefined });
  const socket = join(dir, "engine.sock");
  listener = await startTlsListener({
    host: "127.0.0.1",
    port: 0,
    files: tlsFilesIn(join(dir, "server-127.0.0.1")),
    upstreams: { innerSocketPath: socket, engineSocket: socket },
    revocations: local,
  });
}

async function restartHost() {
  await listener.close();
  await startHost();
}

function sendSettings() {
  const { rows } = lab.ports;
  const node = rows.node(NODE_ID);
  const item = node && settingsItem(rows, node);
  local.take({ put: item ? [item] : [] });
}

async function change(method: string, query: string, body?: object) {
  const response = await lab.call(method, `${PATH}${query}`, body);
  sendSettings();
  return response;
}
const revoke = (body: object) => change("POST", "", body);

/** Sends a request, and leaves the connection open. */
async function dial(user: string) {
  const identity = { cert: read(`client-${user}/cert.pem`), key: read(`client-${user}/key.pem`) };
  const socket = connect({
    host: "127.0.0.1",
    port: listener.port,
    ca: read("ca.pem"),
    ...identity,
  });
  socket.on("error", () => undefined);
  const closed = new Promise((resolve) => socket.once("close", () => resolve(false)));
  socket.write(REQUEST);
  const served = new Promise((resolve) => socket.once("data", () => resolve(true)));
  return { socket, closed, isServed: await Promise.race([served, closed]) };
}
const isServed = async (user: string) => (await dial(user)).isServed;

async function reissue(user: string) {
  renameSync(join(dir, `client-${user}`), join(dir, `client-old-${user}`));
  await Bun.sleep(2);
  await makeCertificates(dir, [{ client: user }]);
}

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "shoal-revocation-"));
  await makeCertificates(dir, [{ host: ["127.0.0.1"], client: "alice" }, { client: "bob" }]);
  lab = createLab();
  lab.ports.nowMs = () => Date.now();
  engine = net.createServer((socket) => {
    socket.on("error", () => socket.destroy());
    socket.on("data", () => socket.write("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"));
  });
  await once(engine.listen(join(dir, "engine.sock")), "listening");
  await startHost();
});
afterEach(async () => {
  await listener.close();
  engine.close();
  await lab.engine.stop();
  rmSync(dir, { recursive: true, force: true });
});

test("revoking a user closes only that user's connections, until it is undone", async () => {
  const [alice, bob] = [await dial("alice"), await dial("bob")];
  expect(alice.isServed).toBe(true);
  await revoke({ User: "alice" });
  await alice.closed;
  expect(await isServed("alice")).toBe(false);
  bob.socket.write(REQUEST);
  expect(String(await once(bob.socket, "data"))).toContain("200 OK");
  expect((await change("DELETE", "?user=alice")).status).toBe(200);
  expect(await isServed("alice")).toBe(true);
  expect((await change("DELETE", "?user=alice")).status).toBe(404);
});

test("a certificate issued right after a revocation by name works, until the next one", async () => {
  await revoke({ User: "alice" });
  await reissue("alice");
  expect([await isServed("old-alice"), await isServed("alice")]).toEqual([false, true]);
  await revoke({ User: "alice" });
  expect(await isServed("alice")).toBe(false);
  expect(lab.ports.rows.cluster()?.revocations?.entries).toHaveLength(1);
});

test("a name also revokes certificates without a time of issue, as 0.1.0 and 0.2.0 create them", async () => {
  const ca = { certificatePem: read("ca.pem"), keyPem: read("ca-key.pem") };
  const fields = { ca, kind: "client", lifetimeMs: 86_400_000, nowMs: Date.now() } as const;
  const issued = await issueApiCertificate({ ...fields, names: ["alice"] });
  writeFileSync(join(dir, "client-alice/cert.pem"), issued.certificatePem);
  writeFileSync(join(dir, "client-alice/key.pem"), issued.keyPem);
  expect(await isServed("alice")).toBe(true);
  await revoke({ User: "alice" });
  expect(await isServed("alice")).toBe(false);
});

/** Gives alice's key a certificate with this subject, as a user's own CA would. */
function signAs(subject: string) {
  const files = "-key client-alice/key.pem -CA ca.pem -CAkey ca-key.pem -out client-alice/cert.pem";
  const flags = `req -x509 -utf8 -multivalue-rdn -addext basicConstraints=CA:FALSE ${files}`;
  const made = Bun.spawnSync(["openssl", ...flags.split(" "), "-subj", subject], { cwd: dir });
  expect(made.exitCode, made.stderr.toString()).toBe(0);
}

test.each([
  ["/CN=Doe, Jane", "Doe, Jane"],
  ["/CN=Doe, Jane", "Doe\\, Jane"],
  ["/CN=jane\\+ci@example.com", "jane+ci@example.com"],
  ['/CN=#"a" <b>;\\\\ ', '#"a" <b>;\\ '],
  ["/CN=jane+UID=7+OU=x", "jane"],
  ["/CN=two\nlines", "two\nlines"],
  [`/CN=a${"𝒳".repeat(63)}`, `a${"𝒳".repeat(63)}`],
  ["/", "unnamed user"],
])("the subject %j is revoked by the name %j", async (subject, User) => {
  signAs(subject);
  expect(await isServed("alice")).toBe(true);
  await revoke({ User });
  expect([await isServed("alice"), await isServed("bob")]).toEqual([false, true]);
  await change("DELETE", `?user=${encodeURIComponent(User)}`);
  expect(await isServed("alice")).toBe(true);
});

test("a node of 0.3.0 does not confirm a name that it cannot match", async () => {
  lab.ports.put("node", { ...lab.ports.rows.node(NODE_ID)!, level: 3 });
  const unconfirmedAfter = async (User: string) => {
    await revoke({ User });
    const nodes = [{ nodeId: NODE_ID, ...local.report() }];
    lab.ports.callLeader = async () => ({ nodes });
    return ((await lab.call("GET", PATH)).body as RevocationStatus).Unconfirmed;
  };
  expect(await unconfirmedAfter("Doe\\, Jane")).toEqual([]);
  expect(await unconfirmedAfter("Doe, Jane")).toMatchObject([
    { Reason: expect.stringContaining('cannot match the name "Doe, Jane"'), IsConnected: false },
  ]);
});

test("a serial number in any notation revokes only that certificate", async () => {
  const { serialNumber } = new X509Certificate(read("client-alice/cert.pem"));
  await reissue("alice");
  await revoke({ Serial: `00${serialNumber.toLowerCase().replaceAll(/../g, ":$&")}` });
  expect([await isServed("old-alice"), await isServed("alice")]).toEqual([false, true]);
  expect((await change("DELETE", "?user=alice")).status).toBe(404);
  await change("DELETE", `?serial=${serialNumber}`);
  expect(await isServed("old-alice")).toBe(true);
});

test.each(["-tls1_2", "-tls1_3"])(
  "a session from before the revocation gives no access (%s)",
  async (version) => {
    const session = join(dir, "session.pem");
    const request = async (...args: string[]) => {
      const identity = ["-cert", "client-alice/cert.pem", "-key", "client-alice/key.pem"];
      const address = `127.0.0.1:${listener.port}`;
      const client = Bun.spawn(
        ["openssl", "s_client", "-connect", address, "-ign_eof", version, ...identity, ...args],
        {
          cwd: dir,
          stdin: Buffer.from(REQUEST.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n")),
          stderr: "ignore",
        },
      );
      let text = "";
      for await (const chunk of client.stdout) {
        text += Buffer.from(chunk).toString();
        if (text.includes("200 OK")) client.kill();
      }
      return text;
    };
    expect(await request("-sess_out", session)).toContain("200 OK");
    expect(await request("-sess_in", session)).toMatch(/Reused.*200 OK/s);
    await revoke({ User: "alice" });
    const text = await request("-sess_in", session);
    expect(text).toContain("Reused");
    expect(text).not.toContain("200 OK");
  },
);

test("the list applies after a restart, and a damaged list rejects everyone until it is sent again", async () => {
  await revoke({ User: "alice" });
  await restartHost();
  expect([await isServed("alice"), await isServed("bob")]).toEqual([false, true]);
  writeFileSync(join(dir, "revoked.json"), "[{");
  await restartHost();
  expect(await isServed("bob")).toBe(false);
  sendSettings();
  expect([await isServed("alice"), await isServed("bob")]).toEqual([false, true]);
});

test("a list that cannot be saved is enforced, reported, and saved later", async () => {
  mkdirSync(join(dir, "revoked.json"));
  await revoke({ User: "alice" });
  expect(await isServed("alice")).toBe(false);
  expect(local.report().saveError).toContain("revoked.json");
  rmSync(join(dir, "revoked.json"), { recursive: true });
  expect(local.report().saveError).toBeUndefined();
  await restartHost();
  expect(await isServed("alice")).toBe(false);
});

test("the status names the nodes that are behind, too old or offline", async () => {
  await revoke({ User: "alice" });
  const unconfirmed = async (report: object) => {
    const others = lab.ports.rows.nodes().filter(({ id }) => id !== NODE_ID);
    const nodes = [
      { nodeId: NODE_ID, ...report },
      ...others.map(({ id }) => ({ nodeId: id, ...local.report() })),
    ];
    lab.ports.callLeader = async () => ({ nodes }) as never;
    return ((await lab.call("GET", PATH)).body as RevocationStatus).Unconfirmed;
  };
  expect(await unconfirmed(local.report())).toEqual([]);
  expect(await unconfirmed({ digest: digestOf([]) })).toMatchObject([
    { ID: NODE_ID, IsConnected: true },
  ]);
  expect(await unconfirmed({ digest: "", problem: "too old" })).toMatchObject([
    { Reason: "too old", IsConnected: false },
  ]);
});

test("a full list refuses new entries, and drops those of expired certificates", async () => {
  await revoke({ Serial: "1", ExpiresAt: "2020-01-01T00:00:00Z" });
  for (let count = 0; count < REVOCATIONS_MAX; count += 1)
    expect((await lab.call("POST", PATH, { User: `user${count}` })).status).toBe(200);
  expect((await revoke({ User: "alice" })).text).toContain("the list is full (256 entries)");
  expect((await revoke({ User: "user0" })).status).toBe(200);
});

test("a cluster with an old manager refuses to revoke", async () => {
  await lab.ports.propose([
    { type: "update", table: "cluster", id: CLUSTER_ID, set: { level: 2 } },
  ]);
  expect((await revoke({ User: "alice" })).text).toContain("it needs feature level 3");
});
