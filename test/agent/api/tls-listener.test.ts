import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { once } from "node:events";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect, type TLSSocket } from "node:tls";
import {
  parseApiListen,
  type ApiTlsFiles,
  startTlsListener,
  type TlsListener,
} from "../../../agent/api/tls-listener.ts";
import { createKeyAndCsr, createRootCa, issueCertificate } from "../../../net/pki/issue.ts";
import { certificateExpiryWarning } from "../../../agent/api/authz/credential-expiry.ts";
import { makeCertificates, tlsFilesIn } from "./tls-fixture.ts";

const BODY_BYTES = 4 * 1024 * 1024;
const openssl = Bun.which("openssl");
let dir = "";
let front: TlsListener;
let engine: net.Server;
const problems: string[] = [];
const at = (...parts: string[]) => join(dir, ...parts);
const filesOf = (folder: string): ApiTlsFiles => tlsFilesIn(at(folder));
const options = (files: ApiTlsFiles) => ({
  host: "127.0.0.1",
  port: 0,
  files,
  upstreams: { innerSocketPath: at("engine.sock"), engineSocket: at("engine.sock") },
  onProblem: (message: string) => void problems.push(message),
  reloadPeriodMs: 20,
});

/** Resolves with everything received once the server closes. */
const until = (socket: TLSSocket) =>
  new Promise<string>((resolve) => {
    const chunks: Buffer[] = [];
    socket.on("data", (chunk: Buffer) => chunks.push(chunk));
    socket.on("error", () => undefined);
    socket.on("end", () => socket.destroy());
    socket.on("close", () => resolve(Buffer.concat(chunks).toString("latin1")));
  });
const dial = (folder: string | undefined, port = front.port) => {
  const identity = folder === undefined ? undefined : filesOf(folder);
  const how = {
    host: "127.0.0.1",
    port,
    ca: readFileSync(at("certs/ca.pem")),
    ...(identity && { cert: readFileSync(identity.tlscert), key: readFileSync(identity.tlskey) }),
    // Bun's types lack this option for TLS connections.
    allowHalfOpen: true,
  };
  return connect(how);
};
const ask = async (folder: string | undefined, path = "/containers/json") => {
  const socket = dial(folder);
  const answer = until(socket);
  socket.write(`GET ${path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n`);
  return answer;
};

