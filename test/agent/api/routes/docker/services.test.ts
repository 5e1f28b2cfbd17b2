import { afterEach, beforeEach, describe, expect, spyOn, test } from "bun:test";
import { record } from "../../../../core/inventory/fixture.ts";
import { CONNECTION_HEADER } from "../../../../../agent/api/request/caller.ts";
import { createServiceAction } from "../../../../../agent/specs/validate/service-change.ts";
import { takeoverWait, withTakeovers } from "../../../../../core/scheduler/takeover.ts";
import { nextTaskOf } from "../../../../../core/volumes/task-volumes.ts";
import { openRegistryAuth } from "../../../../../agent/platform/sealing/vault.ts";
import type { Task, TaskState } from "../../../../../core/objects/task.ts";
import { HOST_ID, INGRESS_ID, makeNode, makeTask, NET1_ID, NODE_ID } from "../../fake-ports.ts";
import golden from "../../golden/services.json" with { type: "json" };
import { type ApiLab, at, createLab, field, keyPaths, serviceSpec } from "../../lab.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

const MAPS = [".Labels"];
const stored = (id: string) => {
  const service = lab.ports.rows.service(id);
  if (!service) throw new Error(`no service ${id}`);
  return service;
};
const create = (set: Record<string, unknown>) =>
  lab.call("POST", "/services/create", serviceSpec(set));
const update = (id: string, set: Record<string, unknown>, query = "", headers = {}) =>
  lab.call(
    "POST",
    `/services/${id}/update?version=${stored(id).version}${query}`,
    serviceSpec(set),
    headers,
  );

const ports = (published: number, mode = "ingress", target = 80) => ({
  EndpointSpec: {
    Ports: [{ Protocol: "tcp", TargetPort: target, PublishedPort: published, PublishMode: mode }],
  },
});

const plugin = (PluginSpec: Record<string, unknown>, set: Record<string, unknown>) => ({
  template: { Runtime: "plugin", PluginSpec, ContainerSpec: undefined },
  ...set,
});

