/** The lab tests of the default run. Fault cases belong in the simulators and the long forms, not here. */

/** By the README's words for the promise that they test. */
export const STORIES: Readonly<Record<string, readonly string[]>> = {
  "start a three-node cluster on this machine": ["install/quickstart"],
  "the stack files that you already have": ["deploy/stack"],
  "From three servers to HTTPS in two commands": ["cluster/journey"],
  "requests by hostname": ["ingress/site"],
  "One command from source to production": [
    "deploy/deploy",
    "deploy/daily",
    "deploy/compose-differential",
  ],
  "Real client addresses": ["network/mesh"],
  "Zero-downtime updates": ["network/lossless"],
  "Routine reboots": ["maintenance/systemd-shutdown"],
  "upgrade Docker or shoal": ["upgrade/released-data"],
  "Data stays with its service": ["volumes/volume-move", "volumes/volume-backup"],
  "A database survives its host": ["volumes/standby"],
  "Built for edge sites": ["edge/site"],
  "join from behind NAT": ["edge/site-nat"],
  "A console and alerts, built in": ["monitoring/notifications"],
  "Features that Swarm lacks": ["services/stateful", "security/authz"],
  "Importing a swarm": ["import/import"],
};

export const STORY_FILES = Object.values(STORIES)
  .flat()
  .map((name) => `test/lab/${name}.test.ts`);

/**
 * The most work that the default run's tests may add up to. Two cores that are 80% busy do it in 16 minutes, which
 * leaves four for the static checks, the builds and a fresh clone's downloads.
 */
export const BUDGET_CPU_SECONDS = 25 * 60;
