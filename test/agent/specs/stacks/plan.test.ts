import { beforeEach, describe, expect, test } from "bun:test";
import { planStack, type StackPlan } from "../../../../agent/specs/stacks/plan.ts";
import type { StackDeployment } from "../../../../agent/specs/stacks/plan-draft.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import {
  STACK_ID_LABEL,
  STACK_LABEL,
  type StackData,
  type StackModel,
} from "../../../../core/objects/stack.ts";
import { seededRandom } from "../../../fixtures/random.ts";
import { createFakePorts, type FakePorts, makeNode } from "../../api/fake-ports.ts";

const Labels = { [STACK_LABEL]: "shop" };
const service = (
  name: string,
  set: Partial<ServiceSpec> = {},
  container: object = {},
): ServiceSpec => ({
  Name: `shop_${name}`,
  Labels,
  Mode: { Replicated: { Replicas: 2 } },
  ...set,
  TaskTemplate: {
    ContainerSpec: { Image: "lab:1", ...container },
    Networks: [{ Target: "shop_default", Aliases: [name] }],
    ...set.TaskTemplate,
  },
});
const secretOf = (name: string) => ({
  File: { Name: "key", UID: "0", GID: "0", Mode: 0o444 },
  SecretID: "",
  SecretName: name,
});
const model = (set: Partial<StackModel> = {}): StackModel => ({
  services: [service("web")],
  networks: [{ Name: "shop_default", Driver: "overlay", Labels }],
  secrets: [],
  configs: [],
  externals: { networks: [], secrets: [], configs: [] },
  ...set,
});

let ports: FakePorts;
beforeEach(() => {
  ports = createFakePorts("/nowhere");
});

function plan(given: StackModel, set: Partial<StackDeployment> = {}): StackPlan {
  const wish: StackDeployment = {
    name: "shop",
    files: [{ name: "compose.yaml", text: JSON.stringify(given) }],
    model: given,
    data: { secrets: new Map(), configs: new Map() },
    prune: true,
    images: new Map(),
    authOf: () => undefined,
    ...set,
  };
  const { random, vault } = ports;
  return planStack(ports.rows, wish, { random, vault, nowMs: ports.nowMs() });
}
const refusal = (...args: Parameters<typeof plan>) => {
  try {
    plan(...args);
  } catch (error) {
    return String(error);
  }
  return undefined;
};
async function deploy(...args: Parameters<typeof plan>): Promise<StackPlan> {
  const made = plan(...args);
  if (made.isChange) await ports.propose(made.actions);
  return made;
}
const told = ({ changes }: StackPlan) =>
  changes.map(({ kind, name, action }) => `${action} ${kind} ${name}`);
const stack = () => ports.rows.stackByName("shop") ?? expect.unreachable();

