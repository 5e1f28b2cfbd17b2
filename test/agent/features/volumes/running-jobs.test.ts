import { expect, test } from "bun:test";
import { awaitJobs } from "../../../../agent/features/volumes/running-jobs.ts";
import { aNode, aService, aState, aTask } from "../../../fixtures/cluster.ts";

test.each([
  ["none", true, "waited"],
  ["none", false, "must not run twice"],
  ["on-failure", false, "waited"],
] as const)(
  "a job with the condition %s that finishes in time: %p",
  async (Condition, ends, text) => {
    const service = aService("job", { restart: { Condition } });
    const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
    service.spec.TaskTemplate.ContainerSpec.Mounts = Mounts;
    const task = aTask(service, { nodeId: "n1", jobIteration: 0 });
    const state = aState({ nodes: [aNode({ id: "n1" })], services: [service], tasks: [task] });
    let result = "did not wait";
    const run: Parameters<typeof awaitJobs>[0] = {
      read: (read) => read(state.view),
      commit: async () => {},
      until: async () => {
        result = "waited";
        if (ends) state.apply([{ type: "remove", table: "task", id: task.id }], 0);
        return undefined;
      },
    };
    await awaitJobs(run, [{ nodeId: "n1", name: "data" }]).catch((error) => (result = `${error}`));
    expect(result).toContain(text);
  },
);
