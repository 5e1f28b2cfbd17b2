/** Defines `shoal image`. */
import type { Command } from "commander";
import { runWithClient, withEndpoint } from "../common/endpoint-options.ts";
import type { ImageFlags } from "./images.ts";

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
    .option("--json", "Print JSON")
    .action((name: string, flags: ImageFlags, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { pushCommand } = await import("./images.ts");
        await pushCommand(api, name, flags);
      }),
    );
  withEndpoint(image.command("ls"))
    .description("List the stored images and the nodes that have a copy")
    .option("--json", "Print JSON")
    .action((flags: ImageFlags, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { listImages } = await import("./images.ts");
        await listImages(api, flags);
      }),
    );
  withEndpoint(image.command("rm"))
    .description("Remove a stored image that no service or stack revision needs")
    .argument("<image>", "A name, ID or ID prefix")
    .option("--stack <name>", "The image's stack, if several images have this name")
    .option("--json", "Print JSON")
    .action((name: string, flags: ImageFlags, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { removeImage } = await import("./images.ts");
        await removeImage(api, name, flags);
      }),
    );
}
