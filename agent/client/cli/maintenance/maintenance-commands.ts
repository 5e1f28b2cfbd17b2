/** Defines `shoal node` and `shoal rebalance`. */
import { type Command, Option } from "commander";
import { requireDryRunForJson } from "../common/dry-run-json.ts";
import {
  clientAction,
  fullNameOf,
  runWithClient,
  withEndpoint,
} from "../common/endpoint-options.ts";
import { addNodeAddCommand } from "../cluster/provision-commands.ts";
import type { PlanFlags } from "./maintenance.ts";

export function addMaintenanceCommands(program: Command): void {
  const withPlan = (command: Command) =>
    withEndpoint(command)
      .addOption(
        new Option("--dry-run", "Show the plan without changing anything").conflicts("detach"),
      )
      .option("--json", "With --dry-run, print the plan as JSON")
      .hook("preAction", requireDryRunForJson)
      .option("-y, --yes", "Do not ask for confirmation")
      .option("-d, --detach", "Print the operation's ID instead of waiting for it to finish");
  const effectOf = (flags: PlanFlags) => (flags.dryRun ? "reads" : "changes");

  const node = program
    .command("node")
    .description("Add, retire or resume nodes; see docker node for other tasks");
  addNodeAddCommand(node);
  withPlan(node.command("retire"))
    .description("Move a node's volumes to other nodes, and then drain, demote and remove the node")
    .argument("<node>", "Name, ID or ID prefix")
    .action((ref: string, flags: PlanFlags, command: Command) =>
      runWithClient(command, effectOf(flags), async (api) => {
        const { retireNode } = await import("./maintenance.ts");
        await retireNode(api, ref, flags);
      }),
    );
  withEndpoint(node.command("resume"))
    .description(
      "Make all paused nodes active in one step, so that tasks start next to their volumes",
    )
    .action(clientAction("changes", async () => (await import("./resume-nodes.ts")).resumeNodes));
  withPlan(program.command("rebalance"))
    .description("Spread stateless tasks evenly over the nodes, with as few moves as possible")
    .argument("[service...]", "Move only the tasks of these services")
    .action((services: string[], flags: PlanFlags, command: Command) =>
      runWithClient(command, effectOf(flags), async (api) => {
        const { rebalance } = await import("./maintenance.ts");
        await rebalance(api, await Promise.all(services.map((it) => fullNameOf(api, it))), flags);
      }),
    );
}
