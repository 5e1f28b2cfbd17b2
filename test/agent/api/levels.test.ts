/** Tests the messages that users get while one manager is older than the others (core/store/levels.ts). */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { FIRST_LEVEL, OWN_LEVEL } from "../../../core/store/levels.ts";
import { makeNode, NODE_ID } from "./fake-ports.ts";
import { type ApiLab, at, createLab, field, serviceSpec } from "./lab.ts";

const OLD_ID = "node2bbbbbbbbbbbbbbbbbbbb";
const SILENT = { "shoal.when-silent": "stop:1m" };

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
  const spec = { Labels: {}, Role: "manager", Availability: "active" } as const;
  const old = { role: "manager", spec, level: FIRST_LEVEL } as const;
  lab.ports.put("node", makeNode(OLD_ID, "beta", old));
  setLevel(FIRST_LEVEL);
});
afterEach(() => lab.engine.stop());

function setLevel(level: number): void {
  const cluster = lab.ports.rows.cluster();
  if (cluster) lab.ports.put("cluster", { ...cluster, level });
}
const refusal = (label: string) =>
  `Cannot use label ${label} yet, because the cluster has not enabled this feature (it needs feature level 2, the cluster has level 1): install this version of shoal on beta, or remove managers that are permanently offline; the level then rises automatically`;
const create = (Name: string, Labels: Record<string, string>) =>
  lab.call("POST", "/services/create", serviceSpec({ Name, Labels }));
const updateService = (id: string, set: Record<string, unknown>) => {
  const version = lab.ports.rows.service(id)?.version;
  return lab.call("POST", `/services/${id}/update?version=${version}`, serviceSpec(set));
};
const updateNode = (id: string, set: Record<string, unknown>) => {
  const spec = { Labels: {}, Role: "worker", Availability: "active", ...set };
  const version = lab.ports.rows.node(id)?.version;
  return lab.call("POST", `/nodes/${id}/update?version=${version}`, spec);
};

describe("labels that an older manager does not know", () => {
  test.each([SILENT, { "shoal.listen": "30s" }])("%j is rejected on a service", async (labels) => {
    const label = Object.keys(labels)[0] ?? "";
    const answer = await create("web", labels);
    expect([answer.status, answer.body]).toEqual([400, { message: refusal(label) }]);
    const id = await lab.createService({ Name: "web" });
    expect((await updateService(id, { Labels: labels })).body).toEqual({ message: refusal(label) });
    setLevel(2);
    expect((await create("shop", labels)).status).toBe(201);
  });

  test.each([
    { "shoal.down-after": "5m" },
    { "shoal.restart-hold": "1m" },
    { "shoal.site": "berlin" },
  ])("%j is rejected on a node", async (Labels) => {
    const worker = "node3cccccccccccccccccccc";
    lab.ports.put("node", makeNode(worker, "gamma"));
    const answer = await updateNode(worker, { Labels });
    const message = refusal(Object.keys(Labels)[0] ?? "");
    expect([answer.status, answer.body]).toEqual([400, { message }]);
    setLevel(2);
    expect((await updateNode(worker, { Labels })).status).toBe(200);
  });

  test("are rejected in a stack, with the name of the service", async () => {
    const services = { web: { image: "busybox", deploy: { labels: SILENT } } };
    const Files = [{ Name: "compose.yaml", Text: JSON.stringify({ services }) }];
    const answer = await lab.call("PUT", "/shoal/v1/stacks/shop", { Files });
    expect([answer.status, answer.body]).toEqual([
      400,
      { message: `service shop_web: ${refusal("shoal.when-silent")}` },
    ]);
  });

  test("can be kept on existing objects, but not changed", async () => {
    setLevel(2);
    const id = await lab.createService({ Labels: SILENT });
    await updateNode(NODE_ID, { Role: "manager", Labels: { "shoal.site": "berlin" } });
    setLevel(FIRST_LEVEL);
    const scaled = await updateService(id, {
      Labels: { ...SILENT, team: "a" },
      Mode: { Replicated: { Replicas: 3 } },
    });
    expect(scaled.status).toBe(200);
    const other = await updateService(id, { Labels: { "shoal.when-silent": "stay" } });
    expect(other.body).toEqual({ message: refusal("shoal.when-silent") });
    expect((await updateService(id, { Labels: {} })).status).toBe(200);
    const node = { Role: "manager", Labels: { "shoal.site": "berlin" }, Availability: "drain" };
    expect((await updateNode(NODE_ID, node)).status).toBe(200);
  });
});

test("a node below the cluster's level is not promoted", async () => {
  setLevel(2);
  const worker = "node3cccccccccccccccccccc";
  lab.ports.put("node", makeNode(worker, "gamma", { level: FIRST_LEVEL }));
  const answer = await updateNode(worker, { Role: "manager" });
  expect([answer.status, field(answer.body, "message")]).toEqual([
    400,
    "rpc error: code = FailedPrecondition desc = cannot promote node gamma: its version of shoal is older than the cluster's (feature level 1, required 2); upgrade the node first",
  ]);
  expect(lab.ports.rows.node(worker)?.spec.Role).toBe("worker");
  lab.ports.put("node", makeNode(worker, "gamma"));
  expect((await updateNode(worker, { Role: "manager" })).status).toBe(200);
});

test("docker info and shoal status report the feature level and the outdated managers", async () => {
  const warning = async () =>
    JSON.stringify(at((await lab.call("GET", "/info")).body, "Warnings") ?? []);
  const status = async () => at((await lab.call("GET", "/shoal/v1/status")).body, "level");
  const known = `The cluster is at feature level 1, but this version of shoal supports ${OWN_LEVEL}`;
  expect(await warning()).toContain(`${known}: beta still runs an older version of shoal.`);
  expect(await status()).toEqual({ own: OWN_LEVEL, cluster: FIRST_LEVEL, heldBackBy: ["beta"] });
  lab.ports.put("node", makeNode(OLD_ID, "beta", { role: "manager" }));
  expect(await warning()).toContain(`${known}: it will be raised within a minute.`);
  setLevel(OWN_LEVEL);
  expect(await warning()).not.toContain("feature level");
  expect(await status()).toEqual({ own: OWN_LEVEL, cluster: OWN_LEVEL, heldBackBy: [] });
});

test("a range that ends with sun waits until every manager can parse it", async () => {
  const schedule = async (Name: string, cron: string) => {
    const spec = { Name, Labels: { "shoal.schedule": cron }, Mode: { ReplicatedJob: {} } };
    const backup = { Repository: "/backups", Password: "secret", Schedule: cron };
    return [
      await lab.call("POST", "/services/create", serviceSpec(spec)),
      await lab.call("PUT", "/shoal/v1/cluster-backup", backup),
    ];
  };
  setLevel(3);
  const refused = { body: { message: expect.stringMatching(/instead of 7 .* feature level 4/) } };
  expect(await schedule("a", "0 3 * * mon-sun")).toMatchObject([refused, refused]);
  expect(await schedule("b", "0 3 * * mon-7")).toMatchObject([{ status: 201 }, { status: 200 }]);
  setLevel(4);
  expect(await schedule("c", "0 3 * * mon-sun")).toMatchObject([{ status: 201 }, { status: 200 }]);
});
