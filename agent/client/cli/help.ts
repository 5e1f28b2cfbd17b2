/**
 * `shoal help TOPIC`: the manual's pages (agent/manual/) lie in the binary, so that a host without a network has them
 * in the version that it runs.
 */
import type { Command } from "commander";
import { ClusterError } from "../../../core/errors.ts";
import api from "../../manual/api.md" with { type: "text" };
import consolePage from "../../manual/console.md" with { type: "text" };
import features from "../../manual/features.md" with { type: "text" };
import figures from "../../manual/figures.md" with { type: "text" };
import install from "../../manual/install.md" with { type: "text" };
import jobs from "../../manual/jobs.md" with { type: "text" };
import network from "../../manual/network.md" with { type: "text" };
import options from "../../manual/options.md" with { type: "text" };
import security from "../../manual/security.md" with { type: "text" };
import services from "../../manual/services.md" with { type: "text" };
import stacks from "../../manual/stacks.md" with { type: "text" };
import stateful from "../../manual/stateful.md" with { type: "text" };
import trouble from "../../manual/trouble.md" with { type: "text" };
import { nearestName } from "../../specs/nearest-name.ts";
import { type Topic, TOPICS } from "./topics.ts";

export const PAGES: Record<Topic, string> = {
  install,
  services,
  stacks,
  stateful,
  jobs,
  network,
  options,
  security,
  trouble,
  console: consolePage,
  api,
  features,
  figures,
};

/** @throws {ClusterError} not-found, with the nearest name there is. */
export function printHelp(program: Command, words: readonly string[]): void {
  const [topic] = words;
  if (topic === undefined) {
    program.outputHelp();
    return;
  }
  const known = TOPICS.find((name) => name === topic);
  // Comments in the pages are for whoever writes them.
  const page = known && PAGES[known].replaceAll(/^<!--.*-->\n/gm, "");
  let command: Command | undefined = program;
  for (const word of words) command = command?.commands.find((it) => it.name() === word);
  if (command) command.outputHelp();
  // A word may be both: the command's own help is short, and the page says the rest.
  if (page !== undefined) process.stdout.write(`${command ? "\n" : ""}${page.trimEnd()}\n`);
  if (command || page !== undefined) return;
  const names = [...TOPICS, ...program.commands.map((it) => it.name())];
  const near = nearestName(topic, names);
  const hint = near === undefined ? "" : ` Did you mean "${near}"?`;
  throw new ClusterError(
    "not-found",
    `There is no topic or command "${words.join(" ")}".${hint} shoal help lists them`,
  );
}
