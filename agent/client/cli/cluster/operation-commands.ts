/** Defines `shoal operation`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

export function addOperationCommands(program: Command): void {
  const operation = program
    .command("operation")
    .description("Manage long-running operations: moves, backups, restores and node maintenance");
  withEndpoint(operation.command("ls"))
    .description("List running and recent operations")
    .option("--json", "Print JSON")
    .action(
      clientAction("reads", async () => (await import("../common/operations.ts")).listOperations),
    );
  withEndpoint(operation.command("wait"))
    .description("Show an operation's progress until it ends; exits with 1 if it fails")
    .argument("<operation>", "ID or ID prefix")
    .option("--json", "Print the ended operation as JSON, and its progress on standard error")
    .action(
      clientAction("reads", async () => (await import("../common/operations.ts")).followOperation),
    );
  withEndpoint(operation.command("cancel"))
    .description("Cancel an operation, and restart the tasks that it stopped")
    .argument("<operation>", "ID or ID prefix")
    .action(
      clientAction(
        "changes",
        async () => (await import("../common/operations.ts")).cancelOperation,
      ),
    );
}
