import { afterEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import dnsPacket from "dns-packet";
import type { FindTasks } from "../../../net/dns/name-cache.ts";
import { type DnsServer, startDnsServer } from "../../../net/dns/server.ts";
import {
  hostResolvers,
  parseResolvers,
  type Resolver,
  startUpstream,
} from "../../../net/dns/upstream.ts";
import type { MeshTable } from "../../../net/endpoints/table.ts";
import { nameTable } from "../endpoints/build-name-table.ts";
import { labEndpoint, labService, labTable, networkId } from "../mesh/lab-state.ts";
import { unnamed } from "../mesh/unnamed.ts";
import { HANG_MS } from "../../../scripts/lab/command.ts";

const HOME = "127.0.0.1";
const closers: (() => void)[] = [];
afterEach(() => {
  for (const close of closers.splice(0)) close();
});

async function until<T>(what: string, probe: () => T | undefined | false): Promise<T> {
  const endMs = performance.now() + 4_000;
  while (performance.now() < endMs) {
    const found = probe();
    if (found) return found;
    await Bun.sleep(5);
  }
  throw new Error(`Not in time: ${what}`);
}

/** Starts a server that sees this process as a task on network A. Service web has 40 extra tasks. */
async function serve(
  resolvers: Resolver[] | (() => Resolver[]) = [],
  change: (table: MeshTable) => void = () => {},
  findTasks: FindTasks = async () => undefined,
): Promise<{ dns: DnsServer; udp: number; tcp: number }> {
  const table = labTable(1);
  change(table);
  table.endpoints.set(
    "endpoint/self",
    labEndpoint({ name: "self", service: "cli", node: 1, legs: { netA: HOME } }),
  );
  for (let place = 1; place <= 40; place += 1) {
    const name = `many${place}`;
    table.endpoints.set(
      `endpoint/${name}`,
      labEndpoint({ name, service: "web", node: 2, legs: { netA: `10.101.0.${100 + place}` } }),
    );
  }
  const dns = startDnsServer({
    port: 0,
    names: nameTable(table),
    findTasks,
    resolvers: async () => (typeof resolvers === "function" ? resolvers() : resolvers),
  });
  closers.push(() => dns.stop());
  dns.setAddresses([HOME]);
  const [bound] = await until("bound", () => dns.bound().length > 0 && dns.bound());
  if (!bound) throw new Error("not bound");
  return { dns, udp: bound.udpPort, tcp: bound.tcpPort };
}

function query(name: string, options: { type?: "A" | "AAAA"; size?: number } = {}): Buffer {
  return dnsPacket.encode({
    type: "query",
    id: 4711,
    flags: dnsPacket.RECURSION_DESIRED,
    questions: [{ name, type: options.type ?? "A" }],
    ...(options.size === undefined
      ? {}
      : {
          additionals: [
            {
              type: "OPT",
              name: ".",
              udpPayloadSize: options.size,
              extendedRcode: 0,
              ednsVersion: 0,
              flags: 0,
              flag_do: false,
              options: [],
            },
          ],
        }),
  });
}

async function askUdp(port: number, bytes: Uint8Array): Promise<dnsPacket.DecodedPacket> {
  const { promise, resolve } = Promise.withResolvers<Buffer>();
  const socket = await Bun.udpSocket({
    connect: { hostname: HOME, port },
    socket: { data: (_socket, answer) => resolve(Buffer.from(answer)) },
  });
  try {
    socket.send(bytes);
    const answer = await Promise.race([promise, Bun.sleep(HANG_MS)]);
    if (!answer) throw new Error("No answer");
    return dnsPacket.decode(answer);
  } finally {
    socket.close();
  }
}

function askTcp(port: number, questions: Buffer[]): Promise<dnsPacket.DecodedPacket[]> {
  return new Promise((resolve, reject) => {
    const socket = connect({ host: HOME, port });
    const answers: dnsPacket.DecodedPacket[] = [];
    let received = Buffer.alloc(0);
    socket.on("error", reject);
    socket.on("connect", () => {
      for (const question of questions) socket.write(dnsPacket.streamEncode(encoded(question)));
    });
    socket.on("data", (bytes: Buffer) => {
      received = Buffer.concat([received, bytes]);
      while (received.length >= 2 && received.length >= 2 + received.readUInt16BE(0)) {
        const end = 2 + received.readUInt16BE(0);
        answers.push(dnsPacket.decode(received.subarray(2, end)));
        received = received.subarray(end);
      }
      if (answers.length < questions.length) return;
      socket.destroy();
      resolve(answers);
    });
  });
}
const encoded = (bytes: Buffer) => dnsPacket.decode(bytes);

/** Starts an upstream server that returns an empty success for every query. */
async function startAnswerer(hostname: string) {
  const answerer = await Bun.udpSocket({
    hostname,
    socket: {
      data: (socket, bytes, port, peer) => {
        const answer = Buffer.from(bytes);
        answer[2] = 0x80;
        socket.send(answer, port, peer);
      },
    },
  });
  closers.push(() => answerer.close());
  return answerer;
}

const code = (packet: dnsPacket.DecodedPacket) => (packet.flags ?? 0) & 15;
const isAuthority = (packet: dnsPacket.DecodedPacket) =>
  ((packet.flags ?? 0) & dnsPacket.AUTHORITATIVE_ANSWER) !== 0;
const isTruncated = (packet: dnsPacket.DecodedPacket) =>
  ((packet.flags ?? 0) & dnsPacket.TRUNCATED_RESPONSE) !== 0;

describe("a large service", () => {
  const TASK = `web.7.${"a".repeat(25)}`;
  const withLarge = (count: number) => (table: MeshTable) => {
    const service = { ...labService("web"), subset: 64, hostnames: ["w*"] };
    table.services.set("service/service-web", service);
    for (let place = 0; place < count; place += 1) {
      const netA = `10.101.${1 + Math.floor(place / 250)}.${1 + (place % 250)}`;
      const entry = unnamed(labEndpoint({ name: "", service: "web", node: 2, legs: { netA } }));
      table.endpoints.set(`endpoint/${entry.taskId}`, entry);
    }
  };

  test("with 30,000 tasks is truncated over UDP and sampled over TCP", async () => {
    const { udp, tcp } = await serve([], withLarge(30_000));
    const overUdp = await askUdp(udp, query("tasks.web", { size: 4_096 }));
    expect([isTruncated(overUdp), overUdp.answers?.length]).toEqual([true, 74]);
    const seen = new Set<unknown>();
    for (const packet of await askTcp(tcp, [query("tasks.web"), query("tasks.web")])) {
      const addresses = new Set(packet.answers?.map((one) => "data" in one && one.data));
      expect([isTruncated(packet), addresses.size]).toEqual([false, 4_000]);
      for (const address of addresses) seen.add(address);
    }
    expect(seen.size).toBeGreaterThan(7_000);
  });

  test("has its names looked up, and other names are forwarded without a lookup", async () => {
    const upstream = await startAnswerer(HOME);
    const asked: unknown[] = [];
    const found = { serviceId: "service-web", name: TASK, address: "10.101.1.7" };
    const resolvers = [{ address: HOME, port: upstream.port }];
    const { udp, dns } = await serve(resolvers, withLarge(10), async (wanted) => {
      asked.push(wanted);
      return "name" in wanted && [TASK, "w7"].includes(wanted.name) ? [found] : [];
    });
    for (const name of [TASK, "W7", "w7.netA"]) {
      expect((await askUdp(udp, query(name))).answers).toMatchObject([
        { name, data: found.address },
      ]);
    }
    const gone = TASK.replace("7", "8");
    expect(code(await askUdp(udp, query(gone)))).toBe(3);
    expect(dns.counts().forwarded).toBe(0);
    for (const name of ["www.example.test", "printer", "wiki"]) {
      expect(code(await askUdp(udp, query(name)))).toBe(0);
    }
    expect(dns.counts().forwarded).toBe(3);
    expect(asked).toEqual([TASK, "w7", gone, "wiki"].map((name) => ({ name })));
  });

  test("gives SERVFAIL for an uncached task name while no manager responds", async () => {
    const { udp, dns } = await serve([], withLarge(10));
    expect(code(await askUdp(udp, query(TASK)))).toBe(2);
    expect(dns.counts().forwarded).toBe(0);
  });
});

describe("DNS server", () => {
  test("answers cluster names authoritatively over UDP and TCP", async () => {
    const { udp, tcp } = await serve();
    const [overTcp] = await askTcp(tcp, [query("tasks.web")]);
    const overUdp = await askUdp(udp, query("web"));
    expect(overUdp.id).toBe(4711);
    expect(overUdp.answers).toMatchObject([{ name: "web", type: "A", data: "10.101.0.2" }]);
    expect(isAuthority(overUdp)).toBeTrue();
    expect(overTcp?.answers).toHaveLength(43);
    const unknown = await askUdp(udp, query("nothing"));
    expect([code(unknown), isAuthority(unknown)]).toEqual([3, true]);
    const other = await askUdp(udp, query("web", { type: "AAAA" }));
    expect([code(other), other.answers]).toEqual([0, []]);
  });

  test("truncates an answer that exceeds the client's size limit, which EDNS raises", async () => {
    const { udp } = await serve();
    const small = await askUdp(udp, query("tasks.web"));
    // The records that fit are kept, for resolvers that cannot retry over TCP.
    expect([isTruncated(small), small.answers?.length]).toEqual([true, 30]);
    const large = await askUdp(udp, query("tasks.web", { size: 1232 }));
    expect([isTruncated(large), large.answers?.length]).toEqual([false, 43]);
    expect(large.additionals?.[0]?.type).toBe("OPT");
  });

  test("answers several queries on one connection", async () => {
    const { tcp } = await serve();
    const answers = await askTcp(tcp, [query("web"), query("far"), query("nothing")]);
    expect(answers.map(code)).toEqual([0, 0, 3]);
  });

  test("malformed messages are dropped and counted", async () => {
    const { dns, udp } = await serve();
    const socket = await Bun.udpSocket({ connect: { hostname: HOME, port: udp } });
    const good = query("web");
    const response = Buffer.from(good);
    response[2] = 0x80;
    const bad = [Buffer.alloc(0), Buffer.from("hello"), good.subarray(0, 14), response];
    bad.push(Buffer.alloc(600, 0xff));
    for (const bytes of bad) socket.send(bytes);
    // The runtime may not deliver the empty datagram.
    await until("counted", () => dns.counts().malformed >= 4);
    expect(dns.counts().asked).toBe(0);
    socket.close();
    expect((await askUdp(udp, good)).answers).toHaveLength(1);
  });

  test("tries the next upstream server if one is down, and returns SERVFAIL if there is none", async () => {
    const alone = await serve();
    expect(code(await askUdp(alone.udp, query("example.com")))).toBe(2);
    expect(alone.dns.counts()).toMatchObject({ forwarded: 1, failed: 1 });

    const ids: number[] = [];
    const answerer = await Bun.udpSocket({
      hostname: HOME,
      socket: {
        data: (socket, bytes, port, peer) => {
          const asked = dnsPacket.decode(Buffer.from(bytes));
          ids.push(asked.id ?? 0);
          const { questions = [] } = asked;
          const forged = [{ name: "other.example", type: "A" as const }];
          // Send a response to a different question first. It must be ignored.
          for (const question of [forged, questions]) {
            const answers = [
              {
                name: question[0]?.name ?? "",
                type: "A" as const,
                ttl: 60,
                data: question === forged ? "192.0.2.66" : "192.0.2.53",
              },
            ];
            socket.send(
              dnsPacket.encode({
                type: "response",
                id: asked.id ?? 0,
                questions: question,
                answers,
              }),
              port,
              peer,
            );
          }
        },
      },
    });
    closers.push(() => answerer.close());
    // The first server's port is closed, so the query moves on to the next server.
    const gone = await Bun.udpSocket({ hostname: HOME });
    const gonePort = gone.port;
    gone.close();
    const { udp } = await serve([
      { address: HOME, port: gonePort },
      { address: HOME, port: answerer.port },
    ]);
    const answers = await Promise.all([
      askUdp(udp, query("example.com")),
      askUdp(udp, query("www.example.com")),
    ]);
    for (const answer of answers) {
      expect(answer.id).toBe(4711);
      expect(answer.answers).toMatchObject([{ data: "192.0.2.53" }]);
    }
    expect(new Set(ids).size).toBe(2);
  });

  test("tries the next server after SERVFAIL or REFUSED, also for single-label names", async () => {
    const answer = async (rcode: "SERVFAIL" | "REFUSED" | "NOERROR") => {
      const server = await Bun.udpSocket({
        hostname: HOME,
        socket: {
          data: (socket, bytes, port, peer) => {
            const { id = 0, questions = [] } = dnsPacket.decode(Buffer.from(bytes));
            const [{ name } = { name: "" }] = questions;
            const isKnown = rcode === "NOERROR" && name !== "nothing";
            const reply = dnsPacket.encode({
              type: "response",
              id,
              flags: { SERVFAIL: 2, REFUSED: 5, NOERROR: isKnown ? 0 : 3 }[rcode],
              questions,
              answers: isKnown ? [{ name, type: "A", ttl: 60, data: "192.0.2.7" }] : [],
            });
            socket.send(reply, port, peer);
          },
        },
      });
      closers.push(() => server.close());
      return { address: HOME, port: server.port };
    };
    const [failing, refusing, good] = [
      await answer("SERVFAIL"),
      await answer("REFUSED"),
      await answer("NOERROR"),
    ];
    const { udp } = await serve([failing, refusing, good]);
    for (const name of ["example.com", "nas"]) {
      expect((await askUdp(udp, query(name))).answers).toMatchObject([{ data: "192.0.2.7" }]);
    }
    expect(code(await askUdp(udp, query("nothing")))).toBe(3);
    const none = await serve([refusing, failing]);
    // The first server's error is returned, except for a single label, which gets NXDOMAIN.
    expect(code(await askUdp(none.udp, query("example.com")))).toBe(5);
    expect(code(await askUdp(none.udp, query("nas")))).toBe(3);
  });

  test("uses a task's own DNS servers instead of the host's", async () => {
    const asked: string[] = [];
    const { udp } = await serve([], (table) => {
      table.resolvers.set("task/self", {
        addresses: [HOME],
        // These addresses refer to the container's loopback, and this test has no container.
        nameservers: ["127.0.0.53", "::1"],
      });
    });
    expect(code(await askUdp(udp, query("example.com")))).toBe(2);
    const upstream = startUpstream(() => {
      asked.push("host");
      return Promise.resolve([]);
    });
    closers.push(() => upstream.stop());
    const answerer = await startAnswerer(HOME);
    const servers = [{ address: HOME, port: answerer.port }];
    const question = { query: query("example.com"), transport: "udp", clientAddress: "a" } as const;
    expect(await upstream.forward({ ...question, servers })).toBeDefined();
    expect(asked).toEqual([]);
  });

  test("one client waiting for dead servers does not block other clients", async () => {
    const silent = await Bun.udpSocket({ hostname: HOME, socket: {} });
    const answerer = await startAnswerer(HOME);
    closers.push(() => silent.close());
    const upstream = startUpstream(() => Promise.resolve([]));
    closers.push(() => upstream.stop());
    const ask = (clientAddress: string, port: number) =>
      upstream.forward({
        query: query("example.com"),
        transport: "udp",
        clientAddress,
        servers: [{ address: HOME, port }],
      });
    const waiting = Array.from({ length: 5_000 }, () => ask("10.0.0.2", silent.port));
    // Queries above the per-client limit fail immediately.
    expect(await waiting.at(-1)).toBeUndefined();
    expect(await ask("10.0.0.3", answerer.port)).toBeDefined();
  });

  test("late responses to departed clients do not affect other clients", async () => {
    const late: (() => void)[] = [];
    const slow = await Bun.udpSocket({
      hostname: HOME,
      socket: {
        data: (socket, bytes, port, peer) => {
          const answer = Buffer.from(bytes);
          answer[2] = 0x80;
          late.push(() => socket.send(answer, port, peer));
        },
      },
    });
    closers.push(() => slow.close());
    const { udp } = await serve([{ address: HOME, port: slow.port }]);
    const gone = await Promise.all(
      Array.from({ length: 20 }, () =>
        Bun.udpSocket({ connect: { hostname: HOME, port: udp }, socket: {} }),
      ),
    );
    for (const socket of gone) socket.send(query("example.com"));
    await until("their questions", () => late.length === gone.length);
    const patient = askUdp(udp, query("example.org"));
    await until("the last question", () => late.length > gone.length);
    for (const socket of gone) socket.close();
    // Each response to a closed socket causes an ICMP error on the next send.
    for (const answer of late) answer();
    expect((await patient).questions?.[0]?.name).toBe("example.org");
  });

  test("supports an IPv6 upstream server", async () => {
    const answerer = await startAnswerer("::1");
    const { udp } = await serve([{ address: "::1", port: answerer.port }]);
    expect(code(await askUdp(udp, query("example.com")))).toBe(0);
  });

  test("does not forward queries from internal networks", async () => {
    let count = 0;
    const { dns, udp } = await serve(
      () => {
        count += 1;
        return [];
      },
      (table) => {
        const network = table.networks.get(`network/${networkId("netA")}`);
        if (network) network.spec.Internal = true;
      },
    );
    expect(code(await askUdp(udp, query("example.com")))).toBe(2);
    expect(code(await askUdp(udp, query("nas")))).toBe(3);
    expect((await askUdp(udp, query("web"))).answers).toHaveLength(1);
    expect([count, dns.counts().failed]).toEqual([0, 1]);
  });

  test("forwards a TCP query over TCP", async () => {
    const upstream = createServer((socket) => {
      socket.on("data", (bytes: Buffer) => {
        const asked = dnsPacket.streamDecode(bytes);
        socket.write(
          dnsPacket.streamEncode({
            type: "response",
            id: asked.id ?? 0,
            questions: asked.questions ?? [],
            answers: [{ name: "example.com", type: "A", ttl: 60, data: "192.0.2.53" }],
          }),
        );
      });
    });
    const port = await new Promise<number>((resolve) => {
      upstream.listen(0, HOME, () => {
        const address = upstream.address();
        resolve(typeof address === "object" && address ? address.port : 0);
      });
    });
    closers.push(() => upstream.close());
    const { tcp } = await serve([{ address: HOME, port }]);
    const [answer] = await askTcp(tcp, [query("example.com")]);
    expect(answer?.answers).toMatchObject([{ data: "192.0.2.53" }]);
  });

  test("limits the TCP connections per client", async () => {
    const { tcp } = await serve();
    const open = new Set<number>();
    const sockets = Array.from({ length: 50 }, (_, place) => {
      const socket = connect({ host: HOME, port: tcp, localAddress: "127.0.0.2" });
      socket.on("error", () => undefined);
      socket.on("connect", () => open.add(place));
      socket.on("close", () => open.delete(place));
      closers.push(() => void socket.destroy());
      return socket;
    });
    await until("those beyond its share to end", () => sockets.some(({ destroyed }) => destroyed));
    await until("its share", () => open.size === 32);
    const [answer] = await askTcp(tcp, [query("web")]);
    expect(answer && code(answer)).toBe(0);
  });

  test("retries addresses that cannot be bound yet and closes removed addresses", async () => {
    const { dns } = await serve();
    dns.setAddresses(["192.0.2.77", "127.0.0.2"]);
    await until(
      "rebound",
      () =>
        dns
          .bound()
          .map((each) => each.address)
          .join() === "127.0.0.2",
    );
    dns.setAddresses([]);
    expect(dns.bound()).toEqual([]);
  });
});

describe("the host's resolvers", () => {
  test("parses resolv.conf and separates loopback servers", () => {
    const text =
      "# x\nnameserver 127.0.0.53\nsearch lan\nnameserver 192.0.2.1 # y\nnameserver $(x)\nnameserver fe80::1%eth0.5\n";
    expect(parseResolvers(text)).toEqual({
      remote: ["192.0.2.1", "fe80::1%eth0.5"],
      loopback: ["127.0.0.53"],
    });
  });

  test("uses local stubs only if there is no other server", async () => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-dns-"));
    closers.push(() => rmSync(dir, { recursive: true }));
    const [stub, real] = [join(dir, "stub"), join(dir, "real")];
    writeFileSync(stub, "nameserver 127.0.0.53\n");
    writeFileSync(real, "nameserver 192.0.2.1\n");
    expect(await hostResolvers([stub, real])()).toEqual([{ address: "192.0.2.1", port: 53 }]);
    expect(await hostResolvers([stub])()).toEqual([{ address: "127.0.0.53", port: 53 }]);
    // A lookup sends two queries at once, and both must wait for the first read.
    const resolvers = hostResolvers([real]);
    const [first, second] = await Promise.all([resolvers(), resolvers()]);
    expect(second).toEqual(first);
    // A local resolver other than systemd-resolved is used as is.
    writeFileSync(stub, "nameserver 127.0.0.1\n");
    expect(await hostResolvers([stub, real])()).toEqual([{ address: "127.0.0.1", port: 53 }]);
    expect(await hostResolvers([join(dir, "none")])()).toEqual([]);
  });
});
