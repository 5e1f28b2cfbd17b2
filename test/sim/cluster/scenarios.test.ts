/**
 * Scripted regression scenarios for the cluster simulator. Each runs with several seeds, because the seed decides which
 * manager leads and which is contacted first.
 */
import { describe, expect, test } from "bun:test";
import { newId } from "../../../core/ids.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { isVoter } from "../../../core/raft/configuration.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { START_FIRST_LABEL } from "./checkers/slots.ts";
import { networkAction, type Session, write } from "./clients.ts";
import { type ClusterFaults, QUIET } from "./faults.ts";
import type { SimHost } from "./host.ts";
import { type ScenarioControl, simulateCluster } from "./simulate.ts";

const SEEDS = IS_FULL ? [1, 2, 3, 4, 5] : [1, 2];

function scenario(
  title: string,
  script: (control: ScenarioControl) => void,
  faults: Partial<ClusterFaults> = {},
): void {
  test(title, () => {
    for (const seed of SEEDS) {
      const { violations } = simulateCluster({ seed, faults: { ...QUIET, ...faults }, script });
      expect({ seed, violations }).toEqual({ seed, violations: [] });
    }
  });
}

function setRole(host: SimHost, Role: NodeRole) {
  return async ({ manager }: Session) => {
    const id = host.identity?.nodeId ?? "";
    const node = await manager.read((view) => view.node(id));
    if (!node || node.spec.Role === Role) return;
    const set = { spec: { ...node.spec, Role } };
    await manager.propose([{ type: "update", table: "node", id, set, ifVersion: node.version }]);
  };
}

const aSpec = (over: Partial<ServiceSpec>, image: string, constraint?: string): ServiceSpec => ({
  Name: "web",
  Mode: { Replicated: { Replicas: 2 } },
  TaskTemplate: {
    ContainerSpec: { Image: image },
    RestartPolicy: { Delay: 8e9 },
    ...(constraint === undefined ? {} : { Placement: { Constraints: [constraint] } }),
  },
  ...over,
});

/** Creates the service, or updates it to this spec. */
function deploy(spec: ServiceSpec) {
  return async ({ manager, random }: Session) => {
    const service = await manager.read((view) => view.serviceByName(spec.Name));
    if (!service) {
      await manager.propose([
        { type: "create", table: "service", object: { id: newId(random), spec } },
      ]);
      return;
    }
    await manager.propose([
      {
        type: "update",
        table: "service",
        id: service.id,
        ifVersion: service.version,
        set: { spec, previousSpec: service.spec, previousSpecVersion: service.specVersion },
        unset: ["updateStatus"],
      },
    ]);
  };
}

describe("Cluster: dispatcher", () => {
  scenario(
    "an assignment arrives even if the last message before an idle period is dropped",
    (c) => {
      c.at(5_000, () => {
        c.faults.noteDropRate = 1;
        const subnet = { subnet: "10.9.0.0/24", gateway: "10.9.0.1" };
        c.user(async ({ manager, random }) => {
          await manager.propose([networkAction(random, "late", subnet, 5_000)]);
        });
      });
      c.at(7_000, () => {
        c.faults.noteDropRate = 0;
      });
    },
  );
});

describe("Cluster: proposals", () => {
  scenario(
    "a proposal whose response from a slow leader is lost is applied once and acknowledged",
    (c) => {
      for (let round = 0; round < 60; round++) {
        c.at(5_000 + round * 200, () => {
          c.user(async (session) => {
            const mode = { Replicated: { Replicas: 0 } };
            const spec = { ...aSpec({}, "app:1"), Name: `web${round}`, Mode: mode };
            const object = { id: newId(session.random), spec };
            await write(session, [{ type: "create", table: "service", object }]);
          });
        });
        c.at(5_010 + round * 200, () => c.breakConnections(10));
      }
      c.at(18_000, () => {
        c.faults.fsyncMsMax = 1;
      });
    },
    { managerCount: 5, fsyncMsMax: 700 },
  );
});

