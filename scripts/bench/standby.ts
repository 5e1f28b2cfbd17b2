/**
 * Measures what a standby copy costs PostgreSQL, and what an automatic failover loses. agent/manual/benchmarks.md
 * describes the method.
 */
import { waitFor } from "../lab/command.ts";
import { StandbySite } from "../rehearse/standby-site.ts";
import { createBenchLab } from "./checkout.ts";
import { countOf, parseFlags } from "./flags.ts";
import { type BenchRow, combine, costRow, inTurn, rateRow, type Report } from "./rows.ts";
import { residentMiB } from "./volume.ts";
import { inWorkDir } from "./workplace.ts";

const LABELS = ["shoal.standby.interval=15s", "shoal.standby.failover=auto"];
const PORT = 5432;
const CHANGED_MIB = 16;

export async function measureStandby(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, {});
  const rounds = countOf("rounds", values.rounds, values.quick ? 1 : 3);
  const scale = values.quick ? 2 : 10;
  await inWorkDir(async (_dir, onEnd) => {
    const lab = await createBenchLab({ hosts: 3, agents: true });
    onEnd(() => lab.down());
    const site = new StandbySite(lab);
    await site.prepare(values.quick ? "3g" : "8g");
    await site.create("plain", PORT + 1, scale, []);
    const idle = lab.hosts.map((host) => ({ host, beforeMiB: residentMiB(host) }));
    let growthMiB = 0;
    const sampler = setInterval(() => {
      growthMiB = Math.max(
        growthMiB,
        ...idle.map(({ host, beforeMiB }) => residentMiB(host) - beforeMiB),
      );
    }, 50);
    onEnd(async () => clearInterval(sampler));
    await site.create("db", PORT, scale, LABELS);
    await site.untilCopied();
    report(await measureThroughput(site, rounds));
    await lab.host(1).docker("service", "rm", "plain");
    for (const row of await measurePasses(site, rounds)) report(row);
    clearInterval(sampler);
    report({ name: "largest agent memory growth", unit: "MiB", ours: growthMiB });
    const client = site.startClient(PORT);
    onEnd(async () => client.kill());
    const results: BenchRow[][] = [];
    for (let round = 0; round < rounds; round += 1) results.push(await measureFailover(site));
    for (const index of [0, 1]) report(combine(results.flatMap((rows) => rows[index] ?? [])));
  });
}

/** Each run lasts one interval, and so includes one pass. */
async function measureThroughput(site: StandbySite, rounds: number): Promise<BenchRow> {
  const rows: BenchRow[] = [];
  for (let round = 0; round < rounds; round += 1) {
    const perSecond = new Map<string, number>();
    for (const name of inTurn(["db", "plain"], round)) {
      const output = await site.exec(name, ["pgbench", "-n", "-c4", "--time=15"]);
      perSecond.set(name, Number(/tps = ([\d.]+)/.exec(output)?.[1]));
      // The last pass must not slow the other side down.
      if (name === "db") await site.untilCopied();
    }
    rows.push(
      rateRow("pgbench against ext4", "1/s", perSecond.get("db") ?? 0, perSecond.get("plain")),
    );
  }
  return combine(rows);
}

/** Compares the pass for one change before and after the volume has grown to ten times its size. */
async function measurePasses(site: StandbySite, rounds: number): Promise<BenchRow[]> {
  const sh = (script: string) => site.exec("db", ["sh", "-ec", script]);
  const measure = async () => {
    await site.sql("db", "checkpoint");
    const passes: { durationMs: number; sentBytes: number }[] = [];
    await site.untilCopied();
    for (let round = 0; round < rounds; round += 1) {
      await sh(`dd if=/dev/urandom of=/data/changed bs=1M count=${CHANGED_MIB} conv=notrunc,fsync`);
      await site.untilCopied();
      passes.push(await waitFor("the pass to be reported", () => lastPass(site)));
    }
    return passes;
  };
  const small = await measure();
  const usedMiB = Number.parseInt(await sh("du -sm /data"), 10);
  await sh(`dd if=/dev/urandom of=/data/ballast bs=1M count=${9 * usedMiB} conv=fsync`);
  const large = await measure();
  await sh("rm /data/ballast");
  const title = `pass of ${CHANGED_MIB} MiB, at ${10 * usedMiB} against ${usedMiB} MiB`;
  const compare = (unit: string, field: "durationMs" | "sentBytes", divisor: number) =>
    combine(
      large.map((it, at) =>
        costRow(
          `${title}: ${unit}`,
          unit,
          it[field] / divisor,
          (small[at]?.[field] ?? 0) / divisor,
        ),
      ),
    );
  return [compare("ms", "durationMs", 1), compare("MiB", "sentBytes", 2 ** 20)];
}

async function lastPass(site: StandbySite) {
  const listing = await site.shoal("volume", "ls", "db", "--json");
  const [seconds = 0, sentBytes = 0] = [/"DurationSeconds": ?([\d.]+)/, /"SentBytes": ?(\d+)/].map(
    (it) => Number(it.exec(listing)?.[1]),
  );
  return sentBytes >= CHANGED_MIB * 2 ** 20 && { durationMs: seconds * 1_000, sentBytes };
}

/** The host fails just before its next snapshot, which is the worst moment. */
async function measureFailover(site: StandbySite): Promise<BenchRow[]> {
  await site.startLoad("db", 100);
  await site.untilCopied();
  await Bun.sleep(Math.max(0, (await site.copiedAtMs()) + 14_500 - Date.now()));
  const [host, former] = [site.home, await waitFor("a row", () => site.acks.at(-1))];
  const failedAtMs = Date.now();
  await host.powerOff();
  const copiedAtMs = await site.copiedAtMs();
  const first = await site.untilTakenOver(former);
  const [lost] = await site.checkTakeover("db", former, copiedAtMs);
  await site.boot(host);
  await site.deleteOldCopy("db");
  return [
    costRow("writes lost in a failover", "s", (failedAtMs - (lost?.atMs ?? failedAtMs)) / 1_000),
    costRow("automatic failover", "s", (first.atMs - failedAtMs) / 1_000),
  ];
}
