import { expect, test } from "bun:test";
import { deploymentController } from "../../../../agent/features/deploy/supervisor.ts";
import type { Manager } from "../../../../agent/manager/manager.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { runController } from "../../manager/run-controller.ts";
import { createScenario, service } from "./scenario.ts";

test("only a leader that can confirm its state records an outcome", async () => {
  const s = createScenario();
  s.deploy([service("web", "ok:1")], { stableMs: 3_600_000 });
  s.run(2);
  s.deploy([service("web", "ok:1")], { stableMs: 0 });
  const raft = { isLeader: false, hasQuorum: false, localReads: 0, failedReads: 0 };
  const manager: Pick<Manager, "status" | "read" | "readLocal" | "propose"> = {
    status: () => ({
      isLeader: raft.isLeader,
      term: 2,
      commitIndex: 1,
      appliedIndex: 1,
      members: [],
    }),
    readLocal: (read) => {
      raft.localReads += 1;
      return read(s.view);
    },
    read: async (read) => {
      if (raft.hasQuorum) return read(s.view);
      raft.failedReads += 1;
      throw new ClusterError("no-quorum", "cut off");
    },
    propose: async (actions) => {
      s.apply(actions);
      supervisor.apply([
        {
          index: s.view.index,
          table: "stack",
          kind: "update",
          id: s.stack().id,
          object: s.stack(),
        },
      ]);
      return { index: s.view.index };
    },
  };
  const supervisor = runController(deploymentController({ manager, tools: s.tools }), manager);
  try {
    supervisor.statusChanged();
    expect(raft.localReads).toBe(0);
    raft.isLeader = true;
    supervisor.statusChanged();
    await waitFor("a retry", () => raft.failedReads >= 2);
    expect(s.outcomes()).toBe("deploying");
    raft.hasQuorum = true;
    await waitFor("the outcome", () => s.outcomes() === "converged");
    // Nothing is polled once no deployment is running.
    raft.localReads = 0;
    await Bun.sleep(500);
    expect(raft.localReads).toBe(0);
  } finally {
    supervisor.stop();
  }
});
