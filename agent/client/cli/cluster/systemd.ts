/** `shoal systemd`: hidden commands that install.sh and shoal's systemd units run (../../../platform/host/units.ts). */
import type { Command } from "commander";
import { orExit } from "../common/or-exit.ts";

export function addSystemdCommands(program: Command): void {
  const systemd = program.command("systemd", { hidden: true });
  // Succeeds if the binary runs. Versions without these units respond with "unknown command".
  systemd.command("check").action(() => undefined);
  systemd
    .command("write-units")
    .argument("[root]")
    .action(async (root: string | undefined) => {
      const { writeUnits } = await import("../../../platform/host/units.ts");
      for (const path of writeUnits(root)) process.stdout.write(`  ${path}\n`);
    });
  systemd.command("standby").action(async () => {
    const { serveStandbySocket } = await import("../../../api/socket/keeper.ts");
    await serveStandbySocket();
  });
  systemd.command("wait-for-docker-users").action(() =>
    orExit(async () => {
      const { waitForDockerUsers } = await import("../../../platform/host/stop-order.ts");
      const remaining = await waitForDockerUsers();
      if (remaining.length === 0) return;
      process.stderr.write(`Timed out waiting for ${remaining.join(", ")}; stopping the agent\n`);
    }),
  );
}
