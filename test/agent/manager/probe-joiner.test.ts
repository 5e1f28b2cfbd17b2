/** Tests the reachability probe of a joining manager over loopback. */
import { afterEach, beforeAll, describe, expect, test } from "bun:test";
import { type ProbeTimeouts, probeJoiner } from "../../../agent/manager/probe-joiner.ts";
import { joinListener } from "../../../agent/node/lifecycle/join-listen.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import { type RpcHandlers, startRpcServer } from "../../../net/rpc/server.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { failureOf, makeCluster, makeNode } from "../../net/rpc/identities.ts";

const LONG: ProbeTimeouts = { totalMs: 30_000, redialMs: 20 };
const SHORT: ProbeTimeouts = { totalMs: 300, redialMs: 50 };
const joining = {
  csrPem: "csr",
  token: "t",
  availability: "active",
  hostname: "h2",
  dataPathAddr: "",
} as const;
let tls: TlsIdentity;
const cleanups: (() => unknown)[] = [];

beforeAll(async () => {
  tls = await makeNode(await makeCluster("c1"), "manager", "m1");
});
afterEach(async () => {
  for (const clean of cleanups.splice(0).reverse()) await clean();
});

/** Joins a manager that runs the probe but issues no certificate. */
async function join(
  handlers: RpcHandlers,
  { timeouts = LONG, requireLeader = (): void => undefined } = {},
): Promise<void> {
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls,
    handlers: {
      "issue-certificate": async (_params, connection) => {
        await probeJoiner(connection, requireLeader, timeouts);
        const certificatePem = "";
        return {
          nodeId: "n",
          clusterId: "c1",
          role: "manager",
          certificatePem,
          caCertificatePem: "",
          managers: [],
        };
      },
    },
  });
  cleanups.push(() => server.close());
  const connection = await connectRpc({
    addr: `127.0.0.1:${server.port}`,
    caCertificatePem: tls.caCertificatePem,
    timeoutMs: 30_000,
    handlers,
  });
  cleanups.push(() => connection.close());
  await connection.request("issue-certificate", joining, { timeoutMs: 60_000 });
}

/** Opens a port that responds to the nth connection with `says(n)`. */
function answering(says: (call: number) => string | undefined): number {
  let calls = 0;
  const server = Bun.listen({
    hostname: "127.0.0.1",
    port: 0,
    socket: {
      open: (socket) => {
        const word = says(++calls);
        if (word === undefined) socket.end();
        else socket.write(word);
      },
      data: () => undefined,
    },
  });
  cleanups.push(() => server.stop(true));
  return server.port;
}
const at = (port: number, dialsFrom = "127.0.0.1"): RpcHandlers => ({
  "join-listen": async () => ({ addr: `127.0.0.1:${port}`, word: "word", dialsFrom }),
});
describe("a host that joins as a manager", () => {
  const listener = (
    port: number,
    explain = async (error: ClusterError): Promise<unknown> => error,
  ) => {
    const place = { host: "127.0.0.1", port };
    return joinListener({
      addresses: { listen: place, advertise: place },
      random: seededRandom(1),
      explain,
    });
  };

  test("is reachable during its join and releases the port afterwards", async () => {
    const free = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data: () => undefined } });
    const { port } = free;
    free.stop(true);
    {
      using listening = listener(port);
      await join(listening.handlers);
    }
    const server = await startRpcServer({ host: "127.0.0.1", port, tls, handlers: {} });
    expect(server.port).toBe(port);
    await server.close();
  });

  test("is told why its port is taken", async () => {
    using listening = listener(
      answering(() => ""),
      async ({ code, message }) => {
        expect(message).toContain("EADDRINUSE");
        return new ClusterError(code, "the engine has it");
      },
    );
    expect((await failureOf(join(listening.handlers))).message).toBe("the engine has it");
  });

  test("is not rejected for transient dial failures", async () => {
    await join(at(answering((call) => (call < 4 ? undefined : "word"))));
  });

  test.each([
    ["nobody answers", "", "(no response)"],
    ["another host answers", "SSH-2.0", "(a different host responds at that address)"],
  ])("is rejected with a remedy if %s", async (_, says, why) => {
    const port = answering(() => says);
    const failure = await failureOf(join(at(port), { timeouts: SHORT }));
    expect(failure.code).toBe("failed-precondition");
    expect(failure.message).toStartWith(
      `cannot join as a manager: the managers cannot reach this host at 127.0.0.1:${port} ${why}. Join as a worker`,
    );
    expect(failure.message).toContain(`or open ${port}/tcp to this host`);
  });

  test("is told that it is behind NAT", async () => {
    const port = answering(() => "");
    const { message } = await failureOf(join(at(port, "10.77.0.2"), { timeouts: SHORT }));
    expect(message).toContain("its own address is 10.77.0.2, others see 127.0.0.1");
    expect(message).toEndWith(
      `forward ${port}/tcp to this host and join with --advertise-addr 127.0.0.1 --data-path-addr 10.77.0.2`,
    );
  });

  test("is redirected to the leader by a follower", async () => {
    const requireLeader = () => {
      throw new ClusterError("not-leader", "This manager does not lead");
    };
    const failure = await failureOf(join(at(answering(() => "word")), { requireLeader }));
    expect(failure.code).toBe("not-leader");
  });

  test("joins without a probe if it runs version 0.1.0", async () => {
    const requireLeader = () => {
      throw new ClusterError("not-leader", "This manager does not lead");
    };
    await join({}, { requireLeader });
  });

  test("is rejected if its join-listen response is invalid", async () => {
    const handlers: RpcHandlers = {
      "join-listen": async () => ({ addr: "127.0.0.1:1", word: "" }),
    };
    expect((await failureOf(join(handlers))).code).toBe("invalid-argument");
  });
});