describe("POST /services/create", () => {
  test("stores the spec and responds with the ID", async () => {
    const answer = await create({
      template: { Networks: [{ Target: "net1", Aliases: ["www"] }] },
      ...ports(8080),
    });
    expect(answer.status).toBe(201);
    expect(answer.body).toEqual({ ID: expect.stringMatching(/^[0-9a-z]{25}$/) });
    const service = stored(field(answer.body, "ID"));
    expect(service.spec.TaskTemplate.Networks).toEqual([{ Target: NET1_ID, Aliases: ["www"] }]);
    expect(service.spec.TaskTemplate.Runtime).toBe("container");
    expect(service.specVersion).toBe(service.version);
  });

  test("moves networks from the field that was used before API 1.25", async () => {
    const id = await lab.createService({ Networks: [{ Target: "net1" }] });
    expect(stored(id).spec.Networks).toBeUndefined();
    expect(stored(id).spec.TaskTemplate.Networks).toEqual([{ Target: NET1_ID }]);
  });

  test("generates a name for an unnamed service", async () => {
    const id = await lab.createService({ Name: "" });
    expect(stored(id).spec.Name).toMatch(/^[a-z]+_[a-z]+$/);
  });

  test("keeps registry credentials and never shows them", async () => {
    const id = await lab.createService({}, { "x-registry-auth": "c2VjcmV0" });
    const auth = stored(id).spec.TaskTemplate.ContainerSpec.PullOptions?.RegistryAuth ?? "";
    expect(auth).not.toContain("c2VjcmV0");
    expect(openRegistryAuth(lab.ports.vault, auth)).toBe("c2VjcmV0");
    const service = stored(id);
    lab.ports.put("task", makeTask(service, "task1"));
    lab.ports.put("service", { ...service, previousSpec: service.spec });
    for (const path of ["/services", `/services/${id}`, "/tasks", "/tasks/task1"]) {
      const { status, text } = await lab.call("GET", path);
      expect(status).toBe(200);
      expect(text).not.toContain("c2VjcmV0");
      expect(text).not.toContain("PullOptions");
    }
    const none = await lab.createService({ Name: "none" }, { "x-registry-auth": "e30=" });
    expect(stored(none).spec.TaskTemplate.ContainerSpec.PullOptions).toBeUndefined();
  });

  test("drops zero values as Go does, so that equivalent requests give equal specs", async () => {
    const one = await lab.createService({ Name: "one" });
    const two = await lab.createService({
      Name: "two",
      container: { TTY: false, Env: [], Labels: {}, Hostname: "", Args: null, Isolation: "" },
      template: { Resources: { Limits: { NanoCPUs: 0 }, Reservations: {} }, Runtime: "" },
    });
    expect(stored(two).spec.TaskTemplate).toEqual(stored(one).spec.TaskTemplate);
  });

  const secret = (name: string, target: string, id = "s1") => ({
    SecretID: id,
    SecretName: name,
    File: { Name: target, UID: "0", GID: "0", Mode: 292 },
  });
  const refusals: [string, Record<string, unknown>, number, string][] = [
    ["a bad name", { Name: "a b" }, 400, "name must be valid as a DNS name component"],
    ["a long name", { Name: "a".repeat(64) }, 400, "name must be 63 characters or fewer"],
    [
      "no image",
      { container: { Image: "" } },
      400,
      "ContainerSpec: image reference must be provided",
    ],
    [
      "a bad image",
      { container: { Image: "Bad Image" } },
      400,
      'ContainerSpec: "Bad Image" is not a valid repository/tag',
    ],
    [
      "a bad constraint",
      { template: { Placement: { Constraints: ["node.role=worker"] } } },
      400,
      "constraint expected one operator from ==, !=",
    ],
    [
      "little cpu",
      { template: { Resources: { Limits: { NanoCPUs: 1000 } } } },
      400,
      "invalid cpu value 0.000001: Must be at least 0.001",
    ],
    [
      "little memory",
      { template: { Resources: { Reservations: { MemoryBytes: 1024 } } } },
      400,
      "invalid memory value 1024: Must be at least 4MiB",
    ],
    [
      "a negative delay",
      { template: { RestartPolicy: { Delay: -1 } } },
      400,
      "TaskSpec: restart-delay cannot be negative",
    ],
    [
      "a failure ratio above one",
      { UpdateConfig: { MaxFailureRatio: 1.5 } },
      400,
      "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1",
    ],
    [
      "a quick health check",
      { container: { Healthcheck: { Interval: 1000 } } },
      400,
      "ContainerSpec: Interval in HealthConfig cannot be less than 1ms",
    ],
    [
      "two mounts in one place",
      {
        container: {
          Mounts: [
            { Type: "volume", Source: "a", Target: "/d" },
            { Type: "volume", Source: "b", Target: "/d" },
          ],
        },
      },
      400,
      "ContainerSpec: duplicate mount point: /d",
    ],
    [
      "an unknown kind of mount",
      { container: { Mounts: [{ Type: "magic", Target: "/d" }] } },
      400,
      'invalid MountType: "magic"',
    ],
    [
      "dnsrr with an ingress port",
      { EndpointSpec: { Mode: "dnsrr", Ports: [{ TargetPort: 80, PublishedPort: 80 }] } },
      400,
      "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
    ],
    [
      "a port twice",
      {
        EndpointSpec: {
          Ports: [
            { TargetPort: 80, PublishedPort: 90 },
            { TargetPort: 81, PublishedPort: 90, Protocol: "tcp" },
          ],
        },
      },
      400,
      "EndpointSpec: duplicate published ports provided",
    ],
    [
      "an unknown network",
      { template: { Networks: [{ Target: "no" }] } },
      404,
      "network no not found",
    ],
    [
      "a network of this node",
      { template: { Networks: [{ Target: "bridge" }] } },
      403,
      "The network bridge cannot be used with services.",
    ],
    [
      "the ingress network",
      { template: { Networks: [{ Target: "ingress" }] } },
      400,
      'Service cannot be explicitly attached to the ingress network "ingress"',
    ],
    [
      "a network twice",
      { template: { Networks: [{ Target: "net1" }, { Target: NET1_ID }] } },
      400,
      'network "net1" is listed twice',
    ],
    [
      "host beside another network",
      { template: { Networks: [{ Target: "host" }, { Target: "net1" }] } },
      400,
      'network "host" cannot be combined with other networks',
    ],
    [
      "a secret that is not there",
      { container: { Secrets: [secret("db", "db")] } },
      400,
      "secret not found: db",
    ],
    [
      "two secrets in one file",
      { container: { Secrets: [secret("a", "f"), secret("b", "f", "s2")] } },
      400,
      "secret references 'a' and 'b' have a conflicting target: 'f'",
    ],
    [
      "a config without a target",
      { container: { Configs: [{ ConfigID: "c", ConfigName: "c" }] } },
      400,
      "invalid Config: either File or Runtime should be set",
    ],
    [
      "two modes",
      { Mode: { Global: {}, Replicated: {} } },
      400,
      "must specify only one service mode",
    ],
    ["a job that is global too", { Mode: { GlobalJob: {}, Global: {} } }, 400, "must specify only"],
    [
      "a job with an update config",
      { Mode: { ReplicatedJob: {} }, UpdateConfig: { Parallelism: 1 } },
      400,
      "rpc error: code = InvalidArgument desc = Jobs may not have an update config",
    ],
    [
      "a job with a rollback config",
      { Mode: { GlobalJob: {} }, RollbackConfig: { Parallelism: 1 } },
      400,
      "rpc error: code = InvalidArgument desc = Jobs may not have a rollback config",
    ],
    [
      "a job of less than nothing",
      { Mode: { ReplicatedJob: { TotalCompletions: -1 } } },
      400,
      "invalid value for Mode.ReplicatedJob.TotalCompletions",
    ],
    [
      "a plugin that is none",
      { template: { Runtime: "plugin" }, Mode: { Global: {} } },
      400,
      "mismatched Runtime and *Spec fields",
    ],
    ["a plugin with replicas", plugin({ remote: "lab" }, {}), 400, "must not use replicated mode"],
    [
      "a plugin as a job",
      plugin({ remote: "lab" }, { Mode: { GlobalJob: {} } }),
      400,
      "cannot be a job",
    ],
    ["a plugin from nowhere", plugin({ name: "x" }, { Mode: {} }), 400, "remote must be provided"],
    [
      "a plugin with ports",
      plugin({ remote: "lab" }, { Mode: { Global: {} }, ...ports(8080) }),
      400,
      "a plugin service cannot publish ports",
    ],
    [
      "a container that is a plugin too",
      { template: { PluginSpec: { remote: "lab" } } },
      400,
      "mismatched Runtime and *Spec fields",
    ],
  ];
  test.each(refusals)("rejects %s", async (_what, set, status, message) => {
    const answer = await create(set);
    expect(field(answer.body, "message")).toContain(message);
    expect(answer.status).toBe(status);
    expect(lab.ports.proposed).toEqual([]);
  });

  test("rejects names and ports that are taken", async () => {
    const id = await lab.createService({ ...ports(8080) });
    const name = await create({});
    expect([name.status, name.body]).toEqual([
      409,
      {
        message:
          "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service web already exists",
      },
    ]);
    const port = await create({ Name: "other", ...ports(8080, "host") });
    expect([port.status, port.body]).toEqual([
      400,
      {
        message: `rpc error: code = InvalidArgument desc = port '8080' is already in use by service 'web' (${id}) as an ingress port`,
      },
    ]);
    await lab.createService({ Name: "h1", ...ports(9090, "host") });
    await lab.createService({ Name: "h2", ...ports(9090, "host") });
    const ingress = await create({ Name: "h3", ...ports(9090) });
    expect(field(ingress.body, "message")).toContain("as a host-published port");
  });

  test("a plugin service is global, and is rendered as in Swarm", async () => {
    const PluginPrivilege = [{ Name: "network", Value: ["host"] }];
    const given = { Name: "d", Remote: "lab:1", Disabled: false, PluginPrivilege, Env: ["A=1"] };
    const id = await lab.createService(plugin(given, { Mode: {} }));
    const { body } = await lab.call("GET", `/services/${id}?insertDefaults=true`);
    const shown = at(at(body, "Spec"), "TaskTemplate");
    expect(shown).toMatchObject({
      Runtime: "plugin",
      PluginSpec: {
        name: "d",
        remote: "lab:1",
        privileges: [{ name: "network", value: ["host"] }],
        env: ["A=1"],
      },
    });
    // Some clients read ContainerSpec without checking that it exists.
    expect(at(shown, "ContainerSpec")).toEqual({ Image: "lab:1" });
    expect(at(at(body, "Spec"), "Mode")).toEqual({ Global: {} });
    const listed = await lab.call("GET", '/services?filters={"runtime":["plugin"]}');
    expect(listed.body).toHaveLength(1);
  });

  test("accepts the host network by name", async () => {
    const id = await lab.createService({ template: { Networks: [{ Target: "host" }] } });
    expect(stored(id).spec.TaskTemplate.Networks).toEqual([{ Target: HOST_ID }]);
  });

  test.each([
    "busybox",
    "busybox:1.2-x_y",
    "library/busybox",
    "localhost:5000/a/b:tag",
    "reg.example.com/a@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
    "a__b/c--d.e",
  ])("accepts image %s", async (Image) => {
    await lab.createService({ container: { Image } });
  });
});

