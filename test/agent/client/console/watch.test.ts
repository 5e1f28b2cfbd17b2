import { expect, test } from "bun:test";
import type { ClusterApi } from "../../../../agent/client/api-client.ts";
import type { Update } from "../../../../agent/client/console/messages/cluster.ts";
import { createWatch } from "../../../../agent/client/console/watch.ts";

test("a learner does not count towards quorum", async () => {
  const member = (nodeId: string, isLearner = false) => ({ nodeId, isLearner, isReachable: true });
  const status = {
    version: "1",
    node: {},
    raft: { leaderId: "n1", members: [member("n1"), member("n2"), member("n3", true)] },
    raftError: null,
  };
  const api: ClusterApi = {
    name: "",
    call: async () => Response.json({ nodes: [], services: [], tasks: [] }),
    json: async (path) => (path === "/shoal/v1/use" ? [] : status),
    request: () => Promise.reject(new Error("not asked for")),
    hijack: () => Promise.reject(new Error("not asked for")),
  };
  const { promise, resolve } = Promise.withResolvers<Update>();
  const stop = createWatch(api).follow((update) => {
    if (update.cluster) resolve(update);
  });
  const { cluster } = await promise;
  stop();
  expect(cluster?.managers.map(({ nodeId }) => nodeId)).toEqual(["n1", "n2"]);
});
