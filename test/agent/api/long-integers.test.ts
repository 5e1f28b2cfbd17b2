/** Follows integers above 2^53 along the paths that the generated requests of types.test.ts do not take. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { join } from "node:path";
import { CALLER_HEADER } from "../../../agent/api/request/caller.ts";
import { createClusterApi } from "../../../agent/client/api-client.ts";
import { increment } from "../../../core/objects/int64.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { encode } from "../../differential/types/docker-types.ts";
import { serveCluster } from "../client/cli/served-cluster.ts";
import { BRIDGE, makeNode, NET1_ID } from "./fake-ports.ts";
import { type ApiLab, createLab, field, serviceSpec } from "./lab.ts";

const MAX = 2n ** 63n - 1n;
const YEAR_NS = 31_536_000_000_000_000n;

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

const create = (set: Record<string, unknown>) =>
  lab.call("POST", "/services/create", encode(serviceSpec(set)));

test("a container on an overlay network reaches the engine with its integers", async () => {
  lab.engine.networks.push({ Name: "net1", Id: "b1", Labels: { "shoal.network.id": NET1_ID } });
  const HostConfig = { NetworkMode: "net1", Ulimits: [{ Name: "cpu", Hard: MAX }], CpuQuota: -MAX };
  const { text } = await lab.call("POST", "/containers/create", encode({ Image: "a", HostConfig }));
  expect(text).toContain("IPv4Address");
  expect(text).toContain(`"Hard":${MAX}}],"CpuQuota":-${MAX}`);
});

test("the engine's integers survive the merging and filtering of network lists", async () => {
  const DynamicIPsAvailable = JSON.rawJSON("18446744073709551615");
  lab.engine.networks.push({ ...BRIDGE, Name: "six", Id: "c", Status: { DynamicIPsAvailable } });
  const viewer = encodeURIComponent(JSON.stringify({ name: "ann", access: "look" }));
  for (const headers of [{}, { [CALLER_HEADER]: viewer }]) {
    const { text } = await lab.call("GET", "/networks", undefined, headers);
    expect(text).toContain(":18446744073709551615}");
  }
});

test("a Compose file may have the largest ulimit and a duration of a year", async () => {
  const Text = `services: {web: {image: a, stop_grace_period: 8760h, ulimits: {memlock: ${MAX}}}}`;
  const deploy = () =>
    lab.call("PUT", "/shoal/v1/stacks/shop", { Files: [{ Name: "compose.yaml", Text }] });
  expect((await deploy()).body).toMatchObject({ IsChange: true });
  const { text } = await lab.call("GET", "/services/shop_web");
  expect(text).toContain(`"StopGracePeriod":${YEAR_NS},`);
  expect(text).toContain(`"Hard":${MAX},"Soft":${MAX}`);
  expect((await deploy()).body).toMatchObject({ IsChange: false });
});

test("shoal's client writes back what it has read, and a restart changes the counter", async () => {
  const served = await serveCluster();
  try {
    const set = { Name: "big", Labels: { Delay: `${MAX}` }, template: { ForceUpdate: MAX - 1n } };
    await served.lab.call("POST", "/services/create", encode(serviceSpec(set)));
    const api = createClusterApi({ type: "unix", path: join(served.dir, "api.sock") });
    type Shown = { Spec: ServiceSpec; Version: { Index: number } };
    const { Spec, Version } = (await api.json("/services/big")) as Shown;
    Spec.TaskTemplate.ForceUpdate = increment(Spec.TaskTemplate.ForceUpdate);
    await api.json(`/services/big/update?version=${Version.Index}`, { method: "POST", body: Spec });
    const { text } = await served.lab.call("GET", "/services/big");
    expect(text).toContain(`"Labels":{"Delay":"${MAX}"}`);
    expect(text).toContain(`"ForceUpdate":${MAX},`);
  } finally {
    await served.stop();
  }
});

test("a body with a large integer is held to the nesting limit", async () => {
  const body = `${"[".repeat(20_000)}${MAX}${"]".repeat(20_000)}`;
  const { text } = await lab.call("POST", "/services/create", body);
  expect(text).toContain("nested deeper than 100 levels");
});

test("a counter wraps around", () => {
  expect(increment("18446744073709551615")).toBe(0);
});

test("beside an older manager, only integers that it can read are accepted", async () => {
  const cluster = lab.ports.rows.cluster() ?? expect.unreachable();
  lab.ports.put("cluster", { ...cluster, level: 3 });
  lab.ports.put("node", makeNode("node2", "beta", { role: "manager", level: 3 }));
  const version = () => lab.ports.rows.cluster()?.version;
  const update = (NodeCertExpiry: bigint) =>
    lab.call(
      "POST",
      `/swarm/update?version=${version()}`,
      encode({ CAConfig: { NodeCertExpiry } }),
    );
  for (const value of [MAX, YEAR_NS]) {
    const template = { RestartPolicy: { Window: value } };
    for (const { body } of [await create({ template }), await update(value)])
      expect(field(body, "message")).toMatch(/integer above 2\^53 yet.* on beta/);
  }
  expect((await create({ template: { ForceUpdate: 2n ** 53n - 1n } })).status).toBe(201);
  // A value that is already stored does not block other changes.
  const CAConfig = { NodeCertExpiry: Number(YEAR_NS) };
  lab.ports.put("cluster", { ...cluster, level: 3, spec: { ...cluster.spec, CAConfig } });
  expect((await update(YEAR_NS)).status).toBe(200);
});

test.each([
  [{ StopGracePeriod: MAX + 1n }, `(nanoseconds, up to 292 years), received ${MAX + 1n}`],
  [{ Shoal: { ShmSize: MAX } }, `=${MAX}: `],
])("an error quotes the integer (%#)", async (container, text) => {
  const { status, body } = await create({ container });
  expect([status, field(body, "message")]).toEqual([400, expect.stringContaining(text)]);
});
