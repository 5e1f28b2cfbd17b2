/** Names of the manual's pages (agent/manual/), apart from their texts, which only `shoal help TOPIC` loads. */
export const TOPICS = [
  "install",
  "services",
  "stacks",
  "stateful",
  "jobs",
  "network",
  "options",
  "security",
  "trouble",
  "console",
  "api",
  "features",
  "figures",
] as const;
export type Topic = (typeof TOPICS)[number];
