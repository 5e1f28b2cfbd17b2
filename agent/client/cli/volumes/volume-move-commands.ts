/** Defines `shoal volume move`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

export function addVolumeMoveCommand(volume: Command): void {
  withEndpoint(volume.command("move"))
    .description(
      "Move a volume to another node, with the tasks that use it; the old copy is kept until you delete it",
    )
    .argument("<volume>")
    .requiredOption("--node <node>", "Name or ID of the target node")
    .option("--from <node>", "The source node, if several nodes have a volume of this name")
    .option("-d, --detach", "Print the operation's ID instead of waiting for it")
    .action(clientAction("changes", async () => (await import("./volume-moves.ts")).moveVolume));
}
