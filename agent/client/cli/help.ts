/**
 * `shoal help TOPIC`. The pages of agent/manual/ are embedded in the binary, so that every host has the manual for its
 * own version, even offline.
 */
import type { Command } from "commander";
import { ClusterError } from "../../../core/errors.ts";
import alerts from "../../manual/alerts.md" with { type: "text" };
import api from "../../manual/api.md" with { type: "text" };
import backups from "../../manual/backups.md" with { type: "text" };
import benchmarks from "../../manual/benchmarks.md" with { type: "text" };
import besideSwarm from "../../manual/beside-swarm.md" with { type: "text" };
import builds from "../../manual/builds.md" with { type: "text" };
import canary from "../../manual/canary.md" with { type: "text" };
import cluster from "../../manual/cluster.md" with { type: "text" };
import deploy from "../../manual/deploy.md" with { type: "text" };
import ingress from "../../manual/ingress.md" with { type: "text" };
import ingressProxy from "../../manual/ingress-proxy.md" with { type: "text" };
import notifications from "../../manual/notifications.md" with { type: "text" };
import certificates from "../../manual/certificates.md" with { type: "text" };
import cli from "../../manual/cli.md" with { type: "text" };
import compose from "../../manual/compose.md" with { type: "text" };
import configuration from "../../manual/configuration.md" with { type: "text" };
import consolePage from "../../manual/console.md" with { type: "text" };
import containerOptions from "../../manual/container-options.md" with { type: "text" };
import features from "../../manual/features.md" with { type: "text" };
import files from "../../manual/files.md" with { type: "text" };
import images from "../../manual/images.md" with { type: "text" };
import install from "../../manual/install.md" with { type: "text" };
import jobs from "../../manual/jobs.md" with { type: "text" };
import labels from "../../manual/labels.md" with { type: "text" };
import metrics from "../../manual/metrics.md" with { type: "text" };
import volumeMoves from "../../manual/volume-moves.md" with { type: "text" };
import maintenance from "../../manual/maintenance.md" with { type: "text" };
import migration from "../../manual/migration.md" with { type: "text" };
import network from "../../manual/network.md" with { type: "text" };
import ports from "../../manual/ports.md" with { type: "text" };
import reboots from "../../manual/reboots.md" with { type: "text" };
import releases from "../../manual/releases.md" with { type: "text" };
import security from "../../manual/security.md" with { type: "text" };
import services from "../../manual/services.md" with { type: "text" };
import stacks from "../../manual/stacks.md" with { type: "text" };
import stateful from "../../manual/stateful.md" with { type: "text" };
import troubleshooting from "../../manual/troubleshooting.md" with { type: "text" };
import upgrade from "../../manual/upgrade.md" with { type: "text" };
import volumes from "../../manual/volumes.md" with { type: "text" };
import { nearestName } from "../../specs/nearest-name.ts";
import { type Topic, TOPIC_ALIASES, TOPICS } from "./topics.ts";

export const PAGES: Record<Topic, string> = {
  install,
  cluster,
  migration,
  "beside-swarm": besideSwarm,
  upgrade,
  releases,
  reboots,
  maintenance,
  "volume-moves": volumeMoves,
  services,
  stacks,
  builds,
  canary,
  deploy,
  ingress,
  "ingress-proxy": ingressProxy,
  certificates,
  notifications,
  images,
  stateful,
  volumes,
  jobs,
  network,
  "container-options": containerOptions,
  security,
  troubleshooting,
  console: consolePage,
  alerts,
  api,
  features,
  backups,
  benchmarks,
  cli,
  configuration,
  labels,
  metrics,
  compose,
  ports,
  files,
};

/**
 * Prints the manual page or the command usage with the given name. Prints both if both exist.
 * @throws {ClusterError} with code `not-found` if neither exists. The error suggests the closest name.
 */
export function printHelp(program: Command, words: readonly string[]): void {
  const [name] = words;
  if (name === undefined) {
    program.outputHelp();
    return;
  }
  const topic = TOPIC_ALIASES.get(name) ?? TOPICS.find((it) => it === name);
  // HTML comments mark the generated sections and are not meant for readers.
  const page = topic && PAGES[topic].replaceAll(/^<!--.*-->\n/gm, "");
  let command: Command | undefined = program;
  for (const word of words) command = command?.commands.find((it) => it.name() === word);
  if (command) command.outputHelp();
  if (page !== undefined) process.stdout.write(`${command ? "\n" : ""}${page.trimEnd()}\n`);
  if (command || page !== undefined) return;
  const nearest = nearestName(name, [...TOPICS, ...program.commands.map((it) => it.name())]);
  const hint = nearest === undefined ? "" : ` Did you mean "${nearest}"?`;
  throw new ClusterError(
    "not-found",
    `Unknown help topic or command "${words.join(" ")}".${hint} Run "shoal help" for a list`,
  );
}
