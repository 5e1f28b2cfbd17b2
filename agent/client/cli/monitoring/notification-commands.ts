/** Defines the subcommands of `shoal alerts`, which manage notification destinations and silences. */
import { type Command, Option } from "commander";
import { ALERT_KINDS } from "../../../features/monitoring/health/alert.ts";
import { DESTINATION_TYPES } from "../../../specs/notifications.ts";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

const collect = (value: string, values: string[] = []) => [...values, value];
const loadDestinations = () => import("./destinations.ts");
const loadSilences = () => import("./silences.ts");

export function addNotificationCommands(alerts: Command): void {
  addDestinationCommands(alerts);
  addSilenceCommands(alerts);
}

function addDestinationCommands(alerts: Command): void {
  const destination = alerts
    .command("destination")
    .description("Manage the receivers of notifications");

  withEndpoint(destination.command("add"))
    .description("Add a webhook, Slack, ntfy, Alertmanager or heartbeat destination")
    .argument("<name>", "Name of the destination")
    .argument("[url]", "The receiver's URL; use --url-file if it contains a secret")
    .addOption(
      new Option("--type <type>", "Type of the receiver")
        .choices(DESTINATION_TYPES)
        .makeOptionMandatory(),
    )
    .option("--url-file <path>", "Read the URL from this file, or from standard input with -")
    .option(
      "--token-file <path>",
      "Read a bearer token from this file, or from standard input with -",
    )
    .option("--header <header>", 'Send this header, as "Name: value" (repeatable)', collect)
    .option(
      "--headers-file <path>",
      "Read headers from this file, one per line, or from standard input with -",
    )
    .option("--ca-file <path>", "Trust only the CA certificates in this PEM file")
    .addOption(
      new Option("--min-severity <severity>", "Lowest severity to send (default: warning)").choices(
        ["warning", "critical"],
      ),
    )
    .option("--stack <name>", "Send only the alerts that affect this stack (repeatable)", collect)
    .option("--interval <duration>", "Time between heartbeats (default: 1m)")
    .option("--replace", "Replace all settings of an existing destination with this name")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await loadDestinations()).addDestination));
  withEndpoint(destination.command("ls"))
    .description("List the destinations, with their last delivery and last error")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await loadDestinations()).listDestinations));
  withEndpoint(destination.command("rm"))
    .description("Remove a destination")
    .argument("<name>", "Name of the destination")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await loadDestinations()).removeDestination));
  withEndpoint(alerts.command("test"))
    .description("Send a test notification, and fail if it is not delivered")
    .argument("[destination]", "Name of a destination (default: all)")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await loadDestinations()).testDestinations));
}

function addSilenceCommands(alerts: Command): void {
  withEndpoint(alerts.command("silence"))
    .description("Suppress the notifications of the alerts that match all given conditions")
    .argument("[alert-id]", "ID of an alert, as shoal alerts --json shows it")
    .addOption(new Option("--kind <kind>", "Kind of alert").choices(ALERT_KINDS))
    .option("--node <node>", "Alerts of this node, and their consequences")
    .option("--service <service>", "Alerts of this service")
    .option("--stack <name>", "Alerts of this stack")
    .option("--duration <duration>", "How long the silence lasts, such as 30m, 12h or 7d", "2h")
    .option("--comment <text>", "Reason for the silence")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await loadSilences()).addSilence));
  withEndpoint(alerts.command("silences"))
    .description("List the silences")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await loadSilences()).listSilences));
  withEndpoint(alerts.command("unsilence"))
    .description("End a silence")
    .argument("<silence-id>", "ID or ID prefix of the silence")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await loadSilences()).removeSilence));
}