describe("POST /services/{id}/update", () => {
  test("keeps the previous spec and clears the previous update status", async () => {
    const id = await lab.createService({});
    lab.ports.put("service", {
      ...stored(id),
      updateStatus: { state: "paused", startedAtMs: 1, message: "" },
    });
    const before = stored(id);
    const answer = await update(id, { container: { Image: "busybox:2" } });
    expect([answer.status, answer.body]).toEqual([200, { Warnings: null }]);
    expect(stored(id).spec.TaskTemplate.ContainerSpec.Image).toBe("busybox:2");
    expect(stored(id).previousSpec).toEqual(before.spec);
    expect(stored(id).previousSpecVersion).toBe(before.specVersion);
    expect(stored(id).specVersion).toBe(stored(id).version);
    expect(stored(id).updateStatus).toBeUndefined();
  });

  test("rolls back to the previous spec, and forward again", async () => {
    const id = await lab.createService({});
    await update(id, { container: { Image: "busybox:2" } });
    const image = () => stored(id).spec.TaskTemplate.ContainerSpec.Image;
    await update(id, { Name: "ignored" }, "&rollback=previous");
    expect(image()).toBe("busybox:latest");
    expect(stored(id).updateStatus).toEqual({
      state: "rollback_started",
      startedAtMs: expect.any(Number),
      message: "manually requested rollback",
      isManual: true,
    });
    await update(id, {}, "&rollback=previous");
    expect(image()).toBe("busybox:2");
  });

  test("rejects a rollback without a previous spec", async () => {
    const id = await lab.createService({});
    const answer = await update(id, {}, "&rollback=previous");
    expect([answer.status, field(answer.body, "message")]).toEqual([
      400,
      `rpc error: code = FailedPrecondition desc = service ${id} does not have a previous spec`,
    ]);
  });

  test.each([
    [{ Name: "other" }, "", 501, "renaming services is not supported"],
    [{ Mode: { Global: {} } }, "", 501, "service mode change is not allowed"],
    [{}, "&rollback=next", 400, "unrecognized rollback option next"],
    [{}, "&registryAuthFrom=thin-air", 400, "unsupported registryAuthFrom value: thin-air"],
    [{}, "&registryAuthFrom=previous-spec", 400, "service does not have a previous spec"],
    [{ container: { Image: "" } }, "", 400, "image reference must be provided"],
  ])("with %j %s is rejected", async (set, query, status, message) => {
    const id = await lab.createService({});
    const answer = await update(id, set, query);
    expect(answer.status).toBe(status);
    expect(field(answer.body, "message")).toContain(message);
  });

  test("rejects stale and malformed versions, and unknown services", async () => {
    const id = await lab.createService({});
    const call = (path: string) => lab.call("POST", path, serviceSpec());
    const stale = await call(`/services/${id}/update?version=1`);
    expect([stale.status, field(stale.body, "message")]).toEqual([
      500,
      "rpc error: code = Unknown desc = update out of sequence",
    ]);
    expect((await call(`/services/${id}/update?version=-1`)).text).toContain(
      "invalid service version '-1': strconv.ParseUint",
    );
    const unknown = await call("/services/nope/update?version=1");
    expect([unknown.status, unknown.body]).toEqual([404, { message: "service nope not found" }]);
  });

  test("does not conflict with the service's own published port", async () => {
    const id = await lab.createService({ ...ports(8080) });
    expect((await update(id, { ...ports(8080, "host") })).status).toBe(200);
  });

  test("takes credentials from the header, or else from the spec in registryAuthFrom", async () => {
    const auth = (id: string) => {
      const { PullOptions } = stored(id).spec.TaskTemplate.ContainerSpec;
      return openRegistryAuth(lab.ports.vault, PullOptions?.RegistryAuth ?? "");
    };
    const id = await lab.createService({}, { "x-registry-auth": "first" });
    await update(id, {});
    expect(auth(id)).toBe("first");
    await update(id, {}, "", { "x-registry-auth": "second" });
    expect(auth(id)).toBe("second");
    const sealed = () => stored(id).spec.TaskTemplate.ContainerSpec.PullOptions;
    const before = sealed();
    await update(id, {}, "", { "x-registry-auth": "second" });
    expect(sealed()).toEqual(before ?? { RegistryAuth: "" });
    await update(id, {}, "", { "x-registry-auth": "first" });
    await update(id, {}, "", { "x-registry-auth": "second" });
    await update(id, {}, "&registryAuthFrom=previous-spec");
    expect(auth(id)).toBe("first");
  });

  test("rejects invalid labels and generic resources", async () => {
    const labels = [
      [{ "shoal.update.progress-deadline": "soon" }, '"soon" is not a duration'],
      [{ "shoal.drain": "2h" }, '"2h" is not a duration of at most 1h'],
      [{ "shoal.publish.8080": "dsr" }, '"dsr" is not a valid policy'],
      [{ "shoal.publishes": "local" }, "did you mean shoal.publish?"],
      [{ "shoal.stateful": "yes" }, '"yes" is not valid: use true'],
      [{ "shoal.statefull": "true" }, "did you mean shoal.stateful?"],
      [
        { "shoal.depends-on": "db:soon" },
        'label shoal.depends-on: "soon" is not a valid condition: use',
      ],
      [{ "shoal.depend-on": "db" }, "did you mean shoal.depends-on?"],
    ] as const;
    for (const [label, why] of labels) {
      expect((await create({ Labels: label })).body).toEqual({
        message: expect.stringContaining(why),
      });
    }
    await create({ Name: "kept-2" });
    const named = { Name: "kept", Labels: { "shoal.stateful": "true" } };
    expect((await create(named)).body).toEqual({
      message: expect.stringContaining("a slot name would conflict with service kept-2"),
    });
    const first = await lab.createService({
      Name: "first",
      Labels: { "shoal.depends-on": "second" },
    });
    const second = { Name: "second", Labels: { "shoal.depends-on": "first:healthy" } };
    expect((await create(second)).body).toEqual({
      message: expect.stringContaining("second waits for first waits for second, so none"),
    });
    // A rollback cannot create a cycle either, even if the old spec was valid when it was set.
    await update(first, { Name: "first" });
    await create(second);
    expect((await update(first, {}, "&rollback=previous")).body).toEqual({
      message: expect.stringContaining("first waits for second waits for first"),
    });
    const GenericResources = [{ DiscreteResourceSpec: { Value: 1 } }];
    const template = { Resources: { Reservations: { GenericResources } } };
    expect(await create({ template })).toMatchObject({
      status: 400,
      body: { message: expect.stringContaining("invalid generic resource reservation") },
    });
  });
});

