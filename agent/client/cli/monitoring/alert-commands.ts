/** Defines `shoal alerts`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";
import { addNotificationCommands } from "./notification-commands.ts";

export function addAlertCommands(program: Command): void {
  const alerts = program
    .command("alerts")
    .description("List the cluster's alerts; without a subcommand, the same as alerts ls");
  withEndpoint(alerts.command("ls", { isDefault: true }))
    .description("List the firing alerts, with each root cause above its consequences")
    .option(
      "--exit-code",
      "Exit with 3 if an alert is firing, or else with 4 if a check could not run",
    )
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./alerts.ts")).printAlerts));
  addNotificationCommands(alerts);
}
