/** Defines `shoal image`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

export function addImageCommands(program: Command): void {
  const image = program
    .command("image")
    .description("Manage the images that the cluster stores, which need no registry");
  withEndpoint(image.command("push"))
    .description(
      "Send an image from this machine's Docker to the cluster, without the layers that it has",
    )
    .argument("<image>", "The image's name, which services then use")
    .option("--stack <name>", "Store the image only for this stack, instead of for all stacks")
    .option(
      "--platform <platform>",
      "The platform to push from a multi-platform image (default: that of the cluster's nodes)",
    )
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await import("./images.ts")).pushCommand));
  withEndpoint(image.command("ls"))
    .description("List the stored images and the nodes that have a copy")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./images.ts")).listImages));
  withEndpoint(image.command("restore"))
    .description("Restore the images that no available node has from the cluster's backups")
    .option("--image <image>", "The restic image (default: that of the cluster's backups)")
    .option("-d, --detach", "Print the operation's ID instead of waiting for it")
    .action(clientAction("changes", async () => (await import("./images.ts")).restoreImages));
  withEndpoint(image.command("rm"))
    .description("Remove a stored image that no service or stack revision needs")
    .argument("<image>", "A name, ID or ID prefix")
    .option("--stack <name>", "The image's stack, if several images have this name")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await import("./images.ts")).removeImage));
}
