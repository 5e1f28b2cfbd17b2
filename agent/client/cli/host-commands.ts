/** Keeps the commands that act on a cluster host from running in the macOS and Windows clients. */
import type { Command } from "commander";
import { IS_LINUX } from "../client-os.ts";

export const HOST_COMMANDS = [
  "agent",
  "end-command",
  "host-socket",
  "keep-socket",
  "restore",
  "systemd",
  "wipe",
];

export function refuseHostCommandsOutsideLinux(program: Command): void {
  if (IS_LINUX) return;
  program.hook("preSubcommand", (_program, command) => {
    if (!HOST_COMMANDS.includes(command.name())) return;
    program.error(
      `"shoal ${command.name()}" runs only on a Linux host of the cluster. The macOS and Windows binaries are clients; see "shoal help platforms"`,
    );
  });
}
