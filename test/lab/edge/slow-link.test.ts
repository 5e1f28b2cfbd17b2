/**
 * Workers on poor WAN links: one that must use little bandwidth, and one with latency and packet loss.
 * SHOAL_POOR_LINE=long runs the lossy link for an hour.
 */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { LONG_HANG_MS } from "../../../scripts/lab/command.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const QUIET_BYTES_PER_MINUTE = 1_000;
const MINUTE_MS = 60_000;
/** Packet loss in percent, in each direction. */
const LOSS_PERCENT = 5;
const DELAY_MS = 300;
const DEFAULT_POLL_COUNT = IS_FULL ? 60 : 20;
const POLL_COUNT = process.env["SHOAL_POOR_LINE"] === "long" ? 7_200 : DEFAULT_POLL_COUNT;
const POLL_INTERVAL_MS = 500;

let lab: Lab;
const docker = (line: string) => lab.host(1).docker(...line.split(" "));
const nodeStates = () => docker("node ls --format {{.Status}}");
const isAllReady = async () => (await nodeStates()) === "Ready\nReady\nReady";
/**
 * Counts IPv4 traffic in both directions. ARP and IPv6 neighbour discovery are excluded, as they would not cross a WAN
 * link.
 */
const COUNTERS = `table ip line {
  chain in { type filter hook input priority -300; iif != lo counter; }
  chain out { type filter hook output priority 300; oif != lo counter; }
}`;
const bytesOf = async (host: number) => {
  const text = await lab.host(host).run(["nft", "list", "table", "ip", "line"]);
  return [...text.matchAll(/bytes (\d+)/g)].reduce((sum, [, bytes]) => sum + Number(bytes), 0);
};

describeLab("poor WAN links", { hosts: 3, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
    await docker("node update --label-add shoal.down-after=5m h2");
    await docker("service create -d --no-resolve-image --name web --replicas 6 lab:latest");
    await waitFor("all tasks", async () =>
      (await docker("service ls --format {{.Replicas}}")).startsWith("6/6"),
    );
  });

  test("an idle worker with shoal.down-after=5m uses less than 1 kB a minute", async () => {
    await lab.host(2).run(["nft", "-f", "-"], { stdin: COUNTERS });
    // Wait until the startup traffic has ended.
    await waitFor("quiet", async () => {
      const before = await bytesOf(2);
      await Bun.sleep(10_000);
      return (await bytesOf(2)) - before < QUIET_BYTES_PER_MINUTE;
    });
    const before = await bytesOf(2);
    await Bun.sleep(2 * MINUTE_MS);
    const perMinute = ((await bytesOf(2)) - before) / 2;
    console.log(`the quiet line: ${perMinute} bytes a minute`);
    expect(perMinute).toBeLessThan(QUIET_BYTES_PER_MINUTE);
    expect(await isAllReady()).toBe(true);
  });

  test(
    `with ${DELAY_MS} ms of delay and ${LOSS_PERCENT} % of packets lost a node stays ready, and is updated`,
    async () => {
      const host = lab.host(3);
      await docker("node update --label-add shoal.down-after=5m h3");
      const relay = Bun.spawn(
        host.enter([
          "python3",
          join(import.meta.dir, "../support/line/relay.py"),
          "2370",
          `${DELAY_MS}`,
          "7",
        ]),
      );
      const drop = `numgen random mod 100 < ${LOSS_PERCENT} drop`;
      try {
        await host.run(["nft", "-f", "-"], {
          stdin: `table ip poor {
          chain slow {
            type nat hook output priority -100;
            tcp dport 2377 meta mark != 7 redirect to :2370
          }
          chain in { type filter hook input priority -300; iif != lo ${drop}; }
          chain out { type filter hook output priority -300; oif != lo ${drop}; }
        }`,
        });
        // Restart the agent, because the redirect applies only to new connections.
        await host.killAgent();
        await host.startAgent();
        await waitFor("the node", isAllReady);
        const tasks = () => docker("service ps -q web");
        const before = await tasks();
        const seen = new Set<string>();
        const look = async () => {
          for (const state of (await nodeStates()).split("\n")) seen.add(state);
        };
        for (let n = 0; n < POLL_COUNT; n++) {
          await look();
          await Bun.sleep(POLL_INTERVAL_MS);
        }
        expect(await tasks()).toBe(before);
        await docker("service update -d --no-resolve-image --env-add LINE=poor web");
        await waitFor("the update", async () => {
          await look();
          return (
            (await docker("service inspect web --format {{.UpdateStatus.State}}")) === "completed"
          );
        });
        expect([...seen]).toEqual(["Ready"]);
      } finally {
        relay.kill();
      }
    },
    POLL_COUNT * POLL_INTERVAL_MS * 3 + LONG_HANG_MS,
  );
});