describe("jobs", () => {
  const replicatedJob = (ReplicatedJob: Record<string, number>) => ({ Mode: { ReplicatedJob } });
  const runOf = (id: string) => stored(id).jobStatus?.iteration;

  test.each([
    [{}, { MaxConcurrent: 1, TotalCompletions: 1 }],
    [{ MaxConcurrent: 3 }, { MaxConcurrent: 3, TotalCompletions: 3 }],
    [{ TotalCompletions: 4 }, { MaxConcurrent: 1, TotalCompletions: 4 }],
    [
      { MaxConcurrent: 0, TotalCompletions: 2 },
      { MaxConcurrent: 0, TotalCompletions: 2 },
    ],
  ])("with %j are stored as %j", async (given, kept) => {
    const id = await lab.createService(replicatedJob(given));
    expect(stored(id).spec.Mode).toEqual({ ReplicatedJob: kept });
    expect(runOf(id)).toBe(0);
    const { body } = await lab.call("GET", `/services/${id}`);
    expect(at(body, "JobStatus")).toEqual({
      JobIteration: {},
      LastExecution: expect.stringMatching(/^20\d\d-.*Z$/),
    });
  });

  test("with a schedule run on update only if the update is forced", async () => {
    const mode = { Mode: { GlobalJob: {} }, Labels: { "shoal.schedule": "0 3 * * *" } };
    const { body } = await create({ Name: "nightly", ...mode });
    expect(body).toEqual({
      ID: expect.any(String),
      Warnings: [
        expect.stringMatching(
          /^nightly first runs at 20\d\d-\d\d-\d\dT03:00:00Z \(label shoal\.schedule\); without --detach the client waits until then$/,
        ),
      ],
    });
    const id = field(body, "ID");
    await update(id, { Name: "nightly", ...mode, container: { Image: "busybox:2" } });
    await update(id, { Name: "nightly", ...mode }, "&rollback=previous");
    expect(runOf(id)).toBe(0);
    await update(id, { Name: "nightly", ...mode, template: { ForceUpdate: 1 } });
    expect(runOf(id)).toBe(1);
    // Without a schedule it behaves like any other job.
    await update(id, { Name: "nightly", ...mode, Labels: {}, template: { ForceUpdate: 1 } });
    expect(runOf(id)).toBe(2);
    const soon = { Name: "soon", ...mode, Labels: { "shoal.schedule": "soon" } };
    expect((await create(soon)).body).toEqual({
      message: expect.stringContaining(
        "label shoal.schedule: the cron expression has 1 fields: use five",
      ),
    });
  });

  test("run again with every update and rollback, without an update status", async () => {
    const mode = { Mode: { GlobalJob: {} } };
    const id = await lab.createService(mode);
    await update(id, mode);
    expect(runOf(id)).toBe(1);
    await update(id, {}, "&rollback=previous");
    expect([runOf(id), stored(id).updateStatus]).toEqual([2, undefined]);
    const { body } = await lab.call("GET", `/services/${id}?insertDefaults=true`);
    expect(at(body, "JobStatus", "JobIteration")).toEqual({ Index: 2 });
    // The inspected spec must be valid as an update.
    expect(at(body, "Spec", "UpdateConfig")).toBeUndefined();
    expect(at(body, "Spec", "RollbackConfig")).toBeUndefined();
    const other = await update(id, { Mode: { Global: {} } });
    expect([other.status, field(other.body, "message")]).toEqual([
      501,
      "rpc error: code = Unimplemented desc = service mode change is not allowed",
    ]);
  });

  test("are counted by the slots of the latest run", async () => {
    const id = await lab.createService(replicatedJob({ MaxConcurrent: 2, TotalCompletions: 5 }));
    const everywhere = await lab.createService({ Name: "all", Mode: { GlobalJob: {} } });
    const put = (service: string, name: string, state: TaskState, set: Partial<Task> = {}) =>
      lab.ports.put(
        "task",
        makeTask(stored(service), name, {
          desiredState: state === "failed" ? "shutdown" : "complete",
          status: { state, atMs: 1, message: "" },
          jobIteration: 0,
          ...set,
        }),
      );
    put(id, "a1", "complete");
    put(id, "a2", "complete", { desiredState: "shutdown" });
    put(id, "b1", "failed", { slot: 2 });
    put(id, "b2", "running", { slot: 2 });
    put(id, "c1", "running", { slot: 3, jobIteration: 7, desiredState: "remove" });
    put(everywhere, "g1", "complete", { slot: 0, nodeId: "n1" });
    put(everywhere, "g2", "failed", { slot: 0, nodeId: "n2" });
    put(everywhere, "g3", "running", { slot: 0, nodeId: "n3" });
    const { body } = await lab.call("GET", "/services?status=true");
    const counts = new Map(
      Array.isArray(body)
        ? body.map((one) => [field(one, "Spec", "Name"), at(one, "ServiceStatus")])
        : [],
    );
    expect(counts.get("web")).toEqual({ RunningTasks: 1, DesiredTasks: 2, CompletedTasks: 1 });
    expect(counts.get("all")).toEqual({ RunningTasks: 1, DesiredTasks: 2, CompletedTasks: 1 });
  });
});

