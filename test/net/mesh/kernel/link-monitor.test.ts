import { expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { waitFor } from "../../../../scripts/lab/command.ts";

const MODULE = join(import.meta.dir, "../../../../net/mesh/kernel/link-monitor.ts");

/** Returns the command lines of the processes that have this environment variable. */
function marked(mark: string): string[] {
  return readdirSync("/proc").flatMap((pid) => {
    try {
      if (!readFileSync(`/proc/${pid}/environ`, "utf8").includes(mark)) return [];
      return [readFileSync(`/proc/${pid}/cmdline`, "utf8").replaceAll("\0", " ").trim()];
    } catch {
      // The entry is not a process, belongs to another user, or has just exited.
      return [];
    }
  });
}

test.skipIf(!Bun.which("ip")).each(["stop", "kill"])(
  "startLinkMonitor() leaves no process behind: %s",
  async (way) => {
    const mark = `LINK_MONITOR_TEST=${Bun.randomUUIDv7()}`;
    const source = `
      import { startLinkMonitor } from ${JSON.stringify(MODULE)};
      const monitor = startLinkMonitor(["env", ${JSON.stringify(mark)}], () => undefined);
      process.stdin.once("data", () => monitor.stop());
      setInterval(() => undefined, 1_000);
    `;
    const holder = Bun.spawn([process.execPath, "-e", source], { stdin: "pipe" });
    try {
      const isUp = () => marked(mark).some((line) => line.startsWith("ip -o monitor"));
      await waitFor("the monitor", isUp);
      if (way === "kill") holder.kill("SIGKILL");
      else void holder.stdin.write("\n");
      await waitFor("its end", () => marked(mark).length === 0);
      expect(marked(mark)).toEqual([]);
    } finally {
      holder.kill("SIGKILL");
    }
  },
);
