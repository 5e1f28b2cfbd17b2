/** The index of commands and help topics. The pages are in help.ts, so that only `shoal help` loads them. */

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
    "route-rules",
    "load-balancers",
    "ingress-proxy",
    "acme",
    "failures",
    "leases",
    "data-safety",
    "standby",
    "pools",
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

/** The visible commands, by task. */
const COMMAND_GROUPS = {
  Project: ["deploy", "ps", "logs", "exec", "run", "restart", "scale", "rollback"],
  Inspect: ["why", "alerts", "events", "top", "ui", "status", "net", "forward"],
  Deploy: ["stack", "image", "ingress", "import"],
  Data: ["volume", "slots", "pool", "cluster-backup", "backup", "restore", "operation"],
  Cluster: ["cluster", "node", "rebalance", "upgrade", "api-certs", "cert", "vault"],
  "This host": ["agent", "host-socket", "completion", "version", "help"],
};

/** Returns the output of `shoal --help`, which must fit a terminal of 24 lines. */
export const usage = () => `Usage: shoal [-H, --host <address>] [-c, --context <name>] <command>

${index("Commands: shoal help <command>", COMMAND_GROUPS)}

${topicIndex()}
`;

export const topicIndex = () => index("Manual: shoal help <topic>", TOPIC_GROUPS);

function index(title: string, groups: Record<string, readonly string[]>): string {
  const lines = [title];
  for (const [group, topics] of Object.entries(groups)) {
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
