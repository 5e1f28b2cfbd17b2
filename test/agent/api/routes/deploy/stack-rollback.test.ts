/** A user's rollback returns to the manual changes with which a revision ran. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { CALLER_HEADER } from "../../../../../agent/api/request/caller.ts";
import type { StackRevision } from "../../../../../core/objects/stack.ts";
import { OWN_LEVEL } from "../../../../../core/store/levels.ts";
import { type ApiLab, createLab } from "../../lab.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
  lab.ports.put("cluster", { ...lab.ports.rows.cluster()!, level: OWN_LEVEL });
});
afterEach(() => lab.engine.stop());

const PATH = "/shoal/v1/stacks/shop";
const web = () => lab.ports.rows.serviceByName("shop_web") ?? expect.unreachable();
const container = () => web().spec.TaskTemplate.ContainerSpec;

/** Ends the current deployment, as the leader does. */
function converge(facts: Partial<StackRevision> = { hasConverged: true }): void {
  const stack = lab.ports.rows.stackByName("shop") ?? expect.unreachable();
  const { supervision: _, ...current } = stack.revisions.at(-1) ?? expect.unreachable();
  const ended: StackRevision = { ...current, outcome: "converged", ...facts };
  const revisions = [...stack.revisions.slice(0, -1), ended];
  lab.ports.rows.put("stack", { ...stack, revisions });
}
async function deploy(version: number, facts?: Partial<StackRevision>): Promise<void> {
  const Text = `services: { web: { image: "busybox:1", environment: [V=${version}] } }`;
  const reply = await lab.call("PUT", PATH, { Files: [{ Name: "compose.yaml", Text }] });
  expect(reply.status).toBe(200);
  converge(facts);
}
function change(fields: object): void {
  const service = structuredClone(web());
  Object.assign(service.spec.TaskTemplate.ContainerSpec, fields);
  delete service.updateStatus;
  delete service.previousSpec;
  lab.ports.put("service", service);
}

test("a rollback restores a hotfix and says so, and the files remove it again", async () => {
  await deploy(1);
  change({ Env: ["HOT=fix", "V=1"], Image: "busybox:fixed" });
  await deploy(2);
  const reply = await lab.call("POST", `${PATH}/rollback`);
  expect(container()).toMatchObject({ Env: ["HOT=fix", "V=1"], Image: "busybox:fixed" });
  expect(reply.text).toContain("with the manual changes to shop_web");
  converge();
  await deploy(1);
  expect(container().Env).toEqual(["V=1"]);
});

test("a revision that converged only with manual changes is the default target", async () => {
  await deploy(1);
  await deploy(2, { isAmended: true });
  change({ Env: ["HOT=fix", "V=2"] });
  await deploy(3);
  expect((await lab.call("POST", `${PATH}/rollback`)).body).toMatchObject({
    Restores: { Number: 2 },
  });
  expect(container().Env).toEqual(["HOT=fix", "V=2"]);
});

test.each([
  ["uses a secret that is gone", { Secrets: [{ SecretName: "gone", SecretID: "x" }] }],
  [
    "the user may not deploy",
    { Mounts: [{ Type: "bind", Source: "/etc", Target: "/h", ReadOnly: true }] },
  ],
])("a rollback goes without a hotfix that %s, and says so", async (_why, fields) => {
  await deploy(1);
  change({ Env: ["HOT=fix"], ...fields });
  await deploy(2);
  const caller = encodeURIComponent(JSON.stringify({ name: "ci", access: "steer" }));
  const reply = await lab.call("POST", `${PATH}/rollback`, undefined, { [CALLER_HEADER]: caller });
  expect(reply.text).toContain("without the manual changes to shop_web");
  expect(container().Env).toEqual(["V=1"]);
});

test("another stack's service of the same name is not taken for a manual change", async () => {
  const put = async (stack: string, service: string, value: string) => {
    const Text = `services: { ${service}: { image: "busybox:1", environment: [V=${value}] } }`;
    const body = { Files: [{ Name: "compose.yaml", Text }] };
    expect((await lab.call("PUT", `/shoal/v1/stacks/${stack}`, body)).status).toBe(200);
  };
  await put("shop", "eu_web", "own");
  converge();
  await lab.call("DELETE", "/services/shop_eu_web");
  await put("shop_eu", "web", "foreign");
  await deploy(2);
  await lab.call("DELETE", "/shoal/v1/stacks/shop_eu");
  await lab.call("POST", `${PATH}/rollback`);
  const { spec } = lab.ports.rows.serviceByName("shop_eu_web") ?? expect.unreachable();
  expect(spec.TaskTemplate.ContainerSpec.Env).toEqual(["V=own"]);
});
