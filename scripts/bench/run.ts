/**
 * Compares `shoal run web true` with `docker run --rm` on the same host, and measures what a task that prints 1 GB
 * costs the disk and the agent. agent/manual/benchmarks.md describes the method.
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { LONG_HANG_MS } from "../lab/command.ts";
import { IMAGE } from "../lab/image.ts";
import { createLab } from "../lab/lab.ts";
import { checkoutBinary } from "./checkout.ts";
import { countOf, parseFlags } from "./flags.ts";
import { combine, costRow, inTurn, type Report } from "./rows.ts";
import { inWorkDir } from "./workplace.ts";

async function timed(work: () => Promise<unknown>): Promise<number> {
  const startedMs = performance.now();
  await work();
  return performance.now() - startedMs;
}

export async function measureRun(flags: readonly string[], report: Report): Promise<void> {
  const { quick, ...given } = parseFlags(flags, {});
  const rounds = countOf("rounds", given.rounds, quick ? 3 : 11);
  const binary = await checkoutBinary();
  await inWorkDir(async (_dir, onEnd) => {
    const lab = await createLab({ hosts: 1, binary });
    onEnd(() => lab.down());
    const host = lab.host(1);
    await host.startAgent();
    await host.docker("swarm", "init");
    const file = join(lab.dir, "compose.json");
    const web = { image: IMAGE, init: true, command: ["sleep", "1d"] };
    writeFileSync(file, JSON.stringify({ services: { web } }));
    await host.run(["shoal", "deploy", "--yes", "-p", "shop", "-f", file]);

    const sides = [
      () => host.run(["shoal", "run", "-p", "shop", "web", "true"]),
      () => host.engine("run", "--rm", "--init", IMAGE, "true"),
    ];
    // The first run loads the agent's routes.
    for (const side of sides) await side();
    const pairs: [ours: number, peer: number][] = [];
    for (let round = 0; round < rounds; round++) {
      const ms: [number, number] = [0, 0];
      for (const side of inTurn(sides, round)) ms[sides.indexOf(side)] = await timed(side);
      pairs.push(ms);
    }
    report(combine(pairs.map(([ours, peer]) => costRow("run a command", "ms", ours, peer))));
    report(
      combine(pairs.map(([ours, peer]) => costRow("… longer than docker run", "ms", ours - peer))),
    );

    /** Returns the mean time of a request to the agent, which is repeated until `work` has ended. */
    const latencyDuring = async (work: Promise<unknown>) => {
      const times: number[] = [];
      const request = async () =>
        (await fetch("http://shoal/services", { unix: host.agentSocket() })).text();
      do times.push(await timed(request));
      while (await Promise.race([work.then(() => false), Bun.sleep(100).then(() => true)]));
      return times.reduce((a, b) => a + b) / times.length;
    };
    const id = await host.engine("ps", "-q", "--filter=name=shop_web.1");
    const print = `yes $(seq -s, 200) | head -c ${quick ? 1e8 : 1e9} > /proc/1/fd/1`;
    const quietMs = await latencyDuring(Bun.sleep(5_000));
    const flood = host.run(["docker", "exec", id, "sh", "-c", print], { timeoutMs: LONG_HANG_MS });
    report(costRow("list services while a task prints", "ms", await latencyDuring(flood)));
    report(costRow("… while it is quiet", "ms", quietMs));
    const path = await host.engine("inspect", "--format={{.LogPath}}", id);
    report(
      costRow(
        "its log on disk",
        "MB",
        Number(await host.run(["sh", "-c", `test -s ${path} && cat ${path}* | wc -c`])) / 1e6,
      ),
    );
  });
}
