/**
 * Creates one lab per `describeLab`, before its first test, and removes it after the last. If the test process is
 * killed, the next process that creates a lab removes the leftovers (scripts/lab/lab.ts).
 */
import { afterAll, beforeAll, describe } from "bun:test";
import { copyFileSync, existsSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { createLab, DEFAULT_BINARY, findTraces, type Lab } from "../../../scripts/lab/lab.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";

export type { Lab } from "../../../scripts/lab/lab.ts";
export { waitFor } from "../../../scripts/lab/command.ts";
export { formSwarm } from "./swarm.ts";

export type LabTestOptions = {
  /** @default 3 */
  hosts?: number;
  /** Every host starts with an agent. Needs dist/shoal. @default false */
  agents?: boolean;
  /** Directory of an alternative Docker Engine; see LabOptions. */
  engine?: string;
  /** Commands that this lab needs in addition to TOOLS. */
  tools?: readonly string[];
  /** If set, the tests are skipped with this reason. */
  obstacle?: string;
  /** The lab and all its tests run only with --full. @default false */
  isFullOnly?: boolean;
};

const TOOLS = ["ip", "nsenter", "unshare", "setsid", "dockerd", "containerd", "docker", "iptables"];

/** Returns why a lab cannot be created on this machine, or undefined if it can. */
export function labSkipReason(options: LabTestOptions = {}): string | undefined {
  if (process.getuid?.() !== 0) return "needs root";
  const wanted = [...TOOLS, ...(options.tools ?? [])];
  const missing = wanted.filter((tool) => Bun.which(tool) === null);
  if (missing.length > 0) return `needs ${missing.join(", ")}: run scripts/setup.sh`;
  if (options.agents === true && !existsSync(DEFAULT_BINARY)) {
    return "needs dist/shoal: run bun scripts/build.ts";
  }
  return undefined;
}

/**
 * Like `describe`, but with a lab that `lab()` returns inside hooks and tests. If no lab can be created, the tests are
 * skipped with the reason in the title.
 */
export function describeLab(
  title: string,
  options: LabTestOptions,
  body: (lab: () => Lab) => void,
): void {
  const obstacle =
    (options.isFullOnly === true ? fullOnlyObstacle : undefined) ??
    options.obstacle ??
    labSkipReason(options);
  if (obstacle !== undefined) {
    describe.skip(`${title} (skipped: ${obstacle})`, () => body(() => noLab()));
    return;
  }
  describe(title, () => {
    let made: Lab | undefined;
    beforeAll(async () => {
      made = await createLab({
        hosts: options.hosts ?? 3,
        agents: options.agents ?? false,
        ...(options.engine === undefined ? {} : { engine: options.engine }),
      });
      process.once("SIGTERM", () => made && keepLogs(made, title));
    });
    afterAll(async () => {
      if (!made) return;
      keepLogs(made, title);
      await made.down();
      const traces = await findTraces(made.name);
      if (traces.length > 0) throw new Error(`The lab left ${traces.join(", ")}`);
    });
    body(() => made ?? noLab());
  });
}

function noLab(): never {
  throw new Error("lab() is there only while a test runs");
}

/** Copies the agent and engine logs to SHOAL_LAB_LOGS, so that the gate can show them when a test fails. */
function keepLogs(lab: Lab, title: string): void {
  const keepDir = process.env["SHOAL_LAB_LOGS"];
  if (keepDir === undefined) return;
  for (const host of lab.hosts) {
    for (const log of ["agent.log", "dockerd.log"]) {
      const from = join(lab.dir, host.name, log);
      const toDir = join(keepDir, title.replaceAll(/[^A-Za-z0-9]+/g, "-"));
      if (!existsSync(from)) continue;
      mkdirSync(toDir, { recursive: true });
      copyFileSync(from, join(toDir, `${host.name}-${log}`));
    }
  }
}
