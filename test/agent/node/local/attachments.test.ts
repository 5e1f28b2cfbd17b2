import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, test } from "bun:test";
import { startAttachments } from "../../../../agent/node/local/attachments.ts";
import { createResolvConfs } from "../../../../agent/node/local/resolv-confs.ts";
import { createLogger } from "../../../../agent/platform/host/logger.ts";
import { until } from "../../../net/rpc/identities.ts";
import type { AssignmentItem, AssignmentsMessage } from "../../../../core/dispatcher/assignment.ts";

const endpoint = (
  id: string,
  serviceId: string,
  nodeId: string,
  address: string,
): AssignmentItem => ({
  key: `endpoint/${id}`,
  kind: "endpoint",
  body: {
    taskId: id,
    serviceId,
    name: id,
    nodeId,
    addresses: [{ networkId: "net", address }],
    isReady: true,
  },
});
const complete = (...put: AssignmentItem[]): AssignmentsMessage => ({
  type: "complete",
  generation: 1,
  put,
  removed: [],
});

test("releases an address if the container was not created, or once it is removed", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-attach-"));
  const engineSocket = join(dir, "engine.sock");
  const server = Bun.serve({ unix: engineSocket, fetch: () => Response.json([]) });
  const asked: unknown[] = [];
  const attachments = startAttachments({
    nodeId: () => "n1",
    engineSocket,
    resolvConfs: createResolvConfs(join(dir, "resolv-conf")),
    ask: async (_method, params) => {
      asked.push(params);
      return {};
    },
    log: createLogger("silent"),
  });
  attachments.settle("failed", false);
  expect(asked).toEqual([{ ids: ["failed"] }]);
  attachments.take(
    complete(endpoint("made", "", "n1", "10.0.1.2"), endpoint("being made", "", "n1", "10.0.1.3")),
  );
  attachments.settle("made", true);
  attachments.containerGone();
  await until("the address is given back", () => asked.length === 2);
  expect(asked[1]).toEqual({ ids: ["made"] });
  attachments.stop();
  await server.stop(true);
  rmSync(dir, { recursive: true });
});

test("releases only the addresses that no container on this node uses", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-attach-"));
  const engineSocket = join(dir, "engine.sock");
  const containers = [
    { NetworkSettings: { Networks: { shop: { IPAddress: "10.0.1.2" } } } },
    // A stopped container has the address only in its configuration.
    { NetworkSettings: { Networks: { shop: { IPAMConfig: { IPv4Address: "10.0.1.3" } } } } },
  ];
  const server = Bun.serve({ unix: engineSocket, fetch: () => Response.json(containers) });
  const { promise, resolve } = Promise.withResolvers<unknown>();
  const attachments = startAttachments({
    nodeId: () => "n1",
    engineSocket,
    resolvConfs: createResolvConfs(join(dir, "resolv-conf")),
    ask: async (method, params) => {
      resolve([method, params]);
      return {};
    },
    log: createLogger("silent"),
    checkPeriodMs: 5,
    graceMs: 0,
  });
  attachments.take(
    complete(
      endpoint("running", "", "n1", "10.0.1.2"),
      endpoint("stopped", "", "n1", "10.0.1.3"),
      endpoint("gone", "", "n1", "10.0.1.4"),
      endpoint("elsewhere", "", "n2", "10.0.1.5"),
      endpoint("task", "service", "n1", "10.0.1.6"),
    ),
  );
  expect(await promise).toEqual(["detach", { ids: ["gone"] }]);
  attachments.stop();
  await server.stop(true);
  rmSync(dir, { recursive: true });
});

test("a local-driver network stays attached while a standalone container uses it", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-attach-"));
  const engineSocket = join(dir, "engine.sock");
  const task = { Labels: { "shoal.task.id": "t1" }, NetworkSettings: { Networks: { mv: {} } } };
  const containers: object[] = [task, { NetworkSettings: { Networks: { mv: {} } } }];
  const networks = [{ Id: "d1", Name: "mv", Labels: { "shoal.network.id": "mv1" } }];
  const server = Bun.serve({
    unix: engineSocket,
    fetch: ({ url }) => Response.json(url.endsWith("/networks") ? networks : containers),
  });
  const asked: unknown[] = [];
  let passes = 0;
  const attachments = startAttachments({
    nodeId: () => "n1",
    engineSocket,
    resolvConfs: createResolvConfs(join(dir, "resolv-conf")),
    ask: async (method, params) => {
      asked.push([method, params]);
      return { id: "a1", networkName: "mv", address: "", gateway: "" };
    },
    log: createLogger("silent"),
    checkPeriodMs: 5,
    graceMs: 0,
  });
  const item = endpoint("a1", "", "n1", "");
  if (item.kind === "endpoint") Object.assign(item.body, { addresses: [], localNetworkId: "mv1" });
  attachments.take(complete(item));
  await attachments.attach({ network: "mv", name: "", aliases: [] });
  // One creation fails, but the other container still uses the attachment.
  attachments.settle("a1", false);
  await until("some looks", () => ++passes > 10);
  expect(asked).toHaveLength(1);
  containers.pop();
  await until("it is given back", () => asked.length > 1);
  expect(asked[1]).toEqual(["detach", { ids: ["a1"] }]);
  attachments.stop();
  await server.stop(true);
  rmSync(dir, { recursive: true });
});

