/** The manual's help topics. The pages themselves are in help.ts, so that only `shoal help` loads them. */
export const TOPICS = [
  "install",
  "migration",
  "beside-swarm",
  "upgrade",
  "reboots",
  "maintenance",
  "deploy",
  "ingress",
  "services",
  "stacks",
  "builds",
  "canary",
  "images",
  "stateful",
  "volumes",
  "backups",
  "volume-moves",
  "jobs",
  "network",
  "container-options",
  "security",
  "troubleshooting",
  "console",
  "api",
  "features",
  "benchmarks",
  "cli",
  "configuration",
  "labels",
  "metrics",
  "compose",
  "ports",
  "files",
] as const;
export type Topic = (typeof TOPICS)[number];

/** Topic names from earlier releases, which must keep working. */
export const TOPIC_ALIASES: ReadonlyMap<string, Topic> = new Map([
  ["trouble", "troubleshooting"],
  ["figures", "benchmarks"],
  ["options", "container-options"],
]);
