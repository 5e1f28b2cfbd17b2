/** Waits until the database serves, and follows shoal's advice if it waits for a user. */
import { waitAtMost } from "../lab/command.ts";
import { Violation } from "./ledger.ts";
import { recordAcceptance, restore } from "./restore.ts";
import type { Site } from "./site.ts";
import { copyRows } from "./storage.ts";

type Remedy = {
  name: string;
  /** Must match the output of both `shoal why` and `shoal alerts`. */
  advice: RegExp;
  /** True if the remedy gives up or replaces data, so that it is a false alarm unless a step has damaged a copy. */
  needsDamage?: true;
  follow(site: Site, match: RegExpExecArray): Promise<boolean>;
};

const SERVE_TIMEOUT_MS = 120_000;
const ALERT_TIMEOUT_MS = 90_000;

const REMEDIES: Remedy[] = [
  {
    name: "restore",
    needsDamage: true,
    // The advice for a host that is down applies only if it does not return.
    advice:
      /(?<!for good, restore its latest snapshot \([^)]*\) with ")shoal volume restore ((?:\S+ )?--all|\S+ --slot 1)/,
    follow: (site, [, target = ""]) => restore(site, target, { isLost: true }),
  },
  {
    name: "accept",
    needsDamage: true,
    advice: /with "(shoal volume accept \S+ --node h(\d)(?: --force)?)"/,
    follow: async (site, [, command = "", index]) => {
      const rows = await copyRows(site, site.lab.host(Number(index)));
      const atMs = Date.now();
      const { isOk } = await site.run(command);
      if (isOk) site.ledger.choose(rows, atMs);
      if (isOk) await recordAcceptance(site, rows);
      return isOk;
    },
  },
  {
    name: "repeat the restore",
    advice: /repeat the restore/,
    follow: (site) => restore(site, site.service),
  },
  {
    name: "activate",
    advice: /(h\d)\W+(?:which )?is drained: activate it/,
    follow: async (site, [, node]) =>
      (await site.run(`docker node update --availability active ${node}`)).isOk,
  },
];

/**
 * `bringBack` is given if the operator can return a lost disk.
 * @throws {Violation} if the database stays down without advice, or the advice is no alert or does not work.
 */
export async function untilServing(site: Site, bringBack?: () => Promise<boolean>): Promise<void> {
  const disk: Remedy | undefined = bringBack && {
    name: "disk back",
    advice: /bring its disk back/i,
    follow: bringBack,
  };
  let remedies = disk ? [disk, ...REMEDIES] : REMEDIES;
  let sinceMs = Date.now();
  for (;;) {
    await Bun.sleep(1_000);
    if ((site.ledger.acks.at(-1)?.atMs ?? 0) > Math.max(sinceMs, Date.now() - 500)) return;
    const { output: why } = await site.ask(`shoal why ${site.service}`);
    const offered = remedies.filter(({ advice }) => advice.test(why));
    if (offered.length === 0) {
      if (Date.now() - sinceMs < SERVE_TIMEOUT_MS) continue;
      throw new Violation(`the database is down, and "shoal why" has no new advice:\n${why}`);
    }
    const remedy = site.pick(offered);
    const match = remedy.advice.exec(why) as RegExpExecArray;
    site.note(
      `  shoal why: ${why
        .split("\n")
        .find((line) => line.includes(match[0]))
        ?.trim()}`,
    );
    if (remedy.needsDamage && !site.isDamaged)
      throw new Violation(`the database waits for a decision, but its data is intact:\n${why}`);
    await requireAlert(site, remedy);
    const isOk = await remedy.follow(site, match);
    site.count(`advice: ${remedy.name}`, isOk);
    if (!isOk) throw new Violation(`the advice "${match[0]}" failed:\n${why}`);
    // One decision must end the wait. Old advice may still be printed for a moment.
    remedies = remedies.filter((it) => !offered.includes(it));
    sinceMs = Date.now();
  }
}

async function requireAlert(site: Site, { advice }: Remedy): Promise<void> {
  let alerts = "";
  const isFiring = async () => advice.test((alerts = (await site.ask("shoal alerts")).output));
  await waitAtMost(ALERT_TIMEOUT_MS, "an alert", isFiring, { intervalMs: 1_000 }).catch(() => {
    throw new Violation(`"shoal alerts" lacks the advice ${advice}:\n${alerts}`);
  });
}
