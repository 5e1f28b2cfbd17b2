/** Defines `shoal stack logs`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

export const withLogOptions = (command: Command) =>
  command
    .option("-f, --follow", "Keep printing new lines, including those of new tasks and services")
    .option("-n, --tail <lines>", "Number of existing lines to show for each task (default: all)")
    .option(
      "--since <time>",
      "Show lines since this time: a time of day (14:00), a date, or a duration before now (90m)",
    )
    .option("-t, --timestamps", "Show the time of each line")
    .option("--no-log-prefix", "Omit the task and node of each line")
    .option("--json", "Print one JSON object per line");

export function addStackLogsCommand(stack: Command): void {
  withLogOptions(withEndpoint(stack.command("logs")))
    .description("Show the logs of a stack's services, merged by time")
    .argument("<name>")
    .argument("[service...]", "Show only these services, such as web or shop_web")
    .action(clientAction("reads", async () => (await import("./stack-logs.ts")).printStackLogs));
}
