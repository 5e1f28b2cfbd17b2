/** Published ports in a cluster whose ingress network has been removed. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { INGRESS_ID } from "../../fake-ports.ts";
import { type ApiLab, createLab, serviceSpec } from "../../lab.ts";

const REFUSAL = [400, expect.stringContaining("no ingress network is present: create it")];
let lab: ApiLab;
beforeEach(async () => {
  lab = createLab();
  expect((await lab.call("DELETE", `/networks/${INGRESS_ID}`)).status).toBe(204);
});
afterEach(() => lab.engine.stop());

const publishing = (...Ports: object[]) => ({ EndpointSpec: { Ports } });
const WEB = { TargetPort: 80, PublishedPort: 9000 };
const ON_OVERLAY = { template: { Networks: [{ Target: "net1" }] } };

async function send(path: string, set: Record<string, unknown>) {
  const { status, text } = await lab.call("POST", path, serviceSpec(set));
  return [status, text];
}
const update = (id: string, set: Record<string, unknown>, query = "") =>
  send(`/services/${id}/update?version=${lab.ports.rows.service(id)?.version}${query}`, set);

test("a port is refused at creation and in an update, unless it has host mode", async () => {
  expect(await send("/services/create", publishing(WEB))).toEqual(REFUSAL);
  expect(await send("/services/create", publishing({ TargetPort: 80 }))).toEqual(REFUSAL);
  const id = await lab.createService(publishing({ ...WEB, PublishMode: "host" }));
  expect(await update(id, publishing(WEB))).toEqual(REFUSAL);
});

test("a service on its own overlay network may publish a port, but then needs that network", async () => {
  const id = await lab.createService({ ...publishing(WEB), ...ON_OVERLAY });
  expect(await update(id, publishing(WEB))).toEqual(REFUSAL);
});

test("a port that 0.3.0 has accepted gives a warning, and does not return in a rollback", async () => {
  const id = await lab.createService({});
  const service = lab.ports.rows.service(id)!;
  lab.ports.put("service", {
    ...service,
    spec: { ...service.spec, EndpointSpec: { Ports: [WEB] } },
  });
  const scaled = { ...publishing(WEB), Mode: { Replicated: { Replicas: 3 } } };
  expect(await update(id, scaled)).toEqual([200, expect.stringContaining("ports have no effect")]);
  await update(id, {});
  expect(await update(id, {}, "&rollback=previous")).toEqual(REFUSAL);
});