beforeAll(async () => {
  dir = mkdtempSync(join(tmpdir(), "shoal-front-tls-"));
  await makeCertificates(at("certs"), [
    { host: ["127.0.0.1"], client: "alice" },
    { host: ["127.0.0.1x"] },
    { client: "carol" },
  ]);
  await makeCertificates(at("others"), [{ client: "mallory" }]);
  engine = net.createServer({ allowHalfOpen: true }, (socket) => {
    socket.on("error", () => socket.destroy());
    let text = "";
    socket.on("data", (chunk: Buffer) => {
      text += chunk.toString("latin1");
      if (!text.includes("\r\n\r\n")) return;
      if (text.includes("/attach")) {
        // The connection is raw from here on. The input is echoed after the client half-closes.
        if (text.endsWith("\r\n\r\n")) socket.write("HTTP/1.1 101 UPGRADED\r\n\r\n");
        return;
      }
      const body = text.includes("/big") ? "x".repeat(BODY_BYTES) : "of the engine";
      const answer = `HTTP/1.1 200 OK\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
      if (/connection: close/i.test(text)) socket.end(answer);
      else socket.write(answer);
    });
    socket.on("end", () => socket.end(text.split("\r\n\r\n")[1] ?? ""));
  });
  await new Promise<void>((resolve) => engine.listen(at("engine.sock"), resolve));
  front = await startTlsListener(options(filesOf("certs/server-127.0.0.1")));
});
afterAll(async () => {
  await front.close();
  engine.close();
  rmSync(dir, { recursive: true, force: true });
});

describe("the API over TLS", () => {
  test("does not let one user occupy all connections", async () => {
    const files = filesOf("certs/server-127.0.0.1");
    const small = await startTlsListener({
      ...options(files),
      clientLimits: { connectionsMax: 4 },
    });
    const attach = async (user: string) => {
      const socket = dial(`certs/client-${user}`, small.port);
      socket.on("error", () => undefined);
      socket.write("POST /containers/a/attach HTTP/1.1\r\nHost: docker\r\nUpgrade: tcp\r\n\r\n");
      return String(await once(socket, "data"));
    };
    try {
      expect(await attach("alice")).toContain("101");
      expect(await attach("alice")).toContain("101");
      expect(await attach("alice")).toMatch(/^HTTP\/1.1 503 .*user \\"alice\\" has 2 open/s);
      expect(await attach("carol")).toContain("101");
    } finally {
      await small.close();
    }
  });

  test("serves a client of its CA, including large responses", async () => {
    expect(await ask("certs/client-alice")).toEndWith("of the engine");
    const big = await ask("certs/client-alice", "/big");
    expect(big.length - big.indexOf("\r\n\r\n") - 4).toBe(BODY_BYTES);
  });

  test.skipIf(!openssl)(
    "serves a client whose certificate is from an intermediate CA",
    async () => {
      const run = (...args: string[]) => {
        const { success, stderr } = Bun.spawnSync([openssl ?? "", ...args], { cwd: at("certs") });
        if (!success) throw new Error(stderr.toString());
      };
      const request = "req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes".split(" ");
      const sign = "x509 -req -days 2 -CAcreateserial".split(" ");
      writeFileSync(at("certs/authority.ext"), "basicConstraints=critical,CA:TRUE\n");
      writeFileSync(at("certs/user.ext"), "extendedKeyUsage=clientAuth\n");
      run(...request, "-subj", "/CN=between", "-keyout", "between.key", "-out", "between.csr");
      const byRoot = ["-CA", "ca.pem", "-CAkey", "ca-key.pem", "-extfile", "authority.ext"];
      run(...sign, "-in", "between.csr", ...byRoot, "-out", "between.pem");
      mkdirSync(at("certs/client-bob"));
      run(...request, "-subj", "/CN=bob", "-keyout", "client-bob/key.pem", "-out", "bob.csr");
      const byBetween = ["-CA", "between.pem", "-CAkey", "between.key", "-extfile", "user.ext"];
      run(...sign, "-in", "bob.csr", ...byBetween, "-out", "bob.pem");
      const chain = ["bob.pem", "between.pem"].map((name) =>
        readFileSync(at(`certs/${name}`), "utf8"),
      );
      writeFileSync(at("certs/client-bob/cert.pem"), chain.join(""));
      expect(await ask("certs/client-bob")).toEndWith("of the engine");
      writeFileSync(at("certs/client-bob/cert.pem"), chain[0] ?? "");
      expect(await ask("certs/client-bob")).not.toContain("of the engine");
    },
  );

  test("warns once that its certificate expires soon, and names the file", async () => {
    const told: string[] = [];
    const files = filesOf("certs/server-127.0.0.1");
    const onProblem = (message: string) => void told.push(message);
    const other = await startTlsListener({ ...options(files), onProblem });
    const { notAfterMs, path } = other.certificateExpiry();
    expect(path).toBe(files.tlscert);
    await Bun.sleep(100);
    await other.close();
    expect(told).toEqual([expect.stringContaining(`${path} expires on `)]);
    const warning = (nowMs: number) => certificateExpiryWarning({ notAfterMs, path }, nowMs);
    expect(warning(notAfterMs - 31 * 86_400_000)).toBeUndefined();
    expect(warning(notAfterMs + 1)).toContain("expired on ");
  });

  test("relays hijacked connections, with half-close in both directions", async () => {
    const socket = dial("certs/client-alice");
    const answer = until(socket);
    socket.write(
      "POST /containers/x/attach HTTP/1.1\r\nUpgrade: tcp\r\nConnection: Upgrade\r\n\r\n",
    );
    await new Promise((resolve) => socket.once("data", resolve));
    socket.end("what was typed");
    expect(await answer).toEndWith("101 UPGRADED\r\n\r\nwhat was typed");
  });

  /**
   * Expects no response. Repeats the attempt, because a rejection is logged only once per address and reload period.
   */
  const expectRefusal = async (attempt: () => Promise<string>, why: string) => {
    problems.length = 0;
    for (let turn = 0; turn < 100 && !problems.some((text) => text.includes(why)); turn++) {
      expect(await attempt()).toBe("");
      await Bun.sleep(5);
    }
    expect(problems.join()).toContain(why);
  };

  test("rejects a client without a certificate, or with one from another CA", async () => {
    await expectRefusal(() => ask(undefined), "it presented no certificate");
    await expectRefusal(() => ask("others/client-mallory"), "its certificate is not valid");
  });

  test("rejects server and node certificates", async () => {
    await expectRefusal(() => ask("certs/server-127.0.0.1"), "its certificate is not valid");
    // Configure the cluster's own CA as the user CA.
    const nowMs = Date.now();
    const ca = await createRootCa({ nowMs });
    const { keyPem, csrPem } = await createKeyAndCsr();
    const node = { nodeId: "n1", role: "manager", clusterId: "c1", lifetimeMs: 7_200_000 } as const;
    const certificate = await issueCertificate({ ca, csrPem, nowMs, sans: ["127.0.0.1"], ...node });
    writeFileSync(at("ca.pem"), ca.certificatePem);
    writeFileSync(at("cert.pem"), certificate);
    writeFileSync(at("key.pem"), keyPem);
    const other = await startTlsListener(options(filesOf(".")));
    const identity = { ca: ca.certificatePem, cert: certificate, key: keyPem };
    await expectRefusal(
      () => until(connect({ host: "127.0.0.1", port: other.port, ...identity })),
      "its certificate belongs to a node rather than a user",
    );
    await other.close();
  });

  test("disconnects clients when the CA is replaced, and is not blocked by stalled handshakes", async () => {
    const files = filesOf("certs/live");
    mkdirSync(at("certs/live"));
    const use = (from: string) => {
      const { tlscacert, tlscert, tlskey } = filesOf(from);
      copyFileSync(tlscert, files.tlscert);
      copyFileSync(tlskey, files.tlskey);
      copyFileSync(tlscacert, files.tlscacert);
    };
    use("certs/server-127.0.0.1");
    const own = await startTlsListener(options(files));
    const idle = Array.from({ length: 300 }, () => net.connect(own.port, "127.0.0.1"));
    for (const socket of idle) socket.on("error", () => undefined);
    const alice = dial("certs/client-alice", own.port);
    const end = until(alice);
    alice.write("GET /containers/json HTTP/1.1\r\nHost: docker\r\n\r\n");
    const [first] = await once(alice, "data");
    expect(String(first)).toStartWith("HTTP/1.1 200");
    // Alice is still connected, but the new CA did not sign her certificate.
    copyFileSync(at("others/ca.pem"), files.tlscacert);
    await end;
    for (const socket of idle) socket.destroy();
    await own.close();
  });

  test("reloads renewed certificates, and keeps the old ones while the new files are broken", async () => {
    const serial = () =>
      new Promise<string>((resolve, reject) => {
        const socket = dial("certs/client-alice");
        socket.once("secureConnect", () => {
          resolve(socket.getPeerCertificate().serialNumber);
          socket.destroy();
        });
        socket.once("error", reject);
      });
    const before = await serial();
    const live = filesOf("certs/server-127.0.0.1");
    problems.length = 0;
    writeFileSync(live.tlskey, "torn");
    while (problems.length === 0) await Bun.sleep(5);
    expect(problems[0]).toContain(
      "Failed to reload the API certificates; the previous ones stay in use: Cannot use --tlskey",
    );
    expect(await serial()).toBe(before);
    const renewed = filesOf("certs/server-127.0.0.1x");
    copyFileSync(renewed.tlscert, live.tlscert);
    copyFileSync(renewed.tlskey, live.tlskey);
    let now = before;
    // The new certificate has a different name, so this client skips verification.
    for (let turn = 0; now === before && turn < 200; turn++) {
      await Bun.sleep(10);
      now = await new Promise<string>((resolve) => {
        const socket = connect({ host: "127.0.0.1", port: front.port, rejectUnauthorized: false });
        socket.once("secureConnect", () => {
          resolve(socket.getPeerCertificate().serialNumber);
          socket.destroy();
        });
        socket.on("error", () => undefined);
      });
    }
    expect(now).not.toBe(before);
  });
});

describe("invalid TLS configuration", () => {
  const tls = { tlscacert: "a", tlscert: "b", tlskey: "c" };

  test("is rejected with a remedy", () => {
    expect(parseApiListen({})).toBeUndefined();
    expect(parseApiListen({ apiListen: "tcp://:2376", ...tls })).toMatchObject({ host: "0.0.0.0" });
    expect(parseApiListen({ apiListen: "tcp://[::]:2376", ...tls })).toMatchObject({ host: "::" });
    expect(() => parseApiListen({ apiListen: "0.0.0.0:2376", ...tls })).toThrow("use tcp://");
    expect(() => parseApiListen({ apiListen: "tcp://a:99999", ...tls })).toThrow("use tcp://");
    expect(() => parseApiListen({ apiListen: "tcp://a:1" })).toThrow("without client certificates");
    expect(() => parseApiListen(tls)).toThrow("require --api-listen");
  });

  test("names the file that cannot be used", async () => {
    const good = filesOf("certs/client-alice");
    const start = async (files: Partial<ApiTlsFiles>) =>
      startTlsListener(options({ ...good, ...files })).catch(String);
    expect(await start({ tlskey: at("none.pem") })).toMatch(/--tlskey ".*none.pem": ENOENT/);
    expect(await start({ tlscert: good.tlskey })).toContain("not a PEM certificate");
    expect(await start({ tlskey: good.tlscert })).toContain("not an unencrypted PEM private key");
    expect(await start({ tlskey: at("certs/ca-key.pem") })).toContain(
      "does not match the certificate",
    );
  });
});
