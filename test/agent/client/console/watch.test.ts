import { afterEach, beforeEach, expect, test } from "bun:test";
import { type ClusterApi, createClusterApi } from "../../../../agent/client/api-client.ts";
import {
  applyUpdate,
  emptyClusterState,
  isHealthUnknown,
} from "../../../../agent/client/console/model/cluster-state.ts";
import type { Update } from "../../../../agent/client/console/messages/cluster.ts";
import { createWatch, type Watch } from "../../../../agent/client/console/watch.ts";
import type { Overview } from "../../../../agent/specs/overview.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "./fake-cluster.ts";
import { type Relay, startRelay } from "./relay.ts";

const TIMES = { periodMs: 20, retryMs: 20 };

let cluster: FakeCluster;
let relay: Relay;
let api: ClusterApi;
let stops: (() => void)[];
beforeEach(async () => {
  cluster = startFakeCluster();
  await fillCluster(cluster);
  relay = startRelay(cluster.socket);
  api = createClusterApi({ type: "unix", path: relay.socket });
  stops = [];
});
afterEach(async () => {
  for (const stop of stops) stop();
  relay.stop();
  await cluster.stop();
});

function follow(watch: Watch) {
  const state = emptyClusterState();
  const updates: Update[] = [];
  const stop = watch.follow((update) => {
    updates.push(update);
    applyUpdate(state, update);
  });
  stops.push(stop);
  const loaded = () =>
    waitFor(
      "the state",
      () => state.cluster && state.failure === "" && !isHealthUnknown(state.health),
    );
  return { state, updates, stop, loaded };
}

/** Replaces the response to the request for the health report. */
function withHealth(respond: () => Promise<unknown>): ClusterApi {
  return {
    ...api,
    json: (path, options) => (path === "/shoal/v1/alerts" ? respond() : api.json(path, options)),
  };
}

test("sends the full state with its health, and then only changes", async () => {
  const watch = createWatch(api, TIMES);
  const tab = follow(watch);
  await tab.loaded();
  expect(tab.state.health?.alerts.map(({ kind }) => kind)).toContain("node-down");
  expect(follow(watch).state).toEqual(tab.state);

  const web = cluster.ports.rows.serviceByName("web")?.id ?? "";
  tab.updates.length = 0;
  cluster.addTask(web, { id: "webtask1", slot: 1, state: "failed" });
  await waitFor("the removal", () => !tab.state.tasks.has("webtask1"));
  expect(tab.updates.flatMap<object>(({ tasks, nodes }) => tasks ?? nodes ?? [])).toEqual([
    { webtask1: null },
  ]);
});

test("the manager sends the whole overview once, and the copy stays equal to it", async () => {
  const bodies: object[] = [];
  const call: ClusterApi["call"] = async (path, options) => {
    const response = await api.call(path, options);
    if (path === "/shoal/v1/picture" && response.status === 200)
      bodies.push((await response.clone().json()) as object);
    return response;
  };
  const tab = follow(createWatch({ ...api, call }, TIMES));
  await tab.loaded();
  const web = cluster.ports.rows.serviceByName("web")?.id ?? "";
  cluster.addTask(web, { id: "webtask1", slot: 1, state: "failed" });
  await waitFor("the removal", () => !tab.state.tasks.has("webtask1"));
  cluster.addTask(web, { id: "another", slot: 1, state: "running" });
  await waitFor("the new task", () => tab.state.tasks.has("another"));
  expect(bodies.map((it) => "changes" in it)).toEqual([false, true, true]);
  const { services, tasks } = (await api.json("/shoal/v1/picture")) as Overview;
  expect(tab.state.tasks).toEqual(new Map(tasks.map((it) => [it.id, it])));
  expect(tab.state.services).toEqual(new Map(services.map((it) => [it.id, it])));
});

test("a learner does not count towards quorum", async () => {
  cluster.ports.raft.members = cluster.ports.raft.members.map((member) => ({
    ...member,
    isLearner: member.nodeId === "node3",
  }));
  const { state, loaded } = follow(createWatch(api, TIMES));
  await loaded();
  expect(state.cluster?.managers).toHaveLength(2);
});

test("a manager that hangs is disconnected, its health is unknown, and both recover", async () => {
  const watch = createWatch(api, { ...TIMES, stalledMs: 500 });
  const { state, loaded } = follow(watch);
  await loaded();
  const alerts = state.health?.alerts;
  relay.set("hung");
  await waitFor("the failure", () => state.failure !== "" && isHealthUnknown(state.health));
  expect(state.failure).toContain("is not responding");
  expect(state.health?.alerts).toEqual(alerts ?? []);
  expect(follow(watch).state.failure).toBe(state.failure);
  relay.set("up");
  await loaded();
});

test("a response that stops halfway is abandoned and repeated", async () => {
  let calls = 0;
  const call: ClusterApi["call"] = async (path, options) => {
    if (path !== "/shoal/v1/picture" || calls++ > 0) return api.call(path, options);
    const start = (body: ReadableStreamDefaultController) => {
      body.enqueue(Buffer.from('{"nodes":'));
      options?.signal?.addEventListener("abort", () => body.error(new Error("aborted")));
    };
    return new Response(new ReadableStream({ start }));
  };
  const { updates, loaded } = follow(createWatch({ ...api, call }, { ...TIMES, timeoutMs: 1_500 }));
  await loaded();
  expect(updates[0]?.failure).toContain("is not responding");
});

test("a slow health report does not delay the overview", async () => {
  const slow = withHealth(() => new Promise(() => undefined));
  const { state } = follow(createWatch(slow, { ...TIMES, stalledMs: 60_000 }));
  await waitFor("the overview", () => state.nodes.size === 30);
  expect(state.health).toBeUndefined();
});

test("a new tab does not get the state of an earlier visit", async () => {
  const watch = createWatch(api, TIMES);
  const first = follow(watch);
  await first.loaded();
  first.stop();
  relay.set("down");
  const { state, updates } = follow(watch);
  expect(updates).toEqual([]);
  await waitFor("the failure", () => state.failure !== "");
  expect([state.nodes.size, state.cluster]).toEqual([0, undefined]);
});

test("evaluates the health itself if the manager is too old", async () => {
  const old = withHealth(() =>
    Promise.reject(new ClusterError("docker", "page not found", { details: { status: 404 } })),
  );
  const { state, loaded } = follow(createWatch(old, TIMES));
  await loaded();
  expect(state.health?.alerts.map(({ kind }) => kind)).toContain("node-down");
});