describe("Cluster: roles", () => {
  scenario("a node completes its demotion even if the manager that it queries is behind", (c) => {
    c.at(5_000, () => {
      const leader = c.leader();
      const [behind, demoted] = [c.host(1), c.host(2), c.host(3)].filter((h) => h !== leader);
      if (!leader || !behind || !demoted) throw new Error("There is no leader yet");
      c.cut(leader, behind, 800);
      c.user(setRole(demoted, "worker"));
    });
  });

  scenario("a manager that was demoted and promoted while offline rejoins Raft", (c) => {
    const away = c.host(3);
    c.at(4_000, () => c.crash(away));
    c.at(10_000, () => c.user(setRole(away, "worker")));
    c.at(13_000, () => c.user(setRole(away, "manager")));
    c.at(16_000, () => c.start(away));
  });

  for (const delayMs of [10, 30, 60, 120]) {
    scenario(`a demotion reverted after ${delayMs} ms leaves the node a Raft member`, (c) => {
      c.at(5_000, () => c.user(setRole(c.host(3), "worker")));
      c.at(5_000 + delayMs, () => c.user(setRole(c.host(3), "manager")));
    });
  }

  scenario("a returning manager finds a leader that joined while it was offline", (c) => {
    const [away, newcomer] = [c.host(3), c.host(4)];
    c.at(4_000, () => c.crash(away));
    c.at(5_000, () => c.user(setRole(newcomer, "manager")));
    c.at(10_000, () => {
      const handOver = async () => {
        await c.leader()?.life?.manager()?.transferLeadership(newcomer.identity?.nodeId);
      };
      const { life } = c.leader() ?? {};
      if (life) c.user(async () => handOver());
    });
    c.at(14_000, () => c.start(away));
  });
});

test("Cluster: a demoted manager that runs on with its old disk and certificate is ignored and disconnected", () => {
  for (const seed of SEEDS) {
    const reasons: string[] = [];
    let leaderBefore: SimHost | undefined;
    let leaderAfter: SimHost | undefined;
    const { violations, stats } = simulateCluster({
      seed,
      faults: QUIET,
      script: (c) => {
        c.at(5_000, () => c.user(setRole(c.host(3), "worker")));
        c.at(10_000, () => {
          leaderBefore = c.leader();
          for (let round = 0; round < 20; round++) {
            const target = c.host(1 + (round % 2));
            c.at(round * 100, () =>
              c.letFormerSpeak(c.host(3), target, (reason) => reasons.push(reason)),
            );
          }
        });
        c.at(15_000, () => {
          leaderAfter = c.leader();
        });
      },
    });
    expect({ seed, violations }).toEqual({ seed, violations: [] });
    expect(leaderAfter?.name).toBe(leaderBefore?.name ?? "");
    // There is a second leader if the demoted manager was the leader.
    expect(stats.leaders).toBeLessThanOrEqual(2);
    expect(reasons).toHaveLength(20);
    for (const reason of reasons) expect(reason).toContain("is no longer a manager");
  }
});

describe("Cluster: services", () => {
  const startFirst = {
    Labels: { [START_FIRST_LABEL]: "1" },
    UpdateConfig: { Order: "start-first", Parallelism: 0 },
  } as const;

  scenario(
    "consecutive start-first updates keep one old task per slot while the newest is pending",
    (c) => {
      c.at(3_000, () => c.user(deploy(aSpec(startFirst, "app:1"))));
      c.at(8_000, () => c.user(deploy(aSpec(startFirst, "app:2"))));
      c.at(8_150, () => c.user(deploy(aSpec(startFirst, "app:3", "node.labels.zone==nowhere"))));
    },
  );

  scenario("a pending task is replaced when its service's constraint is removed", (c) => {
    c.at(3_000, () => c.user(deploy(aSpec({}, "app:1", "node.labels.zone==nowhere"))));
    c.at(6_000, () => c.user(deploy(aSpec({}, "app:1"))));
  });

  scenario(
    "a plan that is slow to commit is not proposed twice",
    (c) => {
      for (let round = 0; round < 30; round++) {
        const spec = { ...aSpec({}, "app:1"), Name: `s${round}` };
        c.at(5_000 + round * 1_500, () => c.user(deploy(spec)));
      }
      c.at(60_000, () => {
        c.faults.threadDelayMsMax = 0.3;
      });
    },
    { managerCount: 1, workerCount: 2, threadDelayMsMax: 2_600, safetyMs: 61_000 },
  );

  scenario(
    "a task keeps its final state even if its node loses that state in a power cut",
    (c) => {
      const worker = c.host(4);
      c.at(3_000, () => c.user(deploy(aSpec({}, "app:1", "node.role==worker"))));
      for (let round = 0; round < 8; round++) {
        const atMs = 5_000 + round * 1_600;
        c.at(atMs, () => c.user(deploy(aSpec({}, `app:${round}`, "node.role==worker"))));
        c.at(atMs + 600 + round * 40, () => c.powerCut(worker));
        c.at(atMs + 1_200, () => c.start(worker));
      }
    },
    { stateLossRate: 1 },
  );

  scenario(
    "the restart delay applies even if a later leader's clock is behind",
    (c) => {
      // The first leader's task then has a later timestamp than its replacement.
      c.at(4_900, () => {
        for (const number of [1, 2, 3]) {
          c.host(number).clock.offsetMs = c.host(number) === c.leader() ? 1_000 : -1_000;
        }
        c.user(deploy(aSpec({}, "app:1")));
      });
      c.at(5_500, () => c.user(async () => c.leader()?.life?.manager()?.transferLeadership()));
      c.at(5_900, () => c.user(deploy(aSpec({ UpdateConfig: { Parallelism: 0 } }, "app:2"))));
      c.at(8_000, () => {
        for (const number of [1, 2, 3, 4]) c.host(number).engine.endOne();
      });
    },
    { clockSkewMsMax: 2_000 },
  );
});