test("an address is not released if its container appears while the engine is being queried", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-attach-"));
  const engineSocket = join(dir, "engine.sock");
  const networks = [{ Id: "d1", Name: "mv", Labels: { "shoal.network.id": "mv1" } }];
  let looks = 0;
  let onLook = () => {};
  let answer = Promise.resolve();
  const server = Bun.serve({
    unix: engineSocket,
    fetch: async ({ url }) => {
      if (url.endsWith("/networks")) return Response.json(networks);
      looks += 1;
      onLook();
      await answer;
      return Response.json([]);
    },
  });
  const asked: string[] = [];
  let answerDetach = Promise.resolve();
  const attachments = startAttachments({
    nodeId: () => "n1",
    engineSocket,
    resolvConfs: createResolvConfs(join(dir, "resolv-conf")),
    ask: async (method) => {
      asked.push(method);
      if (method === "detach") await answerDetach;
      return { id: "a1", networkName: "mv", address: "", gateway: "" };
    },
    log: createLogger("silent"),
    checkPeriodMs: 3_600_000,
  });
  const item = endpoint("a1", "", "n1", "");
  if (item.kind === "endpoint") Object.assign(item.body, { addresses: [], localNetworkId: "mv1" });
  const request = { network: "mv", name: "", aliases: [] };
  const told = Promise.withResolvers<void>();
  const looked = Promise.withResolvers<void>();
  answer = told.promise;
  onLook = looked.resolve;
  await attachments.attach(request);
  attachments.settle("a1", true);
  attachments.take(complete(item));
  await looked.promise;
  // The first container is gone, and the second is created before the engine responds.
  await attachments.attach(request);
  attachments.settle("a1", true);
  told.resolve();
  await until("another look", () => {
    attachments.containerGone();
    return looks > 1;
  });
  expect(asked.slice(0, 2)).toEqual(["attach", "attach"]);

  // While the release is in progress, a new attach waits for it.
  const gone = Promise.withResolvers<void>();
  answerDetach = gone.promise;
  await until("it is given back", () => asked.length > 2);
  const third = attachments.attach(request);
  await Bun.sleep(20);
  expect(asked).toEqual(["attach", "attach", "detach"]);
  gone.resolve();
  await third;
  expect(asked).toEqual(["attach", "attach", "detach", "attach"]);
  attachments.stop();
  await server.stop(true);
  rmSync(dir, { recursive: true });
});

test("a resolv.conf is deleted with the container that mounts it", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-attach-"));
  const engineSocket = join(dir, "engine.sock");
  const resolvConfs = createResolvConfs(join(dir, "resolv-conf"));
  const [kept, coming, refused, gone] = ["kept", "coming", "refused", "gone"].map((id) =>
    resolvConfs.write(id, "nameserver 10.0.1.1\n"),
  );
  const container = {
    Mounts: [{ Source: kept }],
    NetworkSettings: { Networks: { shop: { IPAddress: "10.0.1.2" } } },
  };
  const server = Bun.serve({
    unix: engineSocket,
    fetch: ({ url }) => Response.json(url.endsWith("/networks") ? [] : [container]),
  });
  const attachments = startAttachments({
    nodeId: () => "n1",
    engineSocket,
    resolvConfs,
    ask: async () => ({ id: "coming", networkName: "shop", address: "10.0.1.3", gateway: "" }),
    log: createLogger("silent"),
    checkPeriodMs: 5,
  });
  await attachments.attach({ network: "shop", name: "", aliases: [] });
  attachments.settle("refused", false);
  const isThere = () => [kept, coming, refused, gone].map((path = "") => existsSync(path));
  expect(isThere()).toEqual([true, true, false, true]);
  attachments.take(complete(endpoint("kept", "", "n1", "10.0.1.2")));
  await until("the file of no container is gone", () => !existsSync(gone ?? ""));
  expect(isThere()).toEqual([true, true, false, false]);
  attachments.stop();
  await server.stop(true);
  rmSync(dir, { recursive: true });
});
