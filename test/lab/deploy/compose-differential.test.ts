/** Compares `shoal deploy` with `docker compose up` (test/differential/compose/DESIGN.md). */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { FILE_CASES } from "../../differential/compose/file-cases.ts";
import { runBatch, type Sides } from "../../differential/compose/run.ts";
import { SERVICE_CASES } from "../../differential/compose/service-cases.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { buildArtifact } from "../support/apps/images.ts";
import { describeLab, formSwarm, labSkipReason } from "../support/lab.ts";

const LAB = { hosts: 3, agents: true, tools: ["git"] };
const BATCH_SIZE = 10;
const BATCH_MS = 900_000;

const compose = labSkipReason(LAB) === undefined ? await buildArtifact("compose") : { path: "" };
const only = new RegExp(process.env["SHOAL_COMPOSE_CASES"] ?? "");
const projects = [...FILE_CASES, ...SERVICE_CASES]
  .map((spec, index) => ({ name: `p${index}`, spec }))
  .filter(({ spec }) => only.test(spec.name));
const selected = projects.filter(({ spec }) => IS_FULL || spec.isShort);
const obstacle = compose.obstacle === undefined ? {} : { obstacle: compose.obstacle };

describeLab("shoal deploy and docker compose up", { ...LAB, ...obstacle }, (made) => {
  let sides: Sides;
  beforeAll(async () => {
    const lab = made();
    const [one, two, alone] = [lab.host(1), lab.host(2), lab.host(3)];
    await alone.killAgent();
    await formSwarm({ ...lab, hosts: [one, two] }, "worker");
    sides = {
      compose: {
        hosts: [alone],
        dir: join(lab.dir, "compose"),
        up: (args) => [compose.path, ...args, "up", "--detach", "--build", "--remove-orphans"],
        down: () => [compose.path, "down", "--volumes", "--remove-orphans"],
        labels: ["com.docker.compose.project", "com.docker.compose.service"],
        isEngine: true,
      },
      shoal: {
        hosts: [one, two],
        dir: join(lab.dir, "shoal"),
        up: (args) => [
          "shoal",
          "deploy",
          "--yes",
          "--builder",
          "cluster",
          "--stable",
          "1",
          ...args,
        ],
        down: (name) => ["shoal", "stack", "rm", name],
        labels: ["com.docker.stack.namespace", "com.docker.swarm.service.name"],
        isEngine: false,
      },
    };
  });

  const batches = new Map<number, Promise<string[][]>>();
  for (const project of projects) {
    const index = selected.indexOf(project);
    const first = index - (index % BATCH_SIZE);
    const run = () => runBatch(sides, selected.slice(first, first + BATCH_SIZE));
    (project.spec.isShort ? test : fullTest)(
      project.spec.name,
      async () => {
        const problems = await batches.getOrInsertComputed(first, run);
        expect(problems[index - first]?.join("\n")).toBe("");
      },
      BATCH_MS,
    );
  }
});
