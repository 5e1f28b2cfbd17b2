/** Canary deployments through the API, with the real planners and simulated nodes. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { authorizeActions } from "../../../../agent/specs/policy/write-policy.ts";
import type { PlanResponse } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import { PLANNERS } from "../../../../core/leader/planners.ts";
import { isCanaryWaiting } from "../../../../core/orchestrator/canary.ts";
import { anAgent, runningTasks, runToQuiet, type TestCluster } from "../../../fixtures/cluster.ts";
import { type ApiLab, asObject, at, createLab, field } from "../../api/lab.ts";

const STACK = "/shoal/v1/stacks/shop";
type Services = Record<string, object>;

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

const web = (image: string, more: object = {}) => ({ image, deploy: { replicas: 4 }, ...more });
const request = (services: Services, Canary?: number) => ({
  Files: [{ Name: "compose.yaml", Text: JSON.stringify({ services }) }],
  ResolveImage: "never",
  Canary,
});
const service = () => lab.ports.rows.serviceByName("shop_web") ?? expect.unreachable();
const images = () =>
  runningTasks(lab.ports.rows, service().id)
    .map(({ spec }) => spec.ContainerSpec.Image)
    .sort()
    .join(" ");

function settle(): void {
  const { ports } = lab;
  const cluster: TestCluster = {
    view: ports.rows,
    random: ports.random,
    apply: (actions, nowMs) => ports.applyEach(actions, nowMs),
  };
  const agent = anAgent(({ spec }) => (spec.ContainerSpec.Image === "bad" ? "failed" : undefined));
  const nowMs = ports.nowMs();
  runToQuiet(cluster, { planners: PLANNERS, agent, nowMs, untilMs: nowMs + 60_000 });
}

async function deploy(services: Services, canary?: number): Promise<PlanResponse> {
  const { status, body, text } = await lab.call("PUT", STACK, request(services, canary));
  expect(status, text).toBe(200);
  settle();
  return body as PlanResponse;
}
const effectOf = ({ Changes }: PlanResponse) =>
  Changes.find(({ Name }) => Name === "shop_web")?.Effect;

async function startCanary(image = "new"): Promise<PlanResponse> {
  await deploy({ web: web("old") });
  return deploy({ web: web(image) }, 1);
}

/** Updates the service as the Docker CLI does, by sending back the whole spec. */
async function updateService(changes: object, query = "") {
  const { body } = await lab.call("GET", "/services/shop_web");
  const path = `/services/shop_web/update?version=${service().version}${query}`;
  const answer = await lab.call("POST", path, { ...asObject(at(body, "Spec")), ...changes });
  settle();
  return answer;
}

test("a canary is shown in the plan, can be repeated and extended, and is promoted", async () => {
  expect(effectOf(await startCanary())).toBe(
    "updates 1 of 4 tasks as a canary, then waits for promotion",
  );
  expect(images()).toBe("new old old old");
  expect((await deploy({ web: web("new") }, 1)).IsChange).toBe(false);
  await deploy({ web: web("new") }, 2);
  expect([images(), isCanaryWaiting(service())]).toEqual(["new new old old", true]);
  expect((await deploy({ web: web("new") }, 1)).Warnings.join()).toContain("keeps its 2 tasks");
  expect((await lab.call("POST", `${STACK}/promote`)).body).toEqual({
    Revision: 2,
    Services: [{ Name: "shop_web", Effect: "promotes the canary: replaces 2 tasks" }],
  });
  settle();
  expect(images()).toBe("new new new new");
  expect((await lab.call("POST", `${STACK}/promote`)).body).toEqual({ Revision: 2, Services: [] });
});

test.each(["new", "newer"])(
  "a deployment of %s without a canary updates all tasks",
  async (image) => {
    await startCanary();
    await deploy({ web: web(image) });
    expect([service().canary, images()]).toEqual([undefined, Array(4).fill(image).join(" ")]);
  },
);

