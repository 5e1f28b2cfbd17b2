/**
 * Tests an old binary against a cluster with a higher feature level. A join is rejected, and a returning manager cannot
 * participate. In both cases the error says how to fix it, and the cluster is unchanged.
 */
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { formCluster, join, replaceAgent } from "./cluster.ts";
import { replacements, runningContainers } from "./containers.ts";
import { desiredStateChanges } from "./lists.ts";
import type { Versions } from "./moves.ts";
import { createSteps, type StepReport } from "./steps.ts";
import { createAll, waitSettled } from "./work.ts";

const UPGRADE_HINT = /Install the cluster's version|install the cluster's version/;

/** Checks that `act` fails with an error that tells the user to upgrade. Returns the problems found. */
async function checkRejection(what: string, act: () => Promise<unknown>): Promise<string[]> {
  try {
    await act();
    return [`${what} was not rejected`];
  } catch (error) {
    const text = String(error);
    return UPGRADE_HINT.test(text) ? [] : [`${what} was rejected without an upgrade hint: ${text}`];
  }
}

/** Creates the cluster with the new version, so that it starts at the new feature level. */
export async function runRefusals(
  lab: Lab,
  versions: Versions,
  onStep: (report: StepReport) => void,
): Promise<StepReport[]> {
  const { old, new: next } = versions;
  const [first, second, third] = [lab.host(1), lab.host(2), lab.host(3)];
  const cluster = await formCluster({ lab, version: next, managers: [first, second] });
  if (third.isAgentAlive()) await third.tryRun(["docker", "swarm", "leave", "--force"]);
  await replaceAgent(third, old);
  await createAll(first);
  await waitSettled(first);
  let managers = [...cluster.managers];
  const steps = createSteps({
    lab,
    hosts: [first, second],
    managers: () => managers.map((host) => ({ host, version: next.name })),
    onStep,
  });
  const nodeCount = async () => Object.keys((await steps.lists()).nodes).length;

  const refuseJoin = async () => {
    const problems = [
      ...(await checkRejection("joining as a manager", () => join(third, first, "manager"))),
      ...(await checkRejection("joining as a worker", () => join(third, first, "worker"))),
    ];
    const state = await third.docker("info", "-f", "{{.Swarm.LocalNodeState}}");
    if (state !== "inactive") problems.push(`${third.name} is ${state} after the rejected joins`);
    if ((await nodeCount()) !== 2)
      problems.push(`${await nodeCount()} nodes after the rejected joins`);
    return problems;
  };
  const joinUpgraded = async () => {
    await replaceAgent(third, next);
    await join(third, first, "manager");
    managers = [...lab.hosts];
  };
  /** Simulates a manager that was offline while the others were upgraded, and returns with the old version. */
  const comeBack = async () => {
    const before = await steps.lists();
    const running = await runningContainers([third]);
    managers = [first, second];
    await replaceAgent(third, old);
    await waitFor(`${third.name} to report that it needs an upgrade`, async () =>
      UPGRADE_HINT.test(await third.docker("info", "-f", "{{.Swarm.Error}}")),
    );
    const write = ["docker", "network", "create", "-d", "overlay", "stray"];
    const { code } = await third.tryRun(write);
    const problems = code === 0 ? [`${third.name} created a network`] : [];
    problems.push(...replacements(running, await runningContainers([third])));
    return [...problems, ...desiredStateChanges(before, await steps.lists())];
  };
  const comeBackUpgraded = async () => {
    await replaceAgent(third, next);
    managers = [...lab.hosts];
  };

  try {
    const plan: [string, () => Promise<string[] | void>][] = [
      [`a join with ${old.name} is rejected with an upgrade hint`, refuseJoin],
      [`${third.name} joins with ${next.name}`, joinUpgraded],
      [
        `${third.name} returns with ${old.name}, changes nothing and reports that it needs an upgrade`,
        comeBack,
      ],
      [`${third.name} is upgraded to ${next.name} and rejoins`, comeBackUpgraded],
    ];
    for (const [title, act] of plan) if (!(await steps.step(title, act))) break;
  } finally {
    steps.close();
  }
  return steps.reports;
}
