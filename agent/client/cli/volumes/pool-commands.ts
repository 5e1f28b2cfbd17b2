/** Defines `shoal pool`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

export function addPoolCommands(program: Command): void {
  const pool = program
    .command("pool")
    .description("Manage the btrfs file systems in which nodes keep volumes with standby copies");
  withEndpoint(pool.command("create"))
    .description("Create a node's pool in a new file or on an empty device")
    .requiredOption("--node <node>", "Name or ID of the node")
    .option("--size <size>", "Size of the file, such as 20g")
    .option("--file <path>", "Path of the file on the node (default: /var/lib/shoal-pool/pool.img)")
    .option("--device <path>", "Instead of a file: a disk or partition that holds only zeros")
    .option("--replace", "Give up the node's pool if it cannot be mounted")
    .action(clientAction("changes", async () => (await import("./pools.ts")).createPool));
  withEndpoint(pool.command("ls"))
    .description("List the pools, with their state and free space")
    .option("--json", "Print the list as JSON")
    .action(clientAction("reads", async () => (await import("./pools.ts")).listPools));
  withEndpoint(pool.command("grow"))
    .description("Enlarge a node's pool while it is in use")
    .requiredOption("--node <node>", "Name or ID of the node")
    .option("--size <size>", "New size of the file; omit it after enlarging a device")
    .action(clientAction("changes", async () => (await import("./pools.ts")).growPool));
}
