/** The manual's help topics. The pages themselves are in help.ts, so that only `shoal help` loads them. */

/** The groups and their topics, in reading order. All groups but the reference make up the guide. */
export const TOPIC_GROUPS = {
  Start: ["overview", "tutorial", "concepts"],
  "Set up": ["install", "migration"],
  Deploy: ["deploy", "images", "services", "jobs"],
  Traffic: ["ingress", "network"],
  Data: ["volumes", "backups", "recovery"],
  Operate: ["maintenance", "upgrade", "monitoring", "security", "troubleshooting"],
  Reference: [
    "cli",
    "compose",
    "labels",
    "container-options",
    "builders",
    "configuration",
    "api",
    "permissions",
    "metrics",
    "alerts",
    "ingress-proxy",
    "failures",
    "data-safety",
    "limits",
    "hosts",
    "ports",
    "files",
    "platforms",
    "architecture",
    "benchmarks",
    "release-notes",
  ],
} as const;

export const TOPICS = Object.values(TOPIC_GROUPS).flat();
export type Topic = (typeof TOPICS)[number];

/** A page, or one of its second-level sections. */
export type ManualPart = { topic: Topic; section?: string };

/** Topic names from earlier releases, which must keep working. */
export const TOPIC_ALIASES: ReadonlyMap<string, ManualPart> = new Map([
  ["beside-swarm", { topic: "migration", section: "Run shoal beside Docker Swarm" }],
  ["builds", { topic: "images", section: "Build images" }],
  ["canary", { topic: "deploy", section: "Canary deployments" }],
  ["certificates", { topic: "ingress", section: "Certificates" }],
  ["cluster", { topic: "install", section: "Create a cluster over SSH" }],
  ["console", { topic: "monitoring" }],
  ["features", { topic: "overview" }],
  ["figures", { topic: "benchmarks" }],
  ["notifications", { topic: "monitoring", section: "Notifications" }],
  ["options", { topic: "container-options" }],
  ["reboots", { topic: "maintenance", section: "Reboot a host" }],
  ["releases", { topic: "install", section: "Get a release" }],
  ["stacks", { topic: "deploy" }],
  ["stateful", { topic: "volumes", section: "Stateful services" }],
  ["trouble", { topic: "troubleshooting" }],
  ["volume-moves", { topic: "volumes", section: "Move volumes to another node" }],
]);

const SCREEN_COLUMNS = 80;
const GROUP_COLUMNS = 13;

/** Returns the list of groups and topics that ends `shoal help` and `shoal --help`. */
export function topicIndex(): string {
  const lines = ["Manual: shoal help <topic>"];
  for (const [group, topics] of Object.entries(TOPIC_GROUPS)) {
    let line = `  ${group}`.padEnd(GROUP_COLUMNS - 1);
    for (const word of topics.join(", ").split(" ")) {
      if (line.length + 1 + word.length > SCREEN_COLUMNS) {
        lines.push(line);
        line = " ".repeat(GROUP_COLUMNS - 1);
      }
      line += ` ${word}`;
    }
    lines.push(line);
  }
  return lines.join("\n");
}
