/** Defines `shoal cluster` and `shoal node add`. */
import { type Command, Option } from "commander";
import { requireDryRunForJson } from "../common/dry-run-json.ts";
import { clientAction, runWithClient, withEndpoint } from "../common/endpoint-options.ts";
import type { EndpointFlags } from "../../endpoint.ts";
import { orExit } from "../common/or-exit.ts";
import { withRepositoryKeys } from "../volumes/backup-commands.ts";
import type { ClusterCreateFlags, NodeAddFlags } from "./provision.ts";

const collect = (value: string, values: string[] = []) => [...values, value];

const WITHOUT_DATA = [
  "--without-data <service>",
  "Start this service even if no backup has some of its data; repeatable",
] as const;

function withHosts(command: Command): Command {
  return command
    .argument(
      "<host...>",
      "SSH destinations, as [user@]host[:port] or an alias from your SSH configuration",
    )
    .option(
      "--release <dir>",
      "Directory with the release archives and SHA256SUMS (default: this binary, or the archives next to it)",
    )
    .option(
      "--advertise-addr <[host=]address>",
      "Address, interface or CIDR block at which other nodes reach the hosts, or one host; repeatable",
      collect,
    )
    .option(
      "--data-path-addr <[host=]address>",
      "The same for overlay network traffic (default: the advertised address)",
      collect,
    )
    .option(
      "--beside-swarm",
      "Accept hosts that are in a Docker Swarm; a new cluster uses other ports and subnets",
    )
    .option("--dry-run", "Check the hosts and show the plan without changing anything")
    .option("--json", "With --dry-run, print the plan as JSON")
    .hook("preAction", requireDryRunForJson);
}

export function addClusterCreateCommand(program: Command): void {
  const cluster = program
    .command("cluster")
    .description("Create a cluster over SSH, recover one, or repoint its Docker context");
  const create = withHosts(cluster.command("create"))
    .description(
      "Install shoal on Docker hosts over SSH, form a cluster, and select it as the Docker context",
    )
    .option(
      "--managers <number>",
      "Make this many of the first hosts managers (default: 3, or 1 with fewer than 3 hosts)",
    )
    .option(
      "--acme-email <address>",
      "Enable the HTTP ingress, and order its certificates with this contact address",
    )
    .option("--acme-directory <url>", "Directory URL of the ACME server (default: Let's Encrypt)")
    .option("--acme-ca <file>", "Root certificate of a private ACME server")
    .option("--ingress-image <image>", "HAProxy image of the ingress")
    .option("--control-port <port>", "TCP port of the managers (default: 2377)")
    .option("--data-path-port <port>", "UDP port of overlay network traffic (default: 4789)")
    .option(
      "--default-addr-pool <cidr>",
      "Address pool of overlay networks; repeatable (default: 10.0.0.0/8)",
      collect,
    )
    .option(
      "--default-addr-pool-mask-length <bits>",
      "Prefix length of each overlay network (default: 24)",
    )
    .option(
      "--context-name <name>",
      "Name of the Docker context (default: shoal-HOSTNAME, after the first host)",
    )
    .addOption(
      new Option("--skip-context", "Do not create or select a Docker context").conflicts(
        "contextName",
      ),
    )
    .addOption(
      new Option(
        "--restore <repository>",
        'Recover the cluster that "shoal cluster-backup" has saved in this repository, with its images and volumes',
      ).conflicts(["acmeEmail", "dataPathPort", "defaultAddrPool", "defaultAddrPoolMaskLength"]),
    )
    .option("--snapshot <id>", "Snapshot of the cluster state (default: the latest)")
    .option(
      "--rehearse",
      "Recover a copy that writes to no repository, runs no schedules, sends no notifications and orders no certificates",
    )
    .option(...WITHOUT_DATA, collect);
  withRepositoryKeys(create).action((hosts: string[], flags: ClusterCreateFlags) =>
    orExit(async () => {
      const { createCluster } = await import("./provision.ts");
      await createCluster(hosts, flags);
    }),
  );
  withEndpoint(cluster.command("recover"))
    .description("Continue a recovery: restore the images and volumes, and start the services")
    .option(...WITHOUT_DATA, collect)
    .option("--image <image>", "Image with restic, if the cluster's own is stored in the backup")
    .action(clientAction("changes", async () => (await import("./recover.ts")).recoverCluster));
  withEndpoint(cluster.command("repoint"))
    .description("Point the Docker context to another manager if its own is lost")
    .option("--json", "Print JSON")
    .action((_flags: unknown, command: Command) =>
      orExit(async () =>
        (await import("./repoint.ts")).repoint(command.optsWithGlobals<EndpointFlags>()),
      ),
    );
}

export function addNodeAddCommand(node: Command): void {
  withHosts(withEndpoint(node.command("add")))
    .description(
      "Install the cluster's version of shoal on Docker hosts over SSH, and join them to the cluster",
    )
    .addOption(
      new Option("--role <role>", "Role of the new nodes (default: worker)").choices([
        "worker",
        "manager",
      ]),
    )
    .action((hosts: string[], flags: NodeAddFlags, command: Command) =>
      runWithClient(command, flags.dryRun ? "reads" : "changes", async (api) => {
        const { addNodes } = await import("./provision.ts");
        await addNodes(api, hosts, flags);
      }),
    );
}