describe("validation of settings that cannot start or have no effect", () => {
  const mounts = (...Mounts: Record<string, unknown>[]) => ({ container: { Mounts } });
  const volume = (Target: string, Source = "data") => ({ Type: "volume", Source, Target });
  const limits = (Limits: Record<string, unknown>) => ({ template: { Resources: { Limits } } });
  const container = (set: Record<string, unknown>) => ({ container: set });
  const impossible: [Record<string, unknown>, string][] = [
    [mounts(volume("/foo"), volume("/foo/", "other")), "/foo/ is the same as /foo"],
    [mounts(volume("/a//b"), volume("/a/c/../b", "other")), "/a/c/../b is the same as /a//b"],
    [mounts(volume("foo")), 'invalid mount target "foo": must be an absolute path, such as /foo'],
    [mounts(volume("/a/..")), "cannot mount over the container's root"],
    [mounts({ Type: "bind", Source: "data", Target: "/a" }), "use type=volume"],
    [mounts(volume("/a", "/srv/data")), "use type=bind"],
    [mounts({ Type: "tmpfs", Target: "/a", TmpfsOptions: { SizeBytes: -1 } }), "tmpfs size -1"],
    [limits({ MemoryBytes: 5_000_000 }), "invalid memory limit 5000000: "],
    [container({ Env: [`A=${"x".repeat(131_070)}`] }), "variable A: it has 131072 bytes"],
    [container({ Args: ["sh", "-c", "x".repeat(131_072)] }), "it has 131072 bytes"],
    [container({ Env: ["=x"] }), "the name is empty"],
    [container({ Env: ["A=secret\0"] }), "environment variable A: contains a NUL byte"],
    [container({ Dir: "app" }), 'invalid working directory "app"'],
    [container({ Hostname: "h".repeat(65) }), "it has 65 characters, more than the limit of 64"],
    [container({ StopSignal: "SIGNOPE" }), 'invalid stop signal "SIGNOPE"'],
    [container({ Healthcheck: { Test: ["curl", "x"] } }), "CMD, CMD-SHELL or NONE"],
    [container({ Ulimits: [{ Name: "nofile", Soft: 9, Hard: 3 }] }), "soft limit 9 exceeds"],
    [container({ Hosts: ["db 10.0.0.1"] }), '"db" is not an IP address'],
    [
      container({ Env: [`A=${"x".repeat(1_600_000)}`] }),
      "(1600006 in its environment), more than the limit of 1572864",
    ],
    [{ Labels: { a: "x".repeat(1_600_000) } }, "in its labels"],
  ];
  test.each(impossible)("rejects %.80j", async (set, why) => {
    const answer = await create(set);
    expect(field(answer.body, "message")).toContain(why);
    expect(answer.status).toBe(400);
    expect(lab.ports.rows.services()).toHaveLength(0);
  });

  const GenericResources = [{ NamedResourceSpec: { Kind: "gpu", Value: "a" } }];
  test.each([
    [limits({ NanoCPUs: 4_000_000 }), "CPU limit 0.004 is below the kernel's minimum"],
    [
      mounts({ Type: "tmpfs", Source: "x", Target: "/a" }),
      "source of tmpfs mount /a has no effect",
    ],
    [
      { template: { Resources: { Reservations: { GenericResources } } } },
      'name "a" of generic resource gpu',
    ],
  ])("accepts %j with a warning", async (set, warning) => {
    const { status, body } = await create(set);
    expect([status, at(body, "Warnings")]).toEqual([201, [expect.stringContaining(warning)]]);
  });

  test("accepts settings that can start", async () => {
    const answer = await create({
      ...limits({ NanoCPUs: 10_000_000, MemoryBytes: 6 * 2 ** 20 }),
      container: {
        Env: ["A=", "B", `C=${"x".repeat(100_000)}`],
        Mounts: [volume("/{{.Task.Slot}}"), volume("/{{.Task.Slot}}/a", "{{.Service.Name}}-/x")],
        StopSignal: "rtmin+3",
        Hosts: ["db:10.0.0.1", "10.0.0.1 db", "host-gateway up", "fe80::1 six"],
        Ulimits: [{ Name: "nofile", Soft: 3, Hard: -1 }],
        Hostname: `{{.Service.Name}}${"-".repeat(70)}`,
      },
    });
    expect(answer.status).toBe(201);
    expect(answer.body).toMatchObject({ Warnings: [expect.stringContaining('"db:10.0.0.1"')] });
  });

  const pointless: [Record<string, unknown>, string][] = [
    [
      { template: { RestartPolicy: { MaxAttempts: 3, Delay: 5e9, Window: 10e9 } } },
      "restart-max-attempts is never reached: 3 attempts take at least 15s, but restart-window is 10s",
    ],
    [
      container({ Sysctls: { "vm.max_map_count": "262144" } }),
      "sysctl vm.max_map_count applies to the whole host",
    ],
    [limits({ NanoCPUs: 64e9 }), "no node has 64 CPUs (the largest has 2)"],
    [
      container({ Healthcheck: { Test: ["CMD", "true"], StartInterval: 1e9 } }),
      "start interval has no effect without a start period",
    ],
    [
      container({ Healthcheck: { Test: ["CMD", "true"], StartInterval: 1e9, StartPeriod: 9e9 } }),
      "start interval needs Docker Engine 25; 1 node has an older engine",
    ],
  ];
  test.each(pointless)("warns about %.80j", async (set, warning) => {
    const answer = await create(set);
    expect(answer.status).toBe(201);
    expect(at(answer.body, "Warnings", 0)).toContain(warning);
    const changed = await update(field(answer.body, "ID"), set);
    expect(at(changed.body, "Warnings", 0)).toContain(warning);
  });
});

