/** Defines `shoal operation`. */
import type { Command } from "commander";
import { runWithClient, withEndpoint } from "../common/endpoint-options.ts";

export function addOperationCommands(program: Command): void {
  const operation = program
    .command("operation")
    .description("Manage long-running operations: moves, backups, restores and node maintenance");
  withEndpoint(operation.command("ls"))
    .description("List running and recent operations")
    .option("--json", "Print JSON")
    .action((flags: { json?: boolean }, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { listOperations } = await import("../common/operations.ts");
        await listOperations(api, flags);
      }),
    );
  withEndpoint(operation.command("wait"))
    .description("Show an operation's progress until it ends; exits with 1 if it fails")
    .argument("<operation>", "ID or ID prefix")
    .option("--json", "Print the ended operation as JSON, and its progress on standard error")
    .action((ref: string, flags: { json?: boolean }, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { followOperation } = await import("../common/operations.ts");
        await followOperation(api, ref, flags);
      }),
    );
  withEndpoint(operation.command("cancel"))
    .description("Cancel an operation, and restart the tasks that it stopped")
    .argument("<operation>", "ID or ID prefix")
    .action((ref: string, _flags: unknown, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { cancelOperation } = await import("../common/operations.ts");
        await cancelOperation(api, ref);
      }),
    );
}
