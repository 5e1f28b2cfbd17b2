/** The steps of a rehearsal with a standby copy and automatic failover, under pgbench. */
import { seededRandom } from "../../test/lab/support/faults/random.ts";
import { waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import { type Ack, Violation } from "./ledger.ts";
import { POOL, type StandbySite } from "./standby-site.ts";

const [NAME, PORT] = ["db", 5432];
const LEASE_SECONDS = 20;
const TRANSACTIONS_PER_SECOND = 20;

type Context = { site: StandbySite; random(): number; outageMs: number };
type Step = (context: Context) => Promise<string>;
/** Disables the database's host, and returns the function that repairs it. */
type Fault = (site: StandbySite, host: Host) => Promise<() => Promise<unknown>>;

const lastAck = (site: StandbySite): Promise<Ack> => {
  const count = site.acks.length;
  return waitFor("an acknowledgement", () => site.acks[count]);
};

async function moveOn(site: StandbySite): Promise<void> {
  await site.startLoad(NAME, TRANSACTIONS_PER_SECOND);
  await site.deleteOldCopy(NAME);
  await site.untilCopied();
}

function failover(fault: Fault): Step {
  return async ({ site, random }) => {
    await Bun.sleep(random() * 5_000);
    const former = await lastAck(site);
    const repair = await fault(site, site.home);
    const [failedAtMs, copiedAtMs] = [Date.now(), await site.copiedAtMs()];
    const first = await site.untilTakenOver(former);
    await repair();
    await moveOn(site);
    // By now, the old server has had its chance to answer.
    const lost = await site.checkTakeover(NAME, former, copiedAtMs);
    return `serving after ${Math.round((first.atMs - failedAtMs) / 1_000)} s, without ${lost.length} rows`;
  };
}

const powerOff: Fault = async (site, host) => {
  await host.powerOff();
  return () => site.boot(host);
};

/** Fails if the database restarts, or a query fails, while `accident` runs. */
function harmless(accident: (context: Context) => Promise<unknown>): Step {
  return async (context) => {
    const { site } = context;
    const first = await lastAck(site);
    await accident(context);
    await site.untilCopied();
    const last = await lastAck(site);
    const count = site.acks.indexOf(last) - site.acks.indexOf(first);
    if (last.serverMs !== first.serverMs) throw new Violation("the database has restarted");
    if (count !== last.id - first.id)
      throw new Violation(`${last.id - first.id - count} queries have failed`);
    return `${count} queries, none failed`;
  };
}

const STEPS = {
  "power-loss": failover(powerOff),
  "power-loss-in-transfer": failover(async (site, host) => {
    await site.exec(NAME, ["sh", "-c", "head -c 50000000 /dev/urandom > /data/ballast"]);
    const script = `while [ "$(ls -d ${POOL}/standby/*/*-* | wc -l)" -lt 2 ]; do sleep 0.05; done`;
    await site.standby.run(["sh", "-c", script]);
    return powerOff(site, host);
  }),
  // Clients still reach the host.
  partition: failover(async (site, host) => {
    const others = `{ ${site.lab.hosts
      .filter((it) => it !== host)
      .map((it) => it.address)
      .join()} }`;
    const chain = (hook: string, field: string) =>
      `chain ${hook} { type filter hook ${hook} priority -10; ip ${field} ${others} drop; };`;
    await host.run([
      "nft",
      `table ip rehearsal { ${chain("input", "saddr")} ${chain("output", "daddr")} }`,
    ]);
    return () => host.run(["nft", "delete table ip rehearsal"]);
  }),
  "agent-kill": failover(async (_site, host) => {
    await host.killAgent("SIGKILL");
    return () => host.startAgent();
  }),
  "agent-freeze": failover(async (_site, host) => {
    const pid = host.pid("agent");
    if (pid === undefined) throw new Error(`${host.name} has no agent`);
    process.kill(pid, "SIGSTOP");
    return async () => process.kill(pid, "SIGCONT");
  }),
  switch: async ({ site }) => {
    const former = await lastAck(site);
    await site.shoal("slots", "failover", NAME, "1");
    await site.untilTakenOver(former);
    await moveOn(site);
    await site.checkTakeover(NAME, former, Number.POSITIVE_INFINITY);
    return "no row is missing";
  },
  "no-managers": harmless(async ({ site, outageMs }) => {
    await site.lab.host(1).killAgent();
    await Bun.sleep(outageMs);
    await site.lab.host(1).startAgent();
  }),
  "agent-restarts": harmless(async ({ site }) => {
    for (const host of site.lab.hosts) {
      await host.killAgent();
      await host.startAgent();
      await site.untilCopied();
    }
  }),
  "full-pool": harmless(async ({ site }) => {
    // btrfs frees the space of deleted snapshots only later.
    const isReported = async () => {
      await site.standby.run(["sh", "-c", `cat /dev/zero >> ${POOL}/filler; sync -f ${POOL}`]);
      return (await site.shoal("volume", "ls", "--json")).includes("pool is full");
    };
    await waitFor("the full pool to be reported", isReported, { intervalMs: 2_000 });
    await site.standby.run(["sh", "-c", `rm ${POOL}/filler; sync -f ${POOL}`]);
  }),
} satisfies Record<string, Step>;

export type FailoverStep = keyof typeof STEPS;
export const FAILOVER_STEPS = Object.keys(STEPS) as FailoverStep[];

type Plan = { seed: number; steps: Iterable<FailoverStep>; minutes: number; outageMs: number };

/** Calls `onStep` with the outcome of each step. @throws {Violation} */
export async function rehearseFailovers(
  site: StandbySite,
  { seed, steps, minutes, outageMs }: Plan,
  onStep: (name: FailoverStep, outcome?: string) => void,
): Promise<void> {
  await site.prepare("1g");
  const labels = ["interval=5s", `lease=${LEASE_SECONDS}s`, "failover=auto"];
  await site.create(
    NAME,
    PORT,
    1,
    labels.map((it) => `shoal.standby.${it}`),
  );
  const client = site.startClient(PORT);
  try {
    await site.startLoad(NAME, TRANSACTIONS_PER_SECOND);
    await lastAck(site);
    await site.untilCopied();
    const [endMs, random] = [Date.now() + minutes * 60_000, seededRandom(seed)];
    for (const name of steps) {
      if (Date.now() >= endMs) break;
      onStep(name);
      onStep(name, await STEPS[name]({ site, random, outageMs }));
    }
  } finally {
    client.kill();
  }
}