describe("GET /services", () => {
  test("has the same keys as Swarm's response", async () => {
    const id = await lab.createService({
      template: { Networks: [{ Target: "net1" }] },
      container: { Args: ["sleep", "1000"] },
      ...ports(8080),
    });
    await update(id, {
      template: { Networks: [{ Target: "net1" }] },
      container: { Args: ["sleep", "1000"] },
      ...ports(8080),
    });
    const service = stored(id);
    const updateConfig = {
      Parallelism: 0,
      FailureAction: "pause",
      Monitor: 1_000_000_000,
      MaxFailureRatio: 0,
      Order: "stop-first",
    } as const;
    lab.ports.put("service", {
      ...service,
      spec: {
        ...service.spec,
        EndpointSpec: {
          Mode: "vip",
          Ports: [{ TargetPort: 80, Protocol: "tcp", PublishedPort: 8080, PublishMode: "ingress" }],
        },
      },
      previousSpec: {
        ...service.spec,
        UpdateConfig: updateConfig,
        EndpointSpec: { Mode: "vip", ...service.spec.EndpointSpec },
      },
      endpoint: {
        specVersion: service.specVersion,
        mode: "vip",
        ports: [{ Protocol: "tcp", TargetPort: 80, PublishedPort: 8080, PublishMode: "ingress" }],
        virtualIps: [
          { networkId: INGRESS_ID, address: "10.0.0.3" },
          { networkId: NET1_ID, address: "10.0.1.2" },
        ],
      },
      updateStatus: {
        state: "rollback_completed",
        startedAtMs: 1,
        completedAtMs: 2,
        message: "rollback completed",
      },
    });
    const { body } = await lab.call("GET", "/services?status=true");
    expect([...keyPaths(at(body, 0), MAPS)].sort()).toEqual([...keyPaths(golden[0], MAPS)].sort());
    expect(at(body, 0, "Endpoint", "VirtualIPs")).toEqual([
      { NetworkID: INGRESS_ID, Addr: "10.0.0.3/24" },
      { NetworkID: NET1_ID, Addr: "10.0.1.2/24" },
    ]);
    expect(at(body, 0, "UpdateStatus", "CompletedAt")).toBe("1970-01-01T00:00:00.002Z");
  });

  test("counts tasks with status=true only", async () => {
    const id = await lab.createService({});
    const service = stored(id);
    lab.ports.put("task", makeTask(service, "t1"));
    lab.ports.put("task", makeTask(service, "t2", { desiredState: "shutdown" }));
    const status = { state: "starting" as const, atMs: 1, message: "" };
    lab.ports.put("task", makeTask(service, "t3", { status }));
    const global = await lab.createService({ Name: "all", Mode: { Global: {} } });
    lab.ports.put("task", makeTask(stored(global), "t4", { slot: 0 }));
    const { body } = await lab.call("GET", "/services?status=true");
    const counts = new Map(
      Array.isArray(body)
        ? body.map((one) => [field(one, "Spec", "Name"), at(one, "ServiceStatus")])
        : [],
    );
    expect(counts.get("web")).toEqual({ RunningTasks: 1, DesiredTasks: 2, CompletedTasks: 0 });
    expect(counts.get("all")).toEqual({ RunningTasks: 1, DesiredTasks: 1, CompletedTasks: 0 });
    expect((await lab.call("GET", "/services")).text).not.toContain("ServiceStatus");
  });

  test("a global service's desired count includes nodes that stopped restarting its task", async () => {
    const all = stored(await lab.createService({ Name: "all", Mode: { Global: {} } }));
    const put = (nodeId: string, set: Partial<Task>) =>
      lab.ports.put("task", makeTask(all, `t-${nodeId}`, { slot: 0, nodeId, ...set }));
    put(NODE_ID, {});
    const gone = (state: TaskState) => ({
      desiredState: "shutdown" as const,
      status: { state, atMs: 1, message: "" },
    });
    for (const [id, set] of [
      ["node2", {}],
      ["node3", {}],
      // A drained node should have no task.
      ["node4", { spec: { Labels: {}, Role: "worker", Availability: "drain" } as const }],
    ] as const) {
      lab.ports.put("node", makeNode(id, id, set));
      put(id, gone(id === "node3" ? "rejected" : "failed"));
    }
    const { body } = await lab.call("GET", "/services?status=true");
    expect(at(body, 0, "ServiceStatus")).toMatchObject({ RunningTasks: 1, DesiredTasks: 3 });
  });

  test.each([
    [{}, ["all", "web"]],
    [{ name: ["we"] }, ["web"]],
    [{ mode: ["global"] }, ["all"]],
    [{ mode: ["global-job"] }, []],
    [{ label: ["x"] }, ["web"]],
    [{ label: ["x=1"] }, ["web"]],
    [{ label: ["x=1", "y"] }, []],
    [{ runtime: ["plugin"] }, []],
    [{ id: ["nope"] }, []],
  ])("filters by %j", async (filters, wanted) => {
    await lab.createService({ Labels: { x: "1" } });
    await lab.createService({ Name: "all", Mode: { Global: {} } });
    const path = `/services?filters=${encodeURIComponent(JSON.stringify(filters))}`;
    const { body } = await lab.call("GET", path);
    const names = Array.isArray(body) ? body.map((one) => field(one, "Spec", "Name")) : [];
    expect(names.sort()).toEqual(wanted);
  });

  test("inserts defaults on request, without storing them", async () => {
    const id = await lab.createService({ UpdateConfig: { Parallelism: 2 } });
    const plain = await lab.call("GET", `/services/${id}?insertDefaults=false`);
    expect(at(plain.body, "Spec", "RollbackConfig")).toBeUndefined();
    const full = await lab.call("GET", "/services/web?insertDefaults=true");
    const restart = { Condition: "any", Delay: 5_000_000_000, MaxAttempts: 0 };
    expect(at(full.body, "Spec", "TaskTemplate", "RestartPolicy")).toEqual(restart);
    expect(at(full.body, "Spec", "UpdateConfig")).toEqual({
      Parallelism: 2,
      FailureAction: "pause",
      Monitor: 5_000_000_000,
      MaxFailureRatio: 0,
      Order: "stop-first",
    });
    expect(at(full.body, "Spec", "RollbackConfig", "Parallelism")).toBe(1);
    expect(stored(id).spec.RollbackConfig).toBeUndefined();
  });
});

describe("DELETE /services/{id}", () => {
  test("removes by name", async () => {
    const id = await lab.createService({});
    const answer = await lab.call("DELETE", "/services/web");
    expect([answer.status, answer.text]).toEqual([200, ""]);
    expect(lab.ports.rows.service(id)).toBeUndefined();
    expect((await lab.call("DELETE", "/services/web")).status).toBe(404);
  });
});

