/** Defines `shoal slots`. */
import type { Command } from "commander";
import {
  clientAction,
  fullNameOf,
  runWithClient,
  withEndpoint,
} from "../common/endpoint-options.ts";

export function addSlotCommands(program: Command): void {
  const slots = program
    .command("slots")
    .description(
      "Manage the slots of a stateful service: its numbered replicas, each pinned to a node",
    );
  withEndpoint(slots.command("ls"))
    .description(
      "List the slots (numbered replicas) of a stateful service, with the node and IP addresses that each is pinned to",
    )
    .argument("<service>")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./slots.ts")).listSlots));
  withEndpoint(slots.command("move"))
    .description(
      "Move a slot (a numbered replica of a stateful service) to another node; its volumes move only with --with-data",
    )
    .argument("<service>")
    .argument("<slot>", "Slot number")
    .option("--node <node>", "Name or ID of the node (default: chosen by the scheduler)")
    .option(
      "--force",
      "Move the replica even if it could fail over instead, if its task may still write to shared storage, or if the target node cannot run it now; its task then stays pending",
    )
    .option("--with-data", "Copy the slot's volumes to the node too; requires --node")
    .option("-d, --detach", "With --with-data, print the operation's ID instead of waiting for it")
    .action(
      (
        ref: string,
        slot: string,
        flags: { node?: string; force?: boolean; withData?: boolean; detach?: boolean },
        command: Command,
      ) =>
        runWithClient(command, "changes", async (api) => {
          const service = await fullNameOf(api, ref);
          if (flags.withData || flags.detach) {
            const { moveSlotWithData } = await import("./volume-moves.ts");
            return moveSlotWithData(api, service, slot, flags);
          }
          const { moveSlot } = await import("./slots.ts");
          await moveSlot(api, service, slot, flags);
        }),
    );
  withEndpoint(slots.command("failover"))
    .description(
      "Run a slot on its standby copy; if the slot's node is ready, its latest writes are sent first",
    )
    .argument("<service>")
    .argument("<slot>", "Slot number")
    .option(
      "--force",
      "Also promote a copy that is too old, or whose task holds no lease; power that task's host off first",
    )
    .option("--no-sync", "With --force, send nothing from the slot's node even if it is ready")
    .option("-d, --detach", "Print the operation's ID instead of waiting for it")
    .action(
      (
        ref: string,
        slot: string,
        flags: { force?: boolean; sync: boolean; detach?: boolean },
        command: Command,
      ) =>
        runWithClient(command, "changes", async (api) => {
          const { failOverSlot } = await import("./volume-moves.ts");
          await failOverSlot(api, await fullNameOf(api, ref), slot, flags);
        }),
    );
  withEndpoint(slots.command("stop"))
    .description(
      "Stop one slot until it is started again; it keeps its node, volumes and addresses",
    )
    .argument("<service>")
    .argument("<slot>", "Slot number")
    .action(clientAction("changes", async () => (await import("./slots.ts")).stopSlot));
  withEndpoint(slots.command("start"))
    .description("Start a slot that was stopped")
    .argument("<service>")
    .argument("<slot>", "Slot number")
    .action(clientAction("changes", async () => (await import("./slots.ts")).startSlot));
  withEndpoint(slots.command("forget"))
    .description(
      "After scaling a stateful service down, release the node pinning and IP addresses of a removed replica (slot)",
    )
    .argument("<service>")
    .argument("<slot>", "Slot number")
    .action(clientAction("changes", async () => (await import("./slots.ts")).forgetSlot));
}
