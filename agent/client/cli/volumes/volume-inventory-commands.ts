/** Defines `shoal volume ls`, `accept` and `rm`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

export function addVolumeInventoryCommands(volume: Command): void {
  withEndpoint(volume.command("ls"))
    .description("List the named volumes of all nodes, with their size, users and last backup")
    .argument("[name]", "List only the copies of this volume")
    .option("--node <node>", "List only the volumes of this node (name or ID)")
    .option("--orphans", "List only volumes that no service or container uses")
    .option("--json", "Print the list as JSON")
    .action(clientAction("reads", async () => (await import("./volume-inventory.ts")).listVolumes));
  withEndpoint(volume.command("accept"))
    .description("Continue on one node's copy of a volume, although it is empty, older or another")
    .argument("<name>")
    .requiredOption("--node <node>", "Name or ID of the node that holds the copy")
    .option("--force", "Also stop the tasks that run on another copy, or give up a standby copy")
    .action(
      clientAction("changes", async () => (await import("./volume-inventory.ts")).acceptVolume),
    );
  withEndpoint(volume.command("rm"))
    .description("Permanently delete one node's copy of a volume")
    .argument("<name>")
    .requiredOption("--node <node>", "Name or ID of the node that holds the copy")
    .option("--force", "Delete the copy even if it may hold data that no other copy has")
    .action(
      clientAction("changes", async () => (await import("./volume-inventory.ts")).removeVolume),
    );
}
