/**
 * Plans every Compose project below a directory as `shoal deploy` would, and compares the result with
 * `docker compose config`. It needs no cluster and starts no container.
 *
 *   bun scripts/compose-corpus.ts DIRECTORY COMPOSE_BINARY
 *
 * A project is the topmost directory that has a Compose file with a default name. Its `.env` can select other files and
 * profiles. Projects that Compose rejects are skipped. The exit code is 1 if a project is misread, or if fewer than 97%
 * can be planned.
 */
import { readdirSync } from "node:fs";
import { join, relative, resolve } from "node:path";
import { findProject } from "../agent/client/project/load.ts";
import type { StackModel } from "../agent/specs/stacks/compose/model.ts";
import { ClusterError } from "../core/errors.ts";
import { createFakePorts, type FakePorts } from "../test/agent/api/fake-ports.ts";
import { convertProject, planModel } from "../test/agent/client/project/plan-project.ts";
import { type Config, differences } from "./compose-corpus/compare.ts";

const PLANNED_SHARE_MIN = 0.97;
/** Both tools get the same variables, whatever the caller's environment holds. */
const ENV = { PATH: process.env["PATH"] ?? "", HOME: "/nonexistent" };

type Outcome = { verdict: "skipped" | "refused" | "misread" | "planned"; details: string[] };

function findProjects(directory: string): string[] {
  const entries = readdirSync(directory, { withFileTypes: true });
  if (entries.some(({ name }) => /^(?:docker-)?compose\.ya?ml$/.test(name))) return [directory];
  return entries.flatMap((entry) =>
    entry.isDirectory() ? findProjects(join(directory, entry.name)) : [],
  );
}

/** Creates the external networks, secrets and configs, as the user would before deploying. */
async function createExternals(ports: FakePorts, { externals }: StackModel): Promise<void> {
  const data = (Name: string) => ({ Name, Labels: {}, Data: btoa("sample") });
  const network = {
    Driver: "overlay",
    Labels: {},
    Options: {},
    Internal: false,
    Attachable: false,
    EnableIPv6: false,
    IPAM: { Driver: "", Options: {}, Config: [] },
  };
  const { actions } = planModel(ports, "externals", {
    services: [],
    networks: externals.networks
      .filter((name) => !ports.rows.networkByName(name))
      .map((Name) => ({ ...network, Name })),
    secrets: externals.secrets.map(data),
    configs: externals.configs.map(data),
    externals: { networks: [], secrets: [], configs: [] },
  });
  await ports.propose(actions);
}

async function check(binary: string, cwd: string): Promise<Outcome> {
  const env = { ...ENV, PWD: cwd };
  const run = Bun.spawnSync([binary, "config", "--format", "json"], { cwd, env, timeout: 60_000 });
  if (!run.success) return { verdict: "skipped", details: [] };
  // Compose writes every literal dollar sign twice. The cast trusts its output format.
  const config = JSON.parse(run.stdout.toString().replaceAll("$$", () => "$")) as Config;
  try {
    const project = findProject({ files: [], envFiles: [], profiles: [], cwd, env }).load(true);
    const result = convertProject(project);
    const ports = createFakePorts("/nonexistent");
    await createExternals(ports, result.model);
    planModel(ports, project.name, result.model);
    const details = differences(config, project, result);
    return { verdict: details.length > 0 ? "misread" : "planned", details };
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return { verdict: "refused", details: error.message.split("\n") };
  }
}

const [directory, binary] = process.argv.slice(2).map((path) => resolve(path));
if (directory === undefined || binary === undefined) {
  console.error("Usage: bun scripts/compose-corpus.ts DIRECTORY COMPOSE_BINARY");
  process.exit(2);
}
const counts = { skipped: 0, refused: 0, misread: 0, planned: 0 };
for (const project of findProjects(directory).sort()) {
  const { verdict, details } = await check(binary, project);
  counts[verdict] += 1;
  for (const line of details) console.log(`${verdict} ${relative(directory, project)}: ${line}`);
}
const { skipped, refused, misread, planned } = counts;
const accepted = refused + misread + planned;
const share = (planned + misread) / accepted;
console.log(
  `Compose accepts ${accepted} of ${accepted + skipped} projects: ${planned + misread} planned (${(100 * share).toFixed(1)}%), ${refused} refused, ${misread} misread`,
);
process.exit(misread === 0 && share >= PLANNED_SHARE_MIN ? 0 : 1);
