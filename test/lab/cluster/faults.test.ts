/**
 * Short form of the fault injection tests; `bun scripts/soak.ts` is the long form. Three managers, each with its own
 * disk, run under write load through every host. After each fault, no acknowledged write is lost, the history is
 * linearizable, the managers' states are equal, the service's tasks run, and the cluster accepted writes within 3 s of
 * having a quorum.
 */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { type Cluster, formCluster, startAgents, waitManagers } from "../support/faults/cluster.ts";
import {
  type FaultOptions,
  type FaultReport,
  fillDisk,
  flipBytes,
  freeze,
  healNetwork,
  killOne,
  killTwo,
  partitionBothWays,
  partitionInbound,
  partitionFlapping,
  partitionOutbound,
  slowDisk,
} from "../support/faults/inject.ts";
import { startLoad } from "../support/faults/load.ts";
import { seededRandom } from "../support/faults/random.ts";
import { slowDiskSkipReason } from "../support/faults/slow-disk.ts";
import { verify } from "../support/faults/verify.ts";
import { describeLab } from "../support/lab.ts";

const HOLD_MS = 3_000;
const FREEZE_MS = 6_000;
const KILLS = IS_FULL ? 5 : 2;

describeLab("under write load", { hosts: 3 }, (lab) => {
  let cluster: Cluster;
  let loadCount = 0;

  beforeAll(async () => {
    await startAgents(lab(), process.env["SHOAL_FAULTS_BINARY"]);
    cluster = await formCluster(lab());
  });
  afterAll(() => cluster?.close());

  /** Injects the faults under load, then runs all checks. */
  const survive = async (
    faults: readonly ((options: FaultOptions) => Promise<FaultReport>)[],
    options: { holdMs?: number } = {},
  ) => {
    // Clean up first, because a failed test may have left its fault in place.
    await healNetwork(cluster);
    for (const host of cluster.hosts) if (!host.isAgentAlive()) await cluster.start(host);
    loadCount += 1;
    const load = startLoad({
      hosts: cluster.hosts,
      name: `t${loadCount}`,
      random: seededRandom(loadCount),
    });
    const random = seededRandom(-loadCount);
    const violations: string[] = [];
    for (const inject of faults) {
      const holdMs = options.holdMs ?? HOLD_MS;
      const report = await inject({ cluster, random, holdMs });
      console.log(`${report.fault}: ${report.detail}`);
      violations.push(...report.violations);
    }
    violations.push(...cluster.incidents.splice(0));
    await waitManagers(cluster);
    const found = await verify(cluster, load);
    console.log(
      `  ${found.operationCount} operations, ${found.acknowledgedCount} writes acknowledged, ${found.unknownCount} unknown, slowest write ${found.slowestWriteMs.toFixed(0)} ms`,
    );
    expect([...violations, ...found.violations]).toEqual([]);
    // Guard against a vacuous pass with almost no writes.
    expect(found.acknowledgedCount).toBeGreaterThan(20);
  };

  describe("no write is lost and the cluster stays writable", () => {
    test(`when managers are killed, ${KILLS} times`, () =>
      survive(Array.from({ length: KILLS }, () => killOne)));

    fullTest("when two of three are killed at once", () => survive([killTwo]));

    test("when the leader is partitioned", () => survive([partitionBothWays]));

    fullTest("when the leader is partitioned in one direction only", () =>
      survive([partitionInbound, partitionOutbound]),
    );

    fullTest("when the leader's network flaps", () =>
      survive([partitionFlapping], { holdMs: FREEZE_MS }),
    );

    fullTest("when the leader is suspended and resumed", () =>
      survive([freeze], { holdMs: FREEZE_MS }),
    );

    const slowObstacle = slowDiskSkipReason();
    test.skipIf(slowObstacle !== undefined)(
      `when a disk gets slow${slowObstacle ? ` (skipped: ${slowObstacle})` : ""}`,
      () => survive([slowDisk]),
    );

    // The disk may fill up in the middle of a log write, which must not crash the agent.
    fullTest("when the leader's disk fills up and is freed again", () => survive([fillDisk]));

    test("when a stopped manager's log is corrupted", () =>
      survive([
        (options) => flipBytes(options, "raft.db"),
        (options) => flipBytes(options, "raft.db-wal"),
      ]));
  });
});
