/** Describes an upgrade of three managers as a list of moves. The checks in steps.ts run after each move. */
import { unreachable } from "../../../../core/assert.ts";
import { FIRST_LEVEL } from "../../../../core/store/levels.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { get } from "../chaos/cluster-state.ts";
import { formCluster, type MixedCluster, type Version } from "./cluster.ts";
import { desiredStateChanges } from "./lists.ts";
import { createSteps, type StepReport, type Steps } from "./steps.ts";
import { changedBy, createAll, waitSettled, work } from "./work.ts";

export type Versions = { old: Version; new: Version };

/** The subset of the agent's status response that this file reads. */
type Status = { level: { cluster: number; heldBackBy: string[] } };

export type Move =
  /** Installs that version on that host. */
  | `h${1 | 2 | 3} ${keyof Versions}`
  /** Makes a manager of that version the leader. */
  | `lead ${keyof Versions}`
  /** Demotes and promotes a follower of that version, which then joins Raft again with an empty log. */
  | `rejoin ${keyof Versions}`
  /** Runs deployments, secrets and jobs through all managers (work.ts). */
  | "work"
  /** Cuts the power of all hosts at once, then restarts them. */
  | "power";

/** Forms a cluster of the old version on all lab hosts and runs the moves, stopping at the first failure. */
export async function runMoves(
  lab: Lab,
  versions: Versions,
  moves: readonly Move[],
  onStep: (report: StepReport) => void,
): Promise<StepReport[]> {
  const cluster = await formCluster({ lab, version: versions.old, managers: lab.hosts });
  await createAll(lab.host(1));
  await waitSettled(lab.host(1));
  const steps = createSteps({
    lab,
    hosts: lab.hosts,
    managers: () =>
      cluster.managers.map((host) => ({ host, version: cluster.versionOf(host).name })),
    onStep,
  });
  try {
    let round = 0;
    for (const move of moves) {
      if (move === "work") round += 1;
      if (!(await makeMove(move, { cluster, versions, steps, round }))) break;
    }
  } finally {
    steps.close();
  }
  return steps.reports;
}

/** Runs one move. Returns false if it failed and the scenario cannot continue. */
async function makeMove(
  move: Move,
  place: { cluster: MixedCluster; versions: Versions; steps: Steps; round: number },
): Promise<boolean> {
  const { cluster, versions, steps, round } = place;
  switch (move) {
    case "work":
      return steps.step(
        "deployments, secrets, jobs",
        async () => {
          await work(cluster.managers, round);
          return newLabelProblems(cluster, versions);
        },
        { changed: changedBy(round) },
      );
    case "power":
      return steps.step("power cut of all hosts", () => cutPower(cluster, steps), {
        isOutage: true,
      });
    case "lead old":
    case "lead new": {
      const version = versions[move === "lead old" ? "old" : "new"];
      return steps.step(`transfer leadership to a manager running ${version.name}`, async () => {
        await cluster.electLeaderOf(version);
      });
    }
    case "rejoin old":
    case "rejoin new": {
      const version = versions[move === "rejoin old" ? "old" : "new"];
      return steps.step(`demote and promote a manager running ${version.name}`, () =>
        rejoin(cluster, version),
      );
    }
    case "h1 old":
    case "h2 old":
    case "h3 old":
    case "h1 new":
    case "h2 new":
    case "h3 new": {
      const host = cluster.lab.host(Number(move[1]));
      const version = versions[move.endsWith("old") ? "old" : "new"];
      return steps.step(`install ${version.name} on ${host.name}`, () =>
        cluster.install(host, version),
      );
    }
    default:
      return unreachable(move);
  }
}

/**
 * Checks that a label unknown to the first release is rejected while managers of that release remain, and that the
 * error names those managers.
 */
async function newLabelProblems(cluster: MixedCluster, versions: Versions): Promise<string[]> {
  const manager = cluster.managers.find((host) => cluster.versionOf(host) === versions.new);
  if (!manager) return [];
  const { level } = await get<Status>(manager, "/shoal/v1/status");
  if (level.cluster !== FIRST_LEVEL) return [];
  const label = ["--label-add", "shoal.site=here"];
  const { code, stderr } = await manager.tryRun([
    "docker",
    "node",
    "update",
    ...label,
    manager.name,
  ]);
  const isNamed = ["label shoal.site", ...level.heldBackBy].every((word) => stderr.includes(word));
  return code !== 0 && isNamed
    ? []
    : [
        `a label that needs a newer feature level was not rejected with the expected error: "${stderr}"`,
      ];
}

async function rejoin(cluster: MixedCluster, version: Version): Promise<void> {
  const leader = await cluster.leader();
  const host = cluster.managers.find((one) => one !== leader && cluster.versionOf(one) === version);
  if (!host) throw new Error(`No follower runs ${version.name}`);
  await leader.docker("node", "demote", host.name);
  await waitFor(`${host.name} to become a worker`, async () => {
    return (await host.docker("info", "--format", "{{.Swarm.ControlAvailable}}")) === "false";
  });
  await leader.docker("node", "promote", host.name);
  await cluster.leader();
}

/** Power-cycles all hosts at once, and returns any changes to the cluster's desired state. */
async function cutPower(cluster: MixedCluster, steps: Steps): Promise<string[]> {
  const { hosts } = cluster.lab;
  const before = await steps.lists();
  await Promise.all(hosts.map((host) => host.powerOff()));
  await Promise.all(
    hosts.map(async (host) => {
      await host.powerOn();
      await host.startDockerd();
      await host.startAgent();
    }),
  );
  await waitSettled(await cluster.leader());
  return desiredStateChanges(before, await steps.lists());
}
