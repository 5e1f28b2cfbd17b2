/** Takes a batch of projects through the phases on both sides, and returns the problems of each. */
import { reasonOf } from "../../../core/errors.ts";
import { oneAtATime } from "../../lab/support/one-at-a-time.ts";
import {
  addToGit,
  command,
  containersOf,
  dirOf,
  exec,
  observe,
  type Project,
  type Side,
  writeVersion,
} from "./sides.ts";

/** A difference counts once both sides have been ready for this long. */
const SETTLE_MS = 30_000;
const READY_MS_MAX = 120_000;

// A user may run only two builds on a node at once.
const inTurn = oneAtATime();

export type Sides = { compose: Side; shoal: Side };
type Run = Project & { output: string; problems: string[]; hasDiffered: boolean };

export async function runBatch(sides: Sides, projects: Project[]): Promise<string[][]> {
  const runs = projects.map((it): Run => ({ ...it, output: "", problems: [], hasDiffered: false }));
  const both = [sides.compose, sides.shoal];
  const phase = async (title: string, act: (run: Run, side: Side) => Promise<unknown>) => {
    const each = async (run: Run) => {
      try {
        const results = await Promise.allSettled(both.map((side) => act(run, side)));
        for (const result of results) if (result.status === "rejected") throw result.reason;
        await compare(sides, run);
      } catch (error) {
        run.problems.push(`${title}: ${reasonOf(error)}`);
      }
    };
    await Promise.all(runs.filter(({ problems }) => problems.length === 0).map(each));
  };
  const up = async (run: Run, side: Side, revision: number) => {
    const start = () => command(side, run, side.up(run.spec.args ?? []), revision);
    const hasBuild = Object.values(run.spec.services ?? {}).some((it) => "build" in it);
    const output = await (hasBuild && side === sides.shoal ? inTurn(start) : start());
    if (side === sides.shoal) run.output += output;
  };
  await phase("start", async (run, side) => {
    writeVersion(dirOf(side, run), run.spec);
    if (run.spec.isInGit) await addToGit(dirOf(side, run));
    await up(run, side, 1);
  });
  await phase("write", async (run, side) => {
    for (const container of await containersOf(side, run)) {
      const script = run.spec.write?.[container.service];
      const result = script === undefined ? undefined : await exec(container, `set -e; ${script}`);
      if (result && result.code !== 0) throw new Error(`${script}: ${result.stderr}`);
    }
  });
  await phase("update", async (run, side) => {
    writeVersion(dirOf(side, run), run.spec.update ?? {}, run.spec);
    await up(run, side, 2);
  });
  await phase("docker restart", async (run, side) => {
    for (const { host, id, status } of await containersOf(side, run))
      if (status === "Up")
        await (side.isEngine ? host.engine("restart", id) : host.docker("restart", id));
  });
  await Promise.all(both.map(reboot));
  await phase("reboot", async () => {});
  for (const run of runs)
    if (run.spec.differs && !run.hasDiffered && run.problems.length === 0)
      run.problems.push("the recorded difference does not occur");
  // A project that has failed to start may have nothing to remove.
  await Promise.allSettled(
    runs.flatMap((run) => both.map((side) => command(side, run, side.down(run.name)))),
  );
  return runs.map(({ problems }) => problems);
}

async function reboot({ hosts, isEngine }: Side): Promise<void> {
  await Promise.all(hosts.map((host) => host.powerOff()));
  await Promise.all(
    hosts.map(async (host) => {
      await host.powerOn();
      await host.startDockerd();
      if (!isEngine) await host.startAgent();
    }),
  );
}

/** @throws if the sides keep differing in a way that the case does not record, or that shoal has not announced. */
async function compare({ compose, shoal }: Sides, run: Run): Promise<void> {
  const { differs } = run.spec;
  const isRecorded = (line: string) => differs?.lines.test(line) === true;
  let endMs = performance.now() + READY_MS_MAX;
  for (;;) {
    const [theirs, ours] = await Promise.all([observe(compose, run), observe(shoal, run)]);
    const [a, b] = [theirs, ours].map(({ lines }) =>
      lines.filter((it) => !isRecorded(it)).join("\n"),
    );
    const isReady = theirs.isReady && ours.isReady;
    if (isReady && a === b) {
      if (theirs.lines.join() === ours.lines.join()) return;
      run.hasDiffered = true;
      if (differs?.announced.test(run.output)) return;
      throw new Error(`the difference is not announced:\n${run.output}`);
    }
    // A service that is about to come back has only an exited container, like one that has finished.
    const isWhole =
      theirs.lines.length === ours.lines.length ||
      !ours.lines.some((it) => it.includes(": Exited"));
    if (isReady && isWhole) endMs = Math.min(endMs, performance.now() + SETTLE_MS);
    if (performance.now() > endMs) {
      const only = (sign: string, lines: string[], other: string[]) =>
        lines
          .filter((it) => !other.includes(it))
          .map((it) => `${sign} ${it}`)
          .slice(0, 20);
      const lines = [
        ...only("compose:", theirs.lines, ours.lines),
        ...only("shoal:  ", ours.lines, theirs.lines),
      ];
      const counts = `${theirs.lines.length} and ${ours.lines.length} lines; ready: ${theirs.isReady} and ${ours.isReady}`;
      throw new Error([counts, ...lines].join("\n"));
    }
    await Bun.sleep(1_500);
  }
}
