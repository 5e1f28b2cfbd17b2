/** `describeLab` (lab.ts) for hosts that boot systemd. */
import { afterAll, beforeAll, describe } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { findTraces } from "../../../scripts/lab/lab.ts";
import {
  createSystemdLab,
  type SystemdLab,
  type SystemdLabOptions,
} from "../../../scripts/lab/systemd-lab.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { labSkipReason } from "./lab.ts";

export type { SystemdHost } from "../../../scripts/lab/systemd-host.ts";
export type { SystemdLab };

export function describeSystemdLab(
  title: string,
  options: SystemdLabOptions & { isFullOnly?: boolean; obstacle?: string },
  body: (lab: () => SystemdLab) => void,
): void {
  const obstacle =
    (options.isFullOnly === true ? fullOnlyObstacle : undefined) ??
    options.obstacle ??
    labSkipReason({ agents: true, tools: ["systemd-nspawn", "debootstrap"] });
  let created: SystemdLab | undefined;
  const lab = () => {
    if (!created) throw new Error("lab() can be called only while a test runs");
    return created;
  };
  if (obstacle !== undefined) {
    describe.skip(`${title} (skipped: ${obstacle})`, () => body(lab));
    return;
  }
  describe(title, () => {
    beforeAll(async () => {
      created = await createSystemdLab(options);
    });
    afterAll(async () => {
      if (!created) return;
      try {
        await keepLogs(created, title);
      } finally {
        await created.down();
      }
      const traces = await findTraces(created.name);
      if (traces.length > 0) throw new Error(`The lab left ${traces.join(", ")}`);
    });
    body(lab);
  });
}

/** Writes each host's journal to SHOAL_LAB_LOGS, so that the gate can show the agents' logs when a test fails. */
async function keepLogs(lab: SystemdLab, title: string): Promise<void> {
  const logsDir = process.env["SHOAL_LAB_LOGS"];
  if (logsDir === undefined) return;
  const dir = join(logsDir, title.replaceAll(/[^A-Za-z0-9]+/g, "-"));
  mkdirSync(dir, { recursive: true });
  for (const host of lab.hosts) {
    const agentLog = await host.journal("--unit=shoal", "--output=cat");
    writeFileSync(join(dir, `${host.name}-agent.log`), agentLog);
    writeFileSync(join(dir, `${host.name}-journal.log`), await host.journal("-o", "short-precise"));
  }
}