describe("planStack()", () => {
  test("creates everything in one proposal, and changes nothing the second time", async () => {
    const withSecret = model({
      services: [service("web", {}, { Secrets: [secretOf("shop_key-1")] })],
      secrets: [{ Name: "shop_key-1", Labels }],
    });
    const data = { secrets: new Map([["shop_key-1", btoa("hush")]]), configs: new Map() };
    const first = await deploy(withSecret, { data });
    expect(told(first)).toEqual([
      "create network shop_default",
      "create secret shop_key-1",
      "create service shop_web",
    ]);
    expect(first.changes.at(-1)?.effect).toBe("starts 2 tasks");
    expect(ports.proposed).toHaveLength(1);
    const { spec } = ports.rows.serviceByName("shop_web") ?? expect.unreachable();
    const network = ports.rows.networkByName("shop_default");
    expect(spec.TaskTemplate.Networks?.[0]?.Target).toBe(network?.id ?? "");
    expect(network?.spec.Labels).toEqual({ ...Labels, [STACK_ID_LABEL]: stack().id });
    const secret = ports.rows.secretByName("shop_key-1");
    expect(spec.TaskTemplate.ContainerSpec.Secrets?.[0]?.["SecretID"]).toBe(secret?.id ?? "");
    // The secret's data is encrypted, and is not stored in the revision.
    expect(secret?.spec.Data).toBeUndefined();
    expect(JSON.stringify(stack())).not.toContain(btoa("hush"));
    const again = await deploy(withSecret, { data });
    expect(told(again)).toEqual([
      "keep network shop_default",
      "keep secret shop_key-1",
      "keep service shop_web",
    ]);
    expect([again.isChange, again.revision]).toEqual([false, 1]);
  });

  test("an update lists the changed fields and replaced tasks; a label change replaces none", async () => {
    await deploy(model());
    const changed = plan(
      model({ services: [service("web", {}, { Image: "lab:2", Env: ["A=1"] })] }),
    );
    expect(changed.changes.at(-1)).toMatchObject({
      action: "update",
      fields: [
        { path: "TaskTemplate.ContainerSpec.Image", from: "lab:1", to: "lab:2" },
        { path: "TaskTemplate.ContainerSpec.Env", to: "A=1" },
      ],
      effect: "no task is replaced",
    });
    const labelled = plan(model({ services: [service("web", { Labels: { ...Labels, a: "b" } })] }));
    expect(labelled.changes.at(-1)?.effect).toBe("no task is replaced");
    const scaled = plan(
      model({ services: [service("web", { Mode: { Replicated: { Replicas: 5 } } })] }),
    );
    expect(scaled.changes.at(-1)?.effect).toBe("no task is replaced; starts 3 tasks");
  });

  test("removes services that the model lacks, unless pruning is off", async () => {
    await deploy(model({ services: [service("web"), service("db")] }));
    const pruned = plan(model());
    expect(told(pruned)).toContain("remove service shop_db");
    expect(told(plan(model(), { prune: false }))).not.toContain("remove service shop_db");
    expect(pruned.actions.filter(({ type }) => type === "remove")).toHaveLength(1);
  });

  test("a port moves from a removed service to a new service", async () => {
    const EndpointSpec = { Ports: [{ TargetPort: 80, PublishedPort: 8080 }] };
    await deploy(model({ services: [service("old", { EndpointSpec })] }));
    expect(
      refusal(
        model({ services: [service("old", { EndpointSpec }), service("new", { EndpointSpec })] }),
      ),
    ).toContain("service shop_new: port '8080' is already in use by service 'shop_old'");
    await deploy(model({ services: [service("new", { EndpointSpec })] }));
    expect(ports.rows.services().map(({ spec }) => spec.Name)).toEqual(["shop_new"]);
  });

  /** Returns each service's published ports: those in its spec and those allocated to it. */
  const published = () =>
    Object.fromEntries(
      ports.rows
        .services()
        .map(({ spec, endpoint }) => [
          spec.Name,
          [spec.EndpointSpec?.Ports ?? [], endpoint?.ports ?? []].map((list) =>
            list.map(({ PublishedPort }) => PublishedPort),
          ),
        ]),
    );
  const publishing = (name: string, ...numbers: number[]) =>
    service(name, {
      EndpointSpec: { Ports: numbers.map((PublishedPort) => ({ TargetPort: 80, PublishedPort })) },
    });
  /** Allocates the services' ports, as the allocator does after each change. */
  async function serveAll() {
    for (const { id, spec, specVersion } of ports.rows.services()) {
      const served = (spec.EndpointSpec?.Ports ?? []).map(
        ({ PublishedPort, TargetPort }, index) => ({
          Protocol: "tcp" as const,
          TargetPort,
          PublishedPort: PublishedPort || 30_000 + index,
          PublishMode: "ingress" as const,
        }),
      );
      const endpoint = { specVersion, mode: "vip" as const, virtualIps: [], ports: served };
      await ports.propose([{ type: "update", table: "service", id, set: { endpoint } }]);
    }
  }

  test.each([
    ["to an existing service", { a: [8_080], b: [] }, { a: [], b: [8_080] }],
    ["to a new service", { a: [8_080, 8_081] }, { a: [8_081], b: [8_080] }],
    ["to each other", { a: [8_080], b: [8_081] }, { a: [8_081], b: [8_080] }],
    ["in a cycle", { a: [1], b: [2], c: [3] }, { a: [2], b: [3], c: [1] }],
  ] as const)("ports move %s in one deployment", async (_how, from, to) => {
    const modelOf = (wish: Readonly<Record<string, readonly number[]>>) =>
      model({ services: Object.entries(wish).map(([name, of]) => publishing(name, ...of)) });
    await deploy(modelOf(from));
    await serveAll();
    const before = ports.rows.serviceByName("shop_a") ?? expect.unreachable();
    const made = await deploy(modelOf(to));
    for (const [name, numbers] of Object.entries(to)) {
      expect(published()[`shop_${name}`]?.[0]).toEqual([...numbers]);
    }
    const after = ports.rows.serviceByName("shop_a") ?? expect.unreachable();
    // The rollback spec is the old spec without the ports that moved to other services.
    const old = before.spec.EndpointSpec?.Ports ?? [];
    const kept: readonly number[] = to.a;
    const Ports = old.filter(({ PublishedPort = 0 }) => kept.includes(PublishedPort));
    expect([after.previousSpec, after.previousSpecVersion]).toEqual([
      { ...before.spec, EndpointSpec: { ...before.spec.EndpointSpec, Ports } },
      before.specVersion,
    ]);
    expect(after.specVersion).toBe(ports.rows.index);
    const change = made.changes.find(({ name }) => name === "shop_a");
    expect(JSON.stringify(change?.fields)).toContain(String(from.a[0]));
    await serveAll();
    expect((await deploy(modelOf(to))).isChange).toBe(false);
  });

  test("random port assignments never give one port to two services", async () => {
    const random = seededRandom(2026);
    const below = (limit: number) => Math.floor(random.next() * limit);
    for (let round = 0; round < 60; round += 1) {
      const wish = new Map(["a", "b", "c"].map((name): [string, number[]] => [name, []]));
      // Assign each port to one service or to none.
      for (const port of [1, 2, 3, 4]) wish.get(["a", "b", "c", ""][below(4)] ?? "")?.push(port);
      const services = [...wish].map(([name, of]) => publishing(name, ...of));
      await deploy(model({ services: services.slice(below(2)) }));
      // Sometimes skip the allocator, as if it had not run yet.
      if (below(3) > 0) await serveAll();
      const held = Object.values(published()).map((lists) => [...new Set(lists.flat())]);
      expect(held.flat()).toHaveLength(new Set(held.flat()).size);
    }
  });

  test("an ingress port that becomes a host port can be shared with other host-mode services", async () => {
    const onHost = (name: string) =>
      service(name, {
        EndpointSpec: { Ports: [{ TargetPort: 80, PublishedPort: 8_080, PublishMode: "host" }] },
      });
    await deploy(model({ services: [publishing("a", 8_080)] }));
    await serveAll();
    expect(refusal(model({ services: [publishing("a", 8_080), onHost("b")] }))).toContain(
      "service shop_b: port '8080' is already in use by service 'shop_a'",
    );
    await deploy(model({ services: [onHost("a"), onHost("b")] }));
    expect(published()).toMatchObject({ shop_a: [[8_080], []], shop_b: [[8_080], []] });
  });

  test("a port does not move if its service keeps it or another stack has it", async () => {
    await deploy(model({ services: [publishing("a", 8_080), publishing("b", 0)] }));
    await serveAll();
    const taken = (wish: StackModel) => expect(refusal(wish));
    taken(model({ services: [publishing("a", 8_080), publishing("b", 8_080)] })).toContain(
      "service shop_b: port '8080' is already in use by service 'shop_a'",
    );
    taken(model({ services: [publishing("a", 30_000), publishing("b", 0)] })).toContain(
      "service shop_a: port '30000' is already in use by service 'shop_b'",
    );
    taken(model({ services: [publishing("b", 8_080), publishing("c", 8_080)] })).toContain(
      "service shop_c: port '8080' is already in use by service 'shop_b'",
    );
    expect(refusal(model({ services: [publishing("c", 8_080)] }), { prune: false })).toContain(
      "service shop_c: port '8080' is already in use by service 'shop_a'",
    );
  });

  test("a concurrent service change rejects the whole proposal, and the port does not move", async () => {
    const two = (a: number, b: number) =>
      model({ services: [publishing("a", a), publishing("b", b)] });
    await deploy(two(1, 2));
    await serveAll();
    const made = plan(two(2, 1));
    await serveAll();
    const before = JSON.stringify(published());
    expect(await ports.propose(made.actions).catch(String)).toContain("out of sequence");
    expect(JSON.stringify(published())).toBe(before);
  });

  test("warns that a service cannot roll back to a port that it releases", async () => {
    const withRollback = (name: string, port: number) => {
      const made = publishing(name, port);
      return { ...made, UpdateConfig: { FailureAction: "rollback" as const } };
    };
    const two = (a: number, b: number) =>
      model({ services: [withRollback("a", a), withRollback("b", b)] });
    expect((await deploy(two(1, 2))).warnings).toEqual([]);
    expect((await deploy(two(1, 3))).warnings).toEqual([]);
    expect((await deploy(two(4, 1))).warnings).toEqual([
      expect.stringContaining("a published port moves from service shop_a to another service"),
    ]);
  });

  test("a secret's labels are updated and rolled back in place, without replacing tasks", async () => {
    const labelled = (more: Record<string, string>) =>
      model({
        services: [service("web", {}, { Secrets: [secretOf("shop_key-1")] })],
        secrets: [{ Name: "shop_key-1", Labels: { ...Labels, ...more } }],
      });
    const data = { secrets: new Map([["shop_key-1", btoa("hush")]]), configs: new Map() };
    const secret = () => ports.rows.secretByName("shop_key-1") ?? expect.unreachable();
    await deploy(labelled({ a: "1", gone: "x" }), { data });
    const before = secret();
    const made = await deploy(labelled({ a: "2" }), { data });
    expect(made.changes.filter(({ action }) => action === "update")).toEqual([
      {
        kind: "secret",
        name: "shop_key-1",
        action: "update",
        effect: "",
        fields: [
          { path: "Labels.a", from: "1", to: "2" },
          { path: "Labels.gone", from: "x" },
        ],
      },
    ]);
    const own = { [STACK_ID_LABEL]: stack().id };
    expect(secret().spec).toEqual({ ...before.spec, Labels: { ...Labels, a: "2", ...own } });
    expect((await deploy(labelled({ a: "2" }), { data })).isChange).toBe(false);
    // A rollback has no data, and needs none.
    await deploy(labelled({ a: "1", gone: "x" }), { repeats: 1 });
    expect(secret().spec).toEqual(before.spec);
  });

  test("rejects a changed template driver under the same name", async () => {
    const templated = (set: Partial<StackData>) =>
      model({ services: [], configs: [{ Name: "motd", Labels, ...set }] });
    const data = { secrets: new Map(), configs: new Map([["motd", btoa("hi")]]) };
    await deploy(templated({}), { data });
    expect(refusal(templated({ Templating: { Name: "golang" } }), { data })).toContain(
      'config motd: cannot change template_driver from "" to "golang"',
    );
  });

  test("warns about network changes that cannot be applied", async () => {
    const withNetwork = (set: Record<string, unknown>) =>
      model({
        services: [],
        networks: [{ Name: "shop_n", Driver: "overlay", Labels, ...set }],
      });
    const pool = (more: Record<string, string>) => ({
      IPAM: { Config: [{ Subnet: "10.99.7.0/24", ...more }] },
    });
    await deploy(withNetwork(pool({ Gateway: "10.99.7.1" })));
    expect(plan(withNetwork(pool({}))).warnings).toEqual([]);
    const other = withNetwork({
      ...pool({ Gateway: "10.99.7.9", IPRange: "10.99.7.128/25" }),
      Labels: { ...Labels, a: "b" },
    });
    const made = await deploy(other);
    expect([made.warnings, told(made)]).toEqual([
      [
        'network shop_n cannot be changed and keeps its settings (Labels.a is unset, but the file has "b"; Gateway is "10.99.7.1", but the file has "10.99.7.9"; IPRange is unset, but the file has "10.99.7.128/25"): to create a new network instead, give it another "name:" in the Compose file',
      ],
      ["keep network shop_n"],
    ]);
  });

  test("two new networks get different subnets", async () => {
    const networks = ["shop_a", "shop_b"].map((Name) => ({ Name, Driver: "overlay", Labels }));
    await deploy(model({ services: [], networks }));
    const subnets = networks.map(({ Name }) => ports.rows.networkByName(Name)?.subnet);
    expect(new Set(subnets).size).toBe(2);
  });

  test("stores revisions, and restores one without its secret data", async () => {
    const revision = (digest: string) =>
      model({
        services: [service("web", {}, { Secrets: [secretOf(`shop_key-${digest}`)] })],
        secrets: [{ Name: `shop_key-${digest}`, Labels }],
      });
    const dataOf = (digest: string) => ({
      data: { secrets: new Map([[`shop_key-${digest}`, btoa(digest)]]), configs: new Map() },
    });
    await deploy(revision("1"), dataOf("1"));
    await deploy(revision("2"), dataOf("2"));
    const [old] = stack().revisions;
    const back = await deploy(old?.model ?? expect.unreachable(), {
      repeats: 1,
      files: old?.files ?? [],
    });
    expect([back.revision, told(back)]).toEqual([
      3,
      ["keep network shop_default", "keep secret shop_key-1", "update service shop_web"],
    ]);
    expect(stack().revisions.map(({ number, repeats }) => [number, repeats])).toEqual([
      [1, undefined],
      [2, undefined],
      [3, 1],
    ]);
    expect(refusal(revision("9"))).toContain(
      "secret shop_key-9: the secret or config was removed after the revision that you are rolling back to",
    );
  });

  test("adopts objects created by docker stack deploy, and rejects objects of other stacks", async () => {
    await deploy(model());
    const before = stack().id;
    await ports.propose([{ type: "remove", table: "stack", id: before }]);
    const taken = await deploy(model());
    expect(told(taken)).toEqual(["update network shop_default", "keep service shop_web"]);
    expect(ports.rows.networkByName("shop_default")?.spec.Labels?.[STACK_ID_LABEL]).toBe(
      stack().id,
    );
    expect(stack().id).not.toBe(before);
    const { id, spec } = ports.rows.serviceByName("shop_web") ?? expect.unreachable();
    await ports.propose([
      { type: "update", table: "service", id, set: { spec: { ...spec, Labels: {} } } },
    ]);
    expect(refusal(model())).toContain(
      "service shop_web: an object with this name already exists and does not belong to stack shop",
    );
  });

  test("the token covers the request and the versions that it was planned from", async () => {
    await deploy(model());
    const next = model({ services: [service("web", {}, { Image: "lab:2" })] });
    const { token } = plan(next);
    expect(plan(next).token).toBe(token);
    expect(plan(model()).token).not.toBe(token);
    const { id, spec } = ports.rows.serviceByName("shop_web") ?? expect.unreachable();
    // A write by the allocator does not change the token.
    const endpoint = { specVersion: 1, mode: "vip" as const, ports: [], virtualIps: [] };
    await ports.propose([{ type: "update", table: "service", id, set: { endpoint } }]);
    expect(plan(next).token).toBe(token);
    await ports.propose([{ type: "update", table: "service", id, set: { spec } }]);
    expect(plan(next).token).not.toBe(token);
  });

  test("the token also covers the specs of new objects", () => {
    const tokens = [
      plan(model()),
      plan(model({ services: [service("web", {}, { Image: "evil" })] })),
      plan(model({ services: [service("web", {}, { Command: ["rm"] })] })),
      plan(
        model({ networks: [{ Name: "shop_default", Driver: "overlay", Internal: true, Labels }] }),
      ),
      plan(model(), { images: new Map([["shop_web", `lab@sha256:${"0".repeat(64)}`]]) }),
      plan(model(), { prune: false }),
    ].map(({ token }) => token);
    expect(new Set(tokens).size).toBe(tokens.length);
  });

  test("a moved tag creates a revision, and the previous revision keeps its digest", async () => {
    const pinned = (digit: string) => ({
      images: new Map([["shop_web", `lab@sha256:${digit.repeat(64)}`]]),
    });
    await deploy(model(), pinned("a"));
    expect((await deploy(model(), pinned("b"))).revision).toBe(2);
    const [old] = stack().revisions;
    await deploy(old?.model ?? expect.unreachable(), {
      repeats: 1,
      images: new Map(Object.entries(old?.images ?? {})),
    });
    const { spec } = ports.rows.serviceByName("shop_web") ?? expect.unreachable();
    expect(spec.TaskTemplate.ContainerSpec.Image).toContain("a".repeat(64));
  });

  test.each([
    [{ Config: [{ Subnet: "10.99.7.0/24" }] }, { Config: [{ Subnet: "10.99.7.1/24" }] }],
    [{ Config: [{ Subnet: "FD00:9::0/64" }] }, { Config: [{ Subnet: "fd00:9::/64" }] }],
    [{ Config: [{ Subnet: "10.99.7.0/24" }, { Subnet: "fd00:9::/64" }] }, {}],
    [{ Config: [{}] }, {}],
    [{}, {}],
  ])("a network with IPAM %j is the same as one with %j", async (first, second) => {
    const withIpam = (IPAM: object) =>
      model({
        networks: [{ Name: "shop_default", Driver: "overlay", EnableIPv6: true, Labels, IPAM }],
      });
    await deploy(withIpam(first));
    expect(plan(withIpam(first)).isChange).toBe(false);
    expect(refusal(withIpam(second))).toBeUndefined();
    expect(refusal(withIpam({ Config: [{ Subnet: "10.99.8.0/24" }] }))).toContain(
      "cannot change Subnets of an existing network from",
    );
  });

  test("a paused update is retried", async () => {
    await deploy(model());
    const { id } = ports.rows.serviceByName("shop_web") ?? expect.unreachable();
    const updateStatus = { state: "paused" as const, startedAtMs: 1, message: "update paused" };
    await ports.propose([{ type: "update", table: "service", id, set: { updateStatus } }]);
    const again = await deploy(model());
    expect(again.changes.at(-1)).toMatchObject({
      action: "update",
      effect: 'clears the update status "paused"',
    });
    expect(ports.rows.service(id)?.updateStatus).toBeUndefined();
    expect(plan(model()).isChange).toBe(false);
  });

  test("detects a manual change, but ignores a forced update", async () => {
    await deploy(model());
    const { id, spec } = ports.rows.serviceByName("shop_web") ?? expect.unreachable();
    const byHand = (more: object) => ({ ...spec, TaskTemplate: { ...spec.TaskTemplate, ...more } });
    await ports.propose([
      { type: "update", table: "service", id, set: { spec: byHand({ ForceUpdate: 3 }) } },
    ]);
    expect(plan(model()).isChange).toBe(false);
    await ports.propose([
      {
        type: "update",
        table: "service",
        id,
        set: { spec: byHand({ ContainerSpec: { Image: "other" } }) },
      },
    ]);
    const drifted = await deploy(model());
    expect([told(drifted).at(-1), drifted.revision]).toEqual(["update service shop_web", 1]);
  });

  test.each([
    [
      "an unknown network",
      model({ networks: [] }),
      "service shop_web: network shop_default not found",
    ],
    [
      "missing external resources",
      model({ externals: { networks: ["far"], secrets: ["s"], configs: [] } }),
      "these external resources do not exist: network far, secret s",
    ],
    [
      "a bad constraint",
      model({
        services: [
          service("web", {
            TaskTemplate: { ContainerSpec: { Image: "a" }, Placement: { Constraints: ["x"] } },
          }),
        ],
      }),
      "service shop_web: ",
    ],
    [
      "a local-scope driver",
      model({ networks: [{ Name: "shop_default", Driver: "bridge", Labels }] }),
      'network shop_default: driver "bridge" has local scope',
    ],
  ])("rejects %s and proposes nothing", (_, given, text) => {
    expect(refusal(given)).toContain(text);
  });

  test("rejects a deployment while a manager lacks stack support", () => {
    const old = makeNode("node2aaaaaaaaaaaaaaaaaaaa", "older", { role: "manager" });
    delete old.description?.knows;
    ports.put("node", old);
    expect(refusal(model())).toContain("managers older run a shoal version without stack support");
  });

  test("rejects changes to a network, or to the data of an explicitly named secret", async () => {
    const wanted = model({ secrets: [{ Name: "fixed", Labels }] });
    const data = (text: string) => ({
      data: { secrets: new Map([["fixed", btoa(text)]]), configs: new Map() },
    });
    await deploy(wanted, data("a"));
    const internal = [{ Name: "shop_default", Driver: "overlay", Internal: true, Labels }];
    expect(refusal({ ...wanted, networks: internal }, data("a"))).toContain(
      "network shop_default: cannot change Internal of an existing network from null to true",
    );
    expect(refusal(wanted, data("b"))).toContain(
      "secret fixed: cannot change the data of an existing secret or config",
    );
  });
});

test("a rollback that lacks an external resource is not called a deployment", () => {
  const given = model({ externals: { networks: [], secrets: ["s"], configs: [] } });
  expect(refusal(given, { repeats: 1 })).toContain("Cannot roll back the stack: these external");
});