const runningOn = (host: SimHost) =>
  [...host.engine.containers.values()]
    .filter(({ state }) => state === "running")
    .map(({ id }) => id);

describe("Cluster: diverged state", () => {
  const serviceOn = (host: SimHost) => host.life?.rows()?.serviceByName("web");

  scenario(
    "a manager is rebuilt from the others' snapshot and rejoins while its containers keep running",
    (c) => {
      const managers = [c.host(1), c.host(2), c.host(3)];
      let wrong = c.host(1);
      let before: string[] = [];
      const mode = { Replicated: { Replicas: 8 } };
      c.at(3_000, () => c.user(deploy(aSpec({ Mode: mode, Labels: { is: "right" } }, "app:1"))));
      c.at(15_000, () => {
        const others = managers.filter((host) => host !== c.leader());
        wrong = others.find((host) => runningOn(host).length > 0) ?? wrong;
        before = runningOn(wrong);
        const service = serviceOn(wrong);
        if (service) service.spec.Labels = { is: "wrong" };
        // The leader's log is compacted, so the rebuild needs a snapshot.
        expect(c.leader()?.life?.raft()?.raft.log.base.index).toBeGreaterThan(0);
        c.tellDifference(wrong);
      });
      c.at(30_000, () => {
        expect(serviceOn(wrong)?.spec.Labels).toEqual({ is: "right" });
        const { configuration } = c.leader()?.life?.raft()?.raft ?? {};
        expect(configuration && isVoter(configuration, wrong.identity?.nodeId ?? "")).toBe(true);
        expect(runningOn(wrong)).toEqual(before);
      });
    },
    { snapshotEntries: 5, tailEntries: 0, safetyMs: 31_000 },
  );
});

describe("Cluster: unreachable nodes", () => {
  const cutOff = (c: ScenarioControl, host: SimHost, durationMs: number) => {
    for (const other of [1, 2, 3, 4, 5].map(c.host)) {
      if (other !== host) c.cut(host, other, durationMs);
    }
  };
  const spread = {
    Mode: { Replicated: { Replicas: 6 } },
    TaskTemplate: { ContainerSpec: { Image: "app:1" }, RestartPolicy: { Condition: "none" } },
  } as const;

  for (const silentS of [6, 90]) {
    scenario(
      `a worker that is unreachable for ${silentS} s keeps its tasks, and no extra task remains`,
      (c) => {
        const worker = c.host(5);
        let before: string[] = [];
        c.at(3_000, () => {
          c.user(deploy(aSpec({ Mode: { Replicated: { Replicas: 6 } } }, "app:1")));
          c.user(deploy({ Name: "once", ...spread }));
        });
        c.at(10_000, () => {
          before = runningOn(worker);
          cutOff(c, worker, silentS * 1_000);
        });
        c.at(10_000 + silentS * 1_000 + 25_000, () => {
          expect(before.length).toBeGreaterThan(0);
          expect(runningOn(worker)).toEqual(before);
        });
      },
      { workerCount: 2, safetyMs: 10_000 + silentS * 1_000 + 26_000 },
    );
  }
});
