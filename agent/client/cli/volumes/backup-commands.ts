/** Defines the commands that use restic repositories: `shoal cluster-backup`, and some `shoal volume` subcommands. */
import { type Command, Option } from "commander";
import { DEFAULT_RESTIC_IMAGE } from "../../../../core/objects/backup-labels.ts";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

const SUBJECT =
  "A service with shoal.backup labels, or one of its volumes (volume:NAME if a service has that name)";
const DETACH = ["-d, --detach", "Print the operation's ID instead of waiting for it"] as const;
const LOAD = [
  "--load <command>",
  "Command that loads a dump (default: the label shoal.backup.load)",
] as const;
const loadVolume = () => import("./volume-backups.ts");
const loadChecks = () => import("./backup-checks.ts");
const loadState = () => import("./state-backups.ts");

/** Adds the options that open a repository, except for `--repository`. */
export function withRepositoryKeys(command: Command): Command {
  return command
    .option("--password-file <file>", "File with the repository's password")
    .option(
      "--credentials-file <file>",
      "For S3: file with the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...",
    )
    .option("--image <image>", `Image with restic and a shell (default: ${DEFAULT_RESTIC_IMAGE})`);
}

export function addVolumeBackupCommands(volume: Command): void {
  withEndpoint(volume.command("backup"))
    .description("Back up a service's volumes now")
    .argument("<service or volume>", SUBJECT)
    .option("--slot <slot>", "Back up only this slot (for a global service: this hostname)")
    .option(
      "--force",
      "Accept other data than that of a slot's snapshots, and create a repository that has vanished",
    )
    .option(...DETACH)
    .action(clientAction("changes", async () => (await loadVolume()).backUpVolumes));
  withEndpoint(volume.command("snapshots"))
    .description("List the snapshots of a service's volumes")
    .argument("<service or volume>", SUBJECT)
    .option("--node <node>", "Read the repository on this node")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await loadVolume()).listVolumeSnapshots));
  withEndpoint(volume.command("coverage"))
    .description(
      "List the mounts, the stored images and the cluster state, and whether backups cover them",
    )
    .option("--check", "Exit with 1 if something is not covered")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await loadChecks()).printCoverage));
  withEndpoint(volume.command("check"))
    .description("Check a service's repository for damage now")
    .argument("<service>", "A service with shoal.backup labels")
    .option(...DETACH)
    .action(clientAction("changes", async () => (await loadChecks()).checkVolumeRepository));
  withEndpoint(volume.command("restore"))
    .description("Restore a service's volumes from a snapshot, after saving their current content")
    .argument("[service or volume]", SUBJECT)
    .option("--snapshot <id>", "Snapshot to restore (default: the latest of each slot)")
    .option("--slot <slot>", "Restore only this slot (for a global service: this hostname)")
    .option("--node <node>", "Restore on this node, and move the slot there")
    .option("--as <volume>", "Restore into a new volume, and leave the service unchanged")
    .option(...LOAD)
    .option("--force", "Let a dump replace several volumes")
    .addOption(
      new Option(
        "--all",
        "Restore every lost volume, of the service or of all: its node is down or removed, or a new volume has replaced it",
      ).conflicts(["snapshot", "node", "as", "force", "detach"]),
    )
    .option(...DETACH)
    .action(clientAction("changes", async () => (await loadVolume()).restoreVolumes));
  withEndpoint(volume.command("verify"))
    .description("Prove a snapshot, by starting a temporary, isolated copy of the service from it")
    .argument("<service or volume>", SUBJECT)
    .option("--snapshot <id>", "Snapshot to verify (default: the latest of each slot)")
    .option("--slot <slot>", "Verify only this slot (for a global service: this hostname)")
    .option("--node <node>", "Run the copy on this node (default: that of the slot)")
    .option("--check <command>", "Shell command that has to succeed in the copy")
    .option(...LOAD)
    .option(...DETACH)
    .action(clientAction("changes", async () => (await loadVolume()).verifySnapshots));
  withEndpoint(volume.command("dump"))
    .description("Write a service's saved dump to standard output")
    .argument("<service or volume>", SUBJECT)
    .option("--snapshot <id>", "Snapshot to read (default: the latest)")
    .option("--slot <slot>", "The slot, if the service has several")
    .action(clientAction("reads", async () => (await loadVolume()).writeDump));
}

export function addClusterBackupCommands(program: Command): void {
  const group = program
    .command("cluster-backup")
    .description("Back up the cluster state to a restic repository on a schedule");
  const enable = withEndpoint(group.command("enable"))
    .description("Set the repository and the schedule, and take a first backup")
    .requiredOption(
      "--repository <repository>",
      "s3:https://HOST/BUCKET[/PREFIX], or a directory that exists on every manager",
    );
  withRepositoryKeys(enable)
    .option("--schedule <cron>", "When to back up", "@hourly")
    .option("--timezone <name>", "Time zone of the schedule (default: UTC)")
    .option("--keep <policy>", "Snapshots to keep, such as hourly=24,daily=30 (default: all)")
    .option("--timeout <duration>", "Deadline of each backup (default: 6h)")
    .option(
      "--check-interval <duration>",
      "How often to check the repository, or off (default: 168h)",
    )
    .action(clientAction("changes", async () => (await loadState()).enableClusterBackup));
  withEndpoint(group.command("run"))
    .description("Back up the cluster state now")
    .option(...DETACH)
    .action(clientAction("changes", async () => (await loadState()).runClusterBackup));
  withEndpoint(group.command("check"))
    .description("Check the repository for damage now")
    .option(...DETACH)
    .action(clientAction("changes", async () => (await loadChecks()).checkClusterRepository));
  withEndpoint(group.command("show"))
    .description("Show the settings and the snapshots")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await loadState()).showClusterBackup));
  withEndpoint(group.command("disable"))
    .description("Stop backing up the cluster state; the repository is kept")
    .action(clientAction("changes", async () => (await loadState()).disableClusterBackup));
}
