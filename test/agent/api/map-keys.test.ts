/** A map key that JavaScript treats specially is kept or refused, and never dropped. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { CALLER_HEADER } from "../../../agent/api/request/caller.ts";
import { BRIDGE, NET1_ID } from "./fake-ports.ts";
import { type ApiLab, createLab, serviceSpec } from "./lab.ts";

const odd = { ["__proto__"]: "a" };
const KEPT = '"__proto__":"a"';
const REFUSAL = 'the key \\"__proto__\\" is not supported';

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

const volume = { Type: "volume", Source: "v", Target: "/v", VolumeOptions: { Labels: odd } };
test.each<[string, string, unknown]>([
  ["/services/create", "Labels", serviceSpec({ Labels: odd })],
  ["/services/create", "Sysctls", serviceSpec({ container: { Sysctls: odd } })],
  [
    "/services/create",
    "Mounts.0.VolumeOptions.Labels",
    serviceSpec({ container: { Mounts: [volume] } }),
  ],
  ["/services/create", "Annotations", serviceSpec({ container: { Shoal: { Annotations: odd } } })],
  ["/secrets/create", "Labels", { Name: "a", Data: "AA==", Labels: odd }],
  ["/networks/create", "Options", { Name: "a", Driver: "overlay", Options: odd }],
  ["/swarm/update?version=1", "Labels", { Labels: odd }],
])("POST %s refuses __proto__ in %s", async (path, field, body) => {
  const { status, text } = await lab.call("POST", path, body);
  expect([status, text]).toEqual([400, expect.stringContaining(`${field}: ${REFUSAL}`)]);
});

test.each([
  ["labels: [__proto__=a]", ""],
  ["deploy: {labels: {__proto__: a}}", ""],
  ["logging: {driver: local, options: {__proto__: a}}", ""],
  ["annotations: {__proto__: a}", ""],
  ["networks: {default: {driver_opts: {__proto__: a}}}", ""],
  ["volumes: [v:/v]", "volumes: {v: {labels: {__proto__: a}}}"],
  ["networks: [n]", "networks: {n: {labels: {__proto__: a}}}"],
  ["configs: [c]", "configs: {c: {content: a, labels: {__proto__: a}}}"],
])("a Compose file with %s %s is refused", async (service, rest) => {
  const Files = [{ Name: "a.yml", Text: `services: {web: {image: a, ${service}}}\n${rest}` }];
  for (const Project of [undefined, {}]) {
    const { status, text } = await lab.call("PUT", "/shoal/v1/stacks/shop", { Files, Project });
    expect([status, text]).toEqual([400, expect.stringContaining(REFUSAL)]);
  }
});

test("the other names of Object's members are ordinary labels", async () => {
  const Labels = { constructor: "a", toString: "b", hasOwnProperty: "c", toJSON: "d" };
  await lab.call("POST", "/services/create", serviceSpec({ Labels }));
  expect((await lab.call("GET", "/services/web")).body).toMatchObject({ Spec: { Labels } });
});

test("a container on an overlay network keeps the label", async () => {
  lab.engine.networks.push({ Name: "net1", Id: "b1", Labels: { "shoal.network.id": NET1_ID } });
  const body = { Image: "a", Labels: odd, HostConfig: { NetworkMode: "net1" } };
  const { text } = await lab.call("POST", "/containers/create", body);
  expect(text).toContain("IPv4Address");
  expect(text).toContain(KEPT);
});

test("the engine's networks are listed with the label", async () => {
  lab.engine.networks.push({ ...BRIDGE, Name: "odd", Id: "c", Labels: odd });
  const viewer = encodeURIComponent(JSON.stringify({ name: "ann", access: "look" }));
  for (const headers of [{}, { [CALLER_HEADER]: viewer }])
    expect((await lab.call("GET", "/networks", undefined, headers)).text).toContain(KEPT);
});
