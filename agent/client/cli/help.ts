/**
 * `shoal help TOPIC`. The pages of agent/manual/ are embedded in the binary, so that every host has the manual for its
 * own version, even offline.
 */
import type { Command } from "commander";
import { ClusterError } from "../../../core/errors.ts";
import acme from "../../manual/acme.md" with { type: "text" };
import alerts from "../../manual/alerts.md" with { type: "text" };
import api from "../../manual/api.md" with { type: "text" };
import architecture from "../../manual/architecture.md" with { type: "text" };
import backups from "../../manual/backups.md" with { type: "text" };
import standby from "../../manual/standby.md" with { type: "text" };
import benchmarks from "../../manual/benchmarks.md" with { type: "text" };
import builders from "../../manual/builders.md" with { type: "text" };
import cli from "../../manual/cli.md" with { type: "text" };
import compose from "../../manual/compose.md" with { type: "text" };
import concepts from "../../manual/concepts.md" with { type: "text" };
import configuration from "../../manual/configuration.md" with { type: "text" };
import containerOptions from "../../manual/container-options.md" with { type: "text" };
import deploy from "../../manual/deploy.md" with { type: "text" };
import recovery from "../../manual/recovery.md" with { type: "text" };
import dataSafety from "../../manual/data-safety.md" with { type: "text" };
import failures from "../../manual/failures.md" with { type: "text" };
import leases from "../../manual/leases.md" with { type: "text" };
import files from "../../manual/files.md" with { type: "text" };
import hosts from "../../manual/hosts.md" with { type: "text" };
import images from "../../manual/images.md" with { type: "text" };
import ingress from "../../manual/ingress.md" with { type: "text" };
import loadBalancers from "../../manual/load-balancers.md" with { type: "text" };
import routeRules from "../../manual/route-rules.md" with { type: "text" };
import ingressProxy from "../../manual/ingress-proxy.md" with { type: "text" };
import install from "../../manual/install.md" with { type: "text" };
import jobs from "../../manual/jobs.md" with { type: "text" };
import labels from "../../manual/labels.md" with { type: "text" };
import limits from "../../manual/limits.md" with { type: "text" };
import maintenance from "../../manual/maintenance.md" with { type: "text" };
import metrics from "../../manual/metrics.md" with { type: "text" };
import migration from "../../manual/migration.md" with { type: "text" };
import monitoring from "../../manual/monitoring.md" with { type: "text" };
import network from "../../manual/network.md" with { type: "text" };
import overview from "../../manual/overview.md" with { type: "text" };
import permissions from "../../manual/permissions.md" with { type: "text" };
import platforms from "../../manual/platforms.md" with { type: "text" };
import pools from "../../manual/pools.md" with { type: "text" };
import ports from "../../manual/ports.md" with { type: "text" };
import releaseNotes from "../../manual/release-notes.md" with { type: "text" };
import security from "../../manual/security.md" with { type: "text" };
import services from "../../manual/services.md" with { type: "text" };
import troubleshooting from "../../manual/troubleshooting.md" with { type: "text" };
import tutorial from "../../manual/tutorial.md" with { type: "text" };
import upgrade from "../../manual/upgrade.md" with { type: "text" };
import volumes from "../../manual/volumes.md" with { type: "text" };
import { nearestName } from "../../specs/nearest-name.ts";
import { type ManualPart, type Topic, TOPIC_ALIASES, topicIndex, TOPICS } from "./topics.ts";

export const PAGES: Record<Topic, string> = {
  overview,
  tutorial,
  concepts,
  install,
  migration,
  deploy,
  images,
  services,
  jobs,
  ingress,
  network,
  volumes,
  backups,
  standby,
  maintenance,
  upgrade,
  monitoring,
  security,
  troubleshooting,
  cli,
  compose,
  labels,
  "container-options": containerOptions,
  builders,
  configuration,
  api,
  permissions,
  metrics,
  alerts,
  "route-rules": routeRules,
  "load-balancers": loadBalancers,
  "ingress-proxy": ingressProxy,
  acme,
  failures,
  leases,
  "data-safety": dataSafety,
  recovery,
  limits,
  hosts,
  pools,
  ports,
  files,
  platforms,
  architecture,
  benchmarks,
  "release-notes": releaseNotes,
};

/** The output of `shoal help`, which must fit a terminal of 24 lines. */
const SUMMARY = `Usage: shoal [options] <command>

Common commands:
  cluster create  Install shoal on hosts over SSH, and form a cluster
  deploy          Build and deploy the Compose project in this directory
  ps              List the project's tasks; see also logs, exec and run
  why             Explain why a service or task is not running
  ui              Open the web console

${topicIndex()}

"shoal --help" lists all commands, and "shoal help <command>" describes one.
`;

/** Returns the text of a page, or of one section under a title that names its page. */
function textOf({ topic, section }: ManualPart): string {
  // HTML comments mark the generated sections and are not meant for readers.
  const page = PAGES[topic].replaceAll(/^<!--.*-->\n/gm, "");
  const heading = `${section}\n`;
  const text = page.split(/^## /m).find((it) => section !== undefined && it.startsWith(heading));
  if (text === undefined) return page;
  return `# ${heading}\nThis is a section of \`shoal help ${topic}\`.\n${text.slice(heading.length)}`;
}

/**
 * Prints the manual page or the command usage with the given name. Prints both if both exist.
 * @throws {ClusterError} with code `not-found` if neither exists. The error suggests the closest name.
 */
export function printHelp(program: Command, words: readonly string[]): void {
  const [name] = words;
  if (name === undefined) {
    process.stdout.write(SUMMARY);
    return;
  }
  const topic = TOPICS.find((it) => it === name);
  const part = topic ? { topic } : TOPIC_ALIASES.get(name);
  const page = part && textOf(part);
  let command: Command | undefined = program;
  for (const word of words) command = command?.commands.find((it) => it.name() === word);
  if (command) command.outputHelp();
  if (page !== undefined) process.stdout.write(`${command ? "\n" : ""}${page.trimEnd()}\n`);
  if (words.length === 1 && (name === "backup" || name === "restore"))
    process.stdout.write(
      '\nThis command is for the cluster state. For volumes, see "shoal help backups".\n',
    );
  if (command || page !== undefined) return;
  const commands = program.commands.map((it) => it.name());
  const nearest = nearestName(name, [...TOPICS, ...TOPIC_ALIASES.keys(), ...commands]);
  const hasHeading = (it: Topic) =>
    PAGES[it]
      .split("\n")
      .some((line) => line.startsWith("## ") && line.toLowerCase().includes(name.toLowerCase()));
  const found = name.length > 3 ? TOPICS.filter((it) => it !== "cli" && hasHeading(it)) : [];
  const pages = found.length > 0 ? ` See the topics ${found.slice(0, 4).join(", ")}.` : "";
  const hint = nearest === undefined ? pages : ` Did you mean "${nearest}"?`;
  throw new ClusterError(
    "not-found",
    `Unknown help topic or command "${words.join(" ")}".${hint} Run "shoal help" for a list`,
  );
}