test("a stack rollback replaces only the canary, which then cannot be promoted", async () => {
  await startCanary();
  const { body } = await lab.call("POST", `${STACK}/rollback?revision=1`);
  expect(effectOf(body as PlanResponse)).toStartWith("replaces 1 task,");
  settle();
  expect(images()).toBe("old old old old");
  expect((await lab.call("POST", `${STACK}/promote`)).text).toContain("rolled back to revision 1");
});

test("a failed canary cannot be promoted", async () => {
  await startCanary("bad");
  const { status, text } = await lab.call("POST", `${STACK}/promote`);
  expect([status, text]).toEqual([400, expect.stringContaining("revision 2 has failed")]);
  expect(images()).toBe("old old old");
});

test("docker service scale keeps the canary, and so does the rollback of that change", async () => {
  await startCanary();
  const { text } = await updateService({ Mode: { Replicated: { Replicas: 5 } } });
  expect(text).toContain("has a canary");
  expect(images()).toBe("new old old old old");
  await updateService({}, "&rollback=previous");
  expect([images(), isCanaryWaiting(service())]).toEqual(["new old old old", true]);
});

test("docker service rollback ends the canary", async () => {
  await startCanary();
  await updateService({}, "&rollback=previous");
  expect([images(), service().updateStatus?.state]).toEqual([
    "old old old old",
    "rollback_completed",
  ]);
});

test("changes that all tasks share are refused", async () => {
  await deploy({ web: web("old") });
  const stateful = { deploy: { replicas: 4, labels: { "shoal.stateful": "true" } } };
  for (const [changed, why] of [
    [web("old", { ports: ["8080:80"] }), "published ports"],
    [web("new", stateful), "stateful"],
  ] as const) {
    const { status, text } = await lab.call("PUT", STACK, request({ web: changed }, 1));
    expect([status, text]).toEqual([400, expect.stringContaining(why)]);
  }
  await deploy({ web: web("new") }, 1);
  const { text } = await updateService({ EndpointSpec: { Ports: [{ TargetPort: 80 }] } });
  expect(text).toContain("promote or roll back the current canary first");
});

test("the plan warns about everything that does not wait for the promotion", async () => {
  const first = {
    web: web("old"),
    one: { image: "old" },
    gone: { image: "old" },
    broken: { image: "bad" },
  };
  expect((await deploy(first, 1)).Warnings.join()).toContain("does not wait for promotion");
  const job = { image: "new", deploy: { mode: "replicated-job" } };
  const next = {
    web: web("new"),
    one: { image: "new" },
    broken: { image: "new" },
    added: { image: "new" },
    job,
  };
  const { Warnings } = await deploy(next, 1);
  expect(Warnings.toSorted()).toEqual(
    [
      "shop_added: a new service",
      "shop_broken: all tasks are updated",
      "shop_gone: it is removed before",
      "shop_job: a job has no canary",
      "shop_one: the canary covers every task",
    ].map((text) => expect.stringContaining(text)),
  );
});

test("the plan token depends on the canary's size", async () => {
  await deploy({ web: web("old") });
  const tokens = new Set<string>();
  for (const size of [undefined, 1, 2]) {
    tokens.add(
      field(
        (await lab.call("POST", `${STACK}/plan`, request({ web: web("new") }, size))).body,
        "Token",
      ),
    );
  }
  expect(tokens.size).toBe(3);
});

test("a deployer who is limited to the stack may start and promote its canary", async () => {
  const caller = { name: "ci", access: "steer", stacks: ["shop"] } as const;
  const { ports } = lab;
  const { propose } = ports;
  ports.propose = (actions) => {
    authorizeActions(ports.rows, actions, caller);
    return propose(actions);
  };
  await startCanary();
  expect((await lab.call("POST", `${STACK}/promote`)).status).toBe(200);
  expect(service().canary).toBeUndefined();
});

test("a canary needs feature level 3", async () => {
  lab.ports.put("cluster", { ...(lab.ports.rows.cluster() ?? expect.unreachable()), level: 2 });
  const { text } = await lab.call("PUT", STACK, request({ web: web("old") }, 1));
  expect(text).toContain("Cannot use canary deployments yet");
});
