/** A task that does not shut down gracefully still completes its requests, because its node waits for them. */
import { beforeAll, expect, test } from "bun:test";
import { readConnectionIdleMs } from "../../../agent/runtime/reconciler/open-ports.ts";
import { drainConnections } from "../../../agent/runtime/reconciler/tcp-drain.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

/** Longer than any wait that the tests expect, even on a busy machine. */
const LONG_MS = 60_000;
/** Port 80 responds in two parts, 2.5 s apart. Port 81 stays silent, and port 82 never stops sending. */
const SERVER = `
printf '#!/bin/sh\\nprintf "Content-Type: text/plain\\\\r\\\\n\\\\r\\\\nbegin "; sleep 2.5; echo end\\n' > /www/cgi-bin/index.cgi
nc -ll -p 81 -e sleep 600 &
nc -ll -p 82 -e sh -c 'while echo data; do sleep 0.1; done' &
exec /bin/serve`;
let lab: Lab;

const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);

function request(port: number) {
  const curl = ["curl", "-sN", "--http0.9", "-m", "120", `http://${lab.host(1).address}:${port}/`];
  return Bun.spawn(lab.client.enter(curl), { stdout: "pipe" });
}

async function elapsedMs(work: () => Promise<void>): Promise<number> {
  const startMs = performance.now();
  await work();
  return performance.now() - startMs;
}

describeLab("draining connections", { hosts: 1, agents: true }, (made) => {
  let pid = 0;
  const connected = () => waitFor("a connection", () => Number.isFinite(readConnectionIdleMs(pid)));
  const closed = () => waitFor("no connection", () => readConnectionIdleMs(pid) === Infinity);

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab);
    await docker(
      "service create -d --name web -p 80:80 -p 81:81 -p 82:82 lab:latest sh -c",
      SERVER,
    );
    await waitFor("the service", () => lab.client.curl(`http://${lab.host(1).address}/`));
    pid = Number(await docker("inspect -f {{.State.Pid}}", await docker("ps -q")));
    await closed();
  });

  test("does not wait without connections", async () => {
    expect(await elapsedMs(() => drainConnections(pid, LONG_MS))).toBeLessThan(LONG_MS / 2);
  });

  test("waits for a busy connection until the timeout, or until it closes", async () => {
    const busy = request(82);
    await connected();
    expect(await elapsedMs(() => drainConnections(pid, 2_000))).toBeGreaterThanOrEqual(2_000);
    const drained = elapsedMs(() => drainConnections(pid, LONG_MS));
    busy.kill();
    expect(await drained).toBeLessThan(LONG_MS / 2);
    await closed();
  });

  test("does not wait for an idle connection", async () => {
    const idle = request(81);
    await connected();
    await waitFor("2 s of silence", () => (readConnectionIdleMs(pid) ?? 0) >= 2_000);
    expect(await elapsedMs(() => drainConnections(pid, 2_000))).toBeLessThan(2_000);
    expect(idle.exitCode).toBeNull();
    idle.kill();
  });

  test("a scale-down completes a slow request, and stops the task despite a busy connection", async () => {
    const busy = request(82);
    const slow = request(80);
    let body = "";
    for await (const chunk of slow.stdout) {
      if (body === "") await docker("service scale -d web=0");
      body += Buffer.from(chunk).toString();
    }
    expect(body).toBe("begin end\n");
    await waitFor("the task to stop", async () => (await docker("ps -q")) === "");
    busy.kill();
  });
});