describe("the requests of docker stack deploy", () => {
  const filters = encodeURIComponent('{"label":{"com.docker.stack.namespace=shop":true}}');
  const list = (query = "") => lab.call("GET", `/services?filters=${filters}${query}`);
  const begin = async () => {
    await lab.call("GET", `/networks?filters=${filters}`);
    await list();
  };
  const specOf = (Name: string, Source = "data") => ({
    Name,
    Labels: { "com.docker.stack.namespace": "shop" },
    container: { Mounts: [{ Type: "volume", Source, Target: "/data" }] },
  });
  const add = async (name: string, volume?: string) =>
    field((await create(specOf(name, volume))).body, "ID");

  test("record the writers of an added volume that are still to be sent", async () => {
    const [db, pg] = [await add("db"), await add("pg", "spare")];
    await begin();
    const { body } = await update(pg, specOf("pg"));
    expect(at(body, "Warnings")).toContainEqual(expect.stringContaining("pg starts once db has"));
    const waits = [{ serviceId: db, volumes: ["data"] }];
    expect(stored(pg).takeovers).toMatchObject(waits);
    expect(stored(await add("third")).takeovers).toMatchObject(waits);
  });

  test("are refused if a renamed stack would write beside its stateful former self", async () => {
    const db = (stack: string, volume: string) => ({
      ...specOf(`${stack}_db`, volume),
      Labels: { "com.docker.stack.namespace": stack, "shoal.stateful": "true" },
    });
    const twin = "at the same time as old_db";
    const old = field((await create(db("old", "spare"))).body, "ID");
    const next = field((await create(db("new", "data"))).body, "ID");
    expect((await create(db("third", "spare"))).text).toContain(twin);
    expect((await update(next, db("new", "spare"))).text).toContain(twin);
    await update(old, db("old", "other"));
    expect((await update(next, db("new", "spare"))).status).toBe(200);
    const rollback = await update(old, db("old", "other"), "&rollback=previous");
    expect(rollback.text).toContain("at the same time as new_db");
  });

  test("are refused too if the stack's other name is committed meanwhile", async () => {
    const db = (stack: string) => ({
      ...specOf(`${stack}_db`),
      Labels: { "com.docker.stack.namespace": stack, "shoal.stateful": "true" },
    });
    const id = field((await create(db("old"))).body, "ID");
    const { spec } = stored(id);
    await lab.call("DELETE", `/services/${id}`);
    const { propose, rows } = lab.ports;
    spyOn(lab.ports, "propose").mockImplementationOnce(async (...args) => {
      await propose([createServiceAction(rows, id, spec, 1)]);
      return propose(...args);
    });
    expect((await create(db("new"))).text).toContain("at the same time as old_db");
  });

  test("are followed by a wait if a rollback returns to a volume that a database has now", async () => {
    const db = await add("db");
    await update(db, specOf("db", "other"));
    const { Labels, ...spec } = specOf("pg");
    const pg = await create({ ...spec, Labels: { ...Labels, "shoal.stateful": "true" } });
    const { body } = await update(db, specOf("db"), "&rollback=previous");
    expect(at(body, "Warnings")).toEqual([expect.stringContaining("db starts once pg has")]);
    expect(stored(db).takeovers).toMatchObject([{ serviceId: field(pg.body, "ID") }]);
  });

  test("record none that has been sent, even while someone watches the stack", async () => {
    const db = await add("db");
    await begin();
    await update(db, specOf("db"));
    await list("&status=true");
    await list();
    expect(stored(await add("pg")).takeovers).toBeUndefined();
  });

  test("are told from updates by hand, which end no wait", async () => {
    const db = await add("db");
    await begin();
    const pg = await add("pg");
    const byHand = async (id: string, name: string) => {
      await lab.call("GET", `/services/${id}`);
      await update(id, specOf(name));
    };
    const waits = [{ specVersion: stored(db).specVersion }];
    await begin();
    await update(db, specOf("db"));
    await byHand(pg, "pg");
    expect(stored(pg).takeovers).toMatchObject(waits);
    expect([{ specVersion: stored(db).sentSpecVersion }]).toEqual(waits);
    await begin();
    await byHand(db, "db");
    expect([{ specVersion: stored(db).sentSpecVersion }]).toEqual(waits);
  });

  test.each(["db pg", "pg db"])(
    "of two commands at once do not ask to share a volume (%s)",
    async (order) => {
      const db = await add("db");
      for (const path of ["networks", "networks", "services", "services"])
        await lab.call("GET", `/${path}?filters=${filters}`);
      let pg = "";
      for (const name of order.split(" "))
        if (name === "db") await update(db, specOf("db"));
        else pg = await add("pg");
      const { specVersion, sentSpecVersion = specVersion } = stored(db);
      expect(stored(pg).takeovers).toMatchObject([{ specVersion: sentSpecVersion }]);
    },
  );

  test("of two commands at once do not ask for that in an empty stack either", async () => {
    await begin();
    await begin();
    const db = await add("db");
    expect(stored(await add("pg")).takeovers).toMatchObject([{ serviceId: db }]);
  });

  test.each([true, false])(
    "of two commands see each other's results (first one exists: %p)",
    async (exists) => {
      const first = exists ? await add("db") : undefined;
      await begin();
      await begin();
      const sendDb = async () => (first ? (await update(first, specOf("db")), first) : add("db"));
      const services = (await Promise.all([sendDb(), add("pg")])).map(stored);
      const waits = services.flatMap(({ takeovers = [] }) => takeovers);
      expect(waits).toHaveLength(1);
      const { specVersion, sentSpecVersion = specVersion } = stored(waits[0]?.serviceId ?? "");
      expect(waits).toMatchObject([{ specVersion: sentSpecVersion }]);
    },
  );

  test("of a command that prunes just after the stack's removal can ask for that", async () => {
    const { Labels } = specOf("db");
    await lab.call("POST", "/networks/create", { Name: "shop_default", Driver: "overlay", Labels });
    await lab.call("GET", `/networks?filters=${filters}`);
    expect((await lab.call("DELETE", "/networks/shop_default")).status).toBe(204);
    await list();
    await begin();
    await add("db");
    expect(stored(await add("pg")).takeovers).toBeUndefined();
  });

  test("do not include an update by hand that comes before the new name", async () => {
    const db = await add("db");
    const { specVersion } = stored(db);
    await begin();
    await lab.call("GET", `/services/${db}`);
    await update(db, specOf("db"));
    expect(stored(await add("pg")).takeovers).toMatchObject([{ serviceId: db, specVersion }]);
    expect(stored(db).sentSpecVersion).toBe(specVersion);
  });

  test("of a command that follows a complete one can ask for that", async () => {
    const db = await add("db");
    for (const _round of [1, 2]) {
      await begin();
      await update(db, specOf("db"));
    }
    expect(stored(await add("pg")).takeovers).toBeUndefined();
  });

  describe("over a connection of their own", () => {
    const command = (connection: string) => {
      const headers = { [CONNECTION_HEADER]: connection };
      const get = (path: string) => lab.call("GET", path, undefined, headers);
      const send = async (name: string) => {
        const id = lab.ports.rows.serviceByName(name)?.id;
        const { status } = await (id
          ? update(id, specOf(name), "", headers)
          : lab.call("POST", "/services/create", serviceSpec(specOf(name)), headers));
        expect(status).toBe(id ? 200 : 201);
      };
      const steps = (...names: string[]) => [
        () => get(`/networks?filters=${filters}`),
        () => get(`/services?filters=${filters}`),
        ...names.map((name) => () => send(name)),
      ];
      return { get, steps };
    };
    const isWaiting = (name: string) => {
      const { rows } = lab.ports;
      const service = rows.serviceByName(name) ?? expect.unreachable();
      return takeoverWait(rows, nextTaskOf(service, 1)) !== undefined;
    };
    /** Every order of two commands' three requests each, as the command that goes next. */
    const ORDERS = Array.from({ length: 64 }, (_, it) => it.toString(2).padStart(6, "0")).filter(
      (it) => it.replaceAll("1", "").length === 3,
    );

    test.each(ORDERS.flatMap((order) => [true, false].map((exists) => ({ order, exists }))))(
      "never add up to one file (order $order, first one exists: $exists)",
      async ({ order, exists }) => {
        if (exists) await add("db");
        const commands = [command("a").steps("db"), command("b").steps("pg")];
        for (const next of order) await commands[Number(next)]?.shift()?.();
        expect(["db", "pg"].filter(isWaiting)).toHaveLength(1);
      },
    );

    test.each([
      ["stack deploy --prune", ["services"], true],
      ["stack rm", ["services", "networks"], false],
      ["service rm", [], false],
    ])("keep a volume guarded only for a successor (%s)", async (_, listings, isHeld) => {
      const { Labels, ...spec } = specOf("db");
      await create({ ...spec, Labels: { ...Labels, "shoal.stateful": "true" } });
      await lab.ports.propose([record("n1", "data", { users: [{ serviceName: "db", slot: 1 }] })]);
      for (const kind of listings) await command("a").get(`/${kind}?filters=${filters}`);
      await lab.call("DELETE", "/services/db", undefined, { [CONNECTION_HEADER]: "a" });
      expect(lab.ports.rows.volumes().map((it) => "heldUntilMs" in it)).toEqual([isHeld]);
    });

    test.each(["db pg", "pg db"])("can ask to share while others look on (%s)", async (order) => {
      const db = await add("db");
      const other = command("b");
      const [networks, services] = other.steps();
      for (const step of command("a").steps(...order.split(" "))) {
        await step();
        await other.get(`/services/${db}`);
      }
      await networks?.();
      await services?.();
      expect(["db", "pg"].filter(isWaiting)).toEqual([]);
    });

    test("can ask for that just after a command that has failed", async () => {
      await add("db");
      for (const step of [...command("a").steps(), ...command("b").steps("pg", "db")]) await step();
      expect(["db", "pg"].filter(isWaiting)).toEqual([]);
    });

    test("are not mixed up if a proxy passes that connection on", async () => {
      await add("db");
      const [first, second] = [command("a").steps("db", "pg"), command("b").steps()];
      for (const step of first.slice(0, -1)) await step();
      lab.ports.applyEach([], lab.ports.nowMs() + 5_000);
      for (const step of [...second, ...first.slice(-1)]) await step();
      expect(isWaiting("pg")).toBe(true);
    });

    test("can ask to share in a new stack while another file is deployed", async () => {
      const [first, second] = [command("a").steps("db", "pg"), command("b").steps()];
      for (const step of [...first.slice(0, -1), ...second, ...first.slice(-1)]) await step();
      expect(["db", "pg"].filter(isWaiting)).toEqual([]);
    });

    test("do not include a request on another connection", async () => {
      const db = await add("db");
      for (const step of command("a").steps("pg")) await step();
      await update(db, specOf("db"));
      expect(isWaiting("pg")).toBe(true);
      for (const step of command("b").steps("db")) await step();
      expect(stored(await add("third")).takeovers).toContainEqual(
        expect.objectContaining({ serviceId: db }),
      );
    });

    test("do not cover a volume to which a service rolls back meanwhile", async () => {
      const db = await add("db");
      const steps = command("a").steps("pg");
      for (const step of steps.slice(0, -1)) await step();
      await update(db, specOf("db", "other"), "", { [CONNECTION_HEADER]: "a" });
      await update(db, specOf("db"), "&rollback=previous");
      await steps.at(-1)?.();
      expect(isWaiting("pg")).toBe(true);
    });

    test("do not make the commands fail that follow all at once", async () => {
      const names = Array.from({ length: 8 }, (_, it) => `s${it}`);
      for (const step of command("a").steps()) await step();
      const ids = await Promise.all(names.map((it) => add(it, it)));
      const updates = ids.map((id, at) => update(id, specOf(`s${at}`, `s${at}`)));
      expect((await Promise.all(updates)).map(({ status }) => status)).toEqual(ids.map(() => 200));
    });

    test.each([true, false])(
      "see what another manager commits meanwhile (first one exists: %p)",
      async (exists) => {
        const { rows } = lab.ports;
        if (exists) await add("db");
        const template = stored(await add("spare", "spare")).spec;
        const spec = structuredClone({ ...template, Name: "pg" });
        Object.assign(spec.TaskTemplate.ContainerSpec.Mounts?.[0] ?? {}, { Source: "data" });
        const { propose } = lab.ports;
        const racing = spyOn(lab.ports, "propose").mockImplementationOnce(async (...args) => {
          const waits = withTakeovers(rows, spec, { deploymentId: "elsewhere", nowMs: 1 });
          await propose([createServiceAction(rows, "pg", spec, 1, waits)]);
          return propose(...args);
        });
        for (const step of command("a").steps("db")) await step();
        expect(racing).toHaveBeenCalledTimes(2);
        expect(["db", "pg"].filter(isWaiting)).toEqual([exists ? "pg" : "db"]);
      },
    );
  });

  test("are not assumed after a listing alone", async () => {
    await add("db");
    await list();
    expect(stored(await add("pg")).takeovers).toBeUndefined();
  });
});
