import { afterAll, beforeAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { callerOfCertificate } from "../../../../agent/api/request/user-credential.ts";
import type { TlsListener } from "../../../../agent/api/tls-listener.ts";
import { ALL_ROUTES } from "../../../../agent/api/routes/all.ts";
import { PROXY_ROUTES } from "../../../../agent/api/request/proxy-routes.ts";
import { makeApiCertificates } from "../../../../agent/client/cli/cluster/credentials.ts";
import {
  type CallOptions,
  type ClusterApi,
  createClusterApi,
} from "../../../../agent/client/api-client.ts";
import { resolveEndpoint } from "../../../../agent/client/endpoint.ts";
import type { Access } from "../../../../agent/specs/access.ts";
import { identityOf } from "../../../../net/pki/read.ts";
import {
  type FakeCluster,
  fillCluster,
  startFakeCluster,
} from "../../client/console/fake-cluster.ts";
import { HOST_ID } from "../fake-ports.ts";
import { serviceSpec } from "../lab.ts";
import { startTlsApi } from "../tls-fixture.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-access-"));
const at = (name: string) => join(dir, name);
const STACK = "com.docker.stack.namespace";
let cluster: FakeCluster;
let front: TlsListener;
const apiOf = (name: string): ClusterApi =>
  createClusterApi(
    resolveEndpoint(
      {},
      { DOCKER_HOST: `tcp://127.0.0.1:${front.port}`, DOCKER_CERT_PATH: at(`client-${name}`) },
    ).target,
  );
const post = (body: unknown): CallOptions => ({ method: "POST", body });
/** Updates a service as the Docker CLI does, by sending back the whole spec. */
async function change(name: string, service: string, edit: (spec: Spec) => void, query = "") {
  const api = apiOf(name);
  const found = (await api.json(`/services/${service}`)) as {
    Version: { Index: number };
    Spec: Spec;
  };
  edit(found.Spec);
  const path = `/services/${service}/update?version=${found.Version.Index}${query}`;
  const answer = await api.call(path, post(found.Spec));
  return `${answer.status} ${answer.ok ? "" : await answer.text()}`;
}
type Spec = {
  Labels: Record<string, string>;
  Mode: { Replicated: { Replicas: number } };
  TaskTemplate: { ForceUpdate?: number; ContainerSpec: { Image: string; Mounts?: object[] } };
};

beforeAll(async () => {
  cluster = startFakeCluster();
  await fillCluster(cluster);
  front = await startTlsApi(
    dir,
    [
      { client: "alice" },
      { client: "wall", access: "look" },
      { client: "carol", access: "run" },
      { client: "dave", access: "steer" },
      { client: "erin", access: "steer", stack: ["shop", "blog"] },
    ],
    { upstreams: { innerSocketPath: cluster.socket, engineSocket: cluster.engine.socketPath } },
  );
});
afterAll(async () => {
  await front.close();
  await cluster.stop();
  rmSync(dir, { recursive: true });
});

test("a viewer can read the cluster, but cannot change it or read secrets", async () => {
  const wall = apiOf("wall");
  for (const path of [
    "/shoal/v1/picture",
    "/v1.41/services?status=1",
    "/nodes",
    "/info",
    "/shoal/v1/why/web",
  ]) {
    expect((await wall.call(path)).status).toBe(200);
  }
  const service = cluster.ports.rows.serviceByName("web");
  const remove = await wall.call(`/services/${service?.id}/update?version=1`, post({}));
  expect(remove.status).toBe(403);
  expect(await remove.text()).toContain("requires the operator role");
  for (const path of [
    "/swarm",
    "/swarm/unlockkey",
    "/configs",
    "/shoal/v1/backup",
    "//shoal/v1/%62ackup",
    "/containers/x/archive?path=/",
  ]) {
    expect((await wall.call(path)).status).toBe(403);
  }
  expect((await apiOf("alice").call("/swarm")).status).toBe(200);
});

test("an operator can scale, restart and roll back, and nothing else", async () => {
  const scaled = await change("carol", "web", ({ Mode }) => void (Mode.Replicated.Replicas = 5));
  expect(scaled).toBe("200 ");
  expect(cluster.ports.proposers.at(-1)).toBe("carol");
  expect(await change("carol", "web", (spec) => void (spec.TaskTemplate.ForceUpdate = 1))).toBe(
    "200 ",
  );
  const toImage = (spec: Spec) => void (spec.TaskTemplate.ContainerSpec.Image = "evil:1");
  const refusal = await change("carol", "web", toImage);
  expect(refusal).toContain("403");
  expect(refusal).toContain("updating service web requires the deployer role");
  expect(await change("dave", "web", toImage)).toBe("200 ");
  expect(await change("carol", "web", () => undefined, "&rollback=previous")).toBe("200 ");
  expect(cluster.service(cluster.ports.rows.serviceByName("web")?.id ?? "").spec).toMatchObject({
    TaskTemplate: { ContainerSpec: { Image: "nginx:1.27" } },
  });
  // The Docker CLI sends back defaults that the stored spec does not have.
  const shown = (spec: Spec) => {
    Object.assign(spec, { EndpointSpec: { Mode: "vip" } });
    scale(spec);
  };
  const scale = ({ Mode }: Spec) => void (Mode.Replicated.Replicas = 7);
  await cluster.createService({ Name: "bare", EndpointSpec: {} });
  expect(await change("carol", "bare", shown)).toBe("200 ");
  expect((await apiOf("carol").call("/services/create", post(serviceSpec()))).status).toBe(403);
});

test("a deployer cannot gain host access", async () => {
  const dave = apiOf("dave");
  const create = async (name: string, set: Record<string, unknown>) => {
    const answer = await dave.call("/services/create", post(serviceSpec({ Name: name, ...set })));
    return `${answer.status} ${await answer.text()}`;
  };
  const volume = { Type: "volume", Source: "data", Target: "/data" };
  expect(await create("plain", { container: { Mounts: [volume] } })).toContain("201");
  const DriverConfig = { Name: "local", Options: { type: "none", o: "bind", device: "/etc" } };
  const holds: [string, Record<string, unknown>][] = [
    ["mount of /etc", { container: { Mounts: [{ Type: "bind", Source: "/etc", Target: "/e" }] } }],
    ["mount of data", { container: { Mounts: [{ ...volume, VolumeOptions: { DriverConfig } }] } }],
    ["the option Privileged", { Labels: { "shoal.privileged": "true" } }],
    ["the option PidMode", { container: { Shoal: { PidMode: "host" } } }],
    ["the field CapabilityAdd", { container: { CapabilityAdd: ["CAP_SYS_ADMIN"] } }],
    ["the host's network", { template: { Networks: [{ Target: HOST_ID }] } }],
    ["the privilege Seccomp", { container: { Privileges: { Seccomp: { Mode: "unconfined" } } } }],
  ];
  for (const [index, [why, set]] of holds.entries()) {
    const answer = await create(`hold${index}`, set);
    expect(answer).toContain("403");
    expect(answer).toContain(why);
    expect(answer).toContain("--role admin");
  }
  const node = cluster.ports.rows.node("node12");
  const spec = { ...node?.spec, Availability: "drain" };
  const path = `/nodes/node12/update?version=${node?.version}`;
  expect((await dave.call(path, post(spec))).status).toBe(200);
  for (const target of ["/swarm/update?version=1", "/containers/create", "/networks/prune"]) {
    expect((await dave.call(target, post({}))).status).toBe(403);
  }
  // A bridge network would be created in the manager's own engine.
  const bridge = await dave.call("/networks/create", post({ Name: "mine", Driver: "bridge" }));
  expect(bridge.status).toBe(403);
});

test("a deployer cannot regain host access through an automatic rollback", async () => {
  const Mounts = [{ Type: "bind", Source: "/etc", Target: "/e" }];
  await apiOf("alice").call(
    "/services/create",
    post(serviceSpec({ Name: "bound", container: { Mounts } })),
  );
  const removed = await change(
    "alice",
    "bound",
    (spec) => delete spec.TaskTemplate.ContainerSpec.Mounts,
  );
  expect(removed).toBe("200 ");
  const { id, version: ifVersion } =
    cluster.ports.rows.serviceByName("bound") ?? expect.unreachable();
  const updateStatus = { state: "paused", startedAtMs: 0, message: "" } as const;
  await cluster.ports.propose([
    { type: "update", table: "service", id, ifVersion, set: { updateStatus } },
  ]);
  const breakIt = (FailureAction: string) =>
    change("dave", "bound", (spec) => {
      spec.TaskTemplate.ContainerSpec.Image = `missing:${FailureAction}`;
      Object.assign(spec, { UpdateConfig: { FailureAction } });
    });
  expect(await breakIt("rollback")).toMatch(
    /^403 .*fall back to an earlier version.*mount of \/etc/,
  );
  expect(await breakIt("pause")).toBe("200 ");
});

test("a stack-scoped user can change and use only the objects of their stacks", async () => {
  const erin = apiOf("erin");
  expect(await erin.json("/shoal/v1/access")).toEqual({
    name: "erin",
    access: "steer",
    stacks: ["shop", "blog"],
  });
  const scale = ({ Mode }: Spec) => void (Mode.Replicated.Replicas = 4);
  expect(await change("erin", "web", scale)).toBe("200 ");
  await cluster.createService({ Name: "bank_db", Labels: { [STACK]: "bank" } });
  await cluster.createService({ Name: "alone" });
  for (const name of ["bank_db", "alone"]) {
    const theirs = cluster.ports.rows.serviceByName(name);
    const path = `/services/${theirs?.id}/update?version=${theirs?.version}`;
    expect((await erin.call(path, post(theirs?.spec))).status).toBe(404);
    expect((await erin.call(`/services/${name}`, { method: "DELETE" })).status).toBe(404);
  }
  const take = (spec: Spec) => void (spec.Labels[STACK] = "bank");
  expect(await change("erin", "web", take)).toContain("must name one of your stacks");

  const data = (Name: string, stack: string) => ({
    Name,
    Data: "eA==",
    Labels: { [STACK]: stack },
  });
  const made = await cluster.call("POST", "/secrets/create", data("bank_key", "bank"));
  const { ID } = made.body as { ID: string };
  const use = (SecretID: string, SecretName: string, Source: string) => ({
    Name: `shop_${SecretName}`,
    Labels: { [STACK]: "shop" },
    container: {
      Secrets: [{ SecretID, SecretName, File: { Name: "k", UID: "0", GID: "0", Mode: 292 } }],
      Mounts: [
        { Type: "volume", Source, Target: "/data", VolumeOptions: { Labels: { [STACK]: "shop" } } },
      ],
    },
  });
  const create = async (set: Record<string, unknown>) =>
    (await erin.call("/services/create", post(serviceSpec(set)))).text();
  expect(await create(use(ID, "bank_key", "shop_data"))).toContain("uses secret bank_key");
  const own = (await erin.json("/secrets/create", post(data("shop_key", "shop")))) as {
    ID: string;
  };
  expect(await create(use(own.ID, "shop_key", "bank_data"))).toContain(
    "bank_data is reserved for another stack",
  );
  expect(await create(use(own.ID, "shop_key", "shop_data"))).toContain('"ID"');
  await cluster.call("POST", "/configs/create", data("bank_conf", "bank"));
  expect(await erin.json("/configs")).toEqual([]);
  expect((await erin.call("/configs/bank_conf")).status).toBe(404);
  expect((await erin.call("/shoal/v1/stacks/bank")).status).toBe(403);
  const node = cluster.ports.rows.node("node12");
  const update = await erin.call(`/nodes/node12/update?version=${node?.version}`, post(node?.spec));
  expect(await update.text()).toContain("unavailable to stack-scoped users");
});

test("no response to a stack-scoped user contains data of another stack", async () => {
  const CANARY = "canary-of-the-bank";
  const container = { Image: "bank:1", Env: [`PASSWORD=${CANARY}`] };
  const id = await cluster.createService({
    Name: "bank_vault",
    container,
    Labels: { [STACK]: "bank" },
  });
  cluster.addTask(id, { id: "bankvault1", slot: 1, state: "failed", err: CANARY });
  const Data = Buffer.from(CANARY).toString("base64");
  await cluster.call("POST", "/configs/create", {
    Name: "bank_rules",
    Data,
    Labels: { [STACK]: "bank" },
  });
  const Text = `services: {app: {image: "app:1", environment: {KEY: ${CANARY}}}}`;
  const deployed = await cluster.call("PUT", "/shoal/v1/stacks/bank", {
    Files: [{ Name: "compose.yaml", Text }],
    ResolveImage: "never",
    Prune: false,
  });
  expect(deployed.status).toBe(200);
  const journal = cluster.ports.readEventLog;
  const entry = { atMs: Date.now(), text: CANARY };
  cluster.ports.readEventLog = async () => [
    { ...entry, type: "service", id, name: "bank_vault" },
    { ...entry, type: "task", id: "gone", name: "bank_old.1" },
    { ...entry, type: "stack", id: "gone", name: "bank" },
    // Entries of a stack whose name starts with the user's stack name, and of no stack.
    { ...entry, type: "service", id: "gone", name: "shop_eu_web", stack: "shop_eu" },
    { ...entry, type: "secret", id: "gone", name: "shop_key", stack: "" },
    { ...entry, text: "seen", type: "task", id: "gone", name: "shop_old.1", stack: "shop" },
    // Written by a version that recorded no stack: the name does not prove the owner.
    { ...entry, type: "task", id: "gone", name: "shop_eu_old.1" },
  ];
  const refs: Record<string, string[]> = {
    services: ["bank_vault"],
    tasks: ["bankvault1"],
    stacks: ["bank"],
    configs: ["bank_rules"],
    why: ["bank_vault", "bankvault1"],
    containers: ["bank_vault.1"],
  };
  const [erin, dave] = [apiOf("erin"), apiOf("dave")];
  let seen = 0;
  const engineRoutes = Object.values(PROXY_ROUTES).filter(({ upstream }) => upstream === "engine");
  for (const { method, path } of [...ALL_ROUTES, ...engineRoutes]) {
    if (method !== "GET" || path.endsWith("/logs")) continue;
    const kind = path.split("/").findLast((part) => refs[part] !== undefined) ?? "";
    for (const ref of refs[kind] ?? ["x"]) {
      const target = path.replace(":number", "1").replace(/:[^/]+/, ref);
      const text = async (api: ClusterApi) => (await api.call(target)).text();
      const theirs = await text(erin);
      const isThere = (one: string) => one.includes(CANARY) || one.includes(Data);
      expect(`${target}: ${isThere(theirs)}`).toBe(`${target}: false`);
      if (isThere(await text(dave))) seen += 1;
    }
  }
  // An unscoped user does see the canary: in lists, inspections, the overview, the event log, why and the stack.
  expect(seen).toBeGreaterThan(9);
  expect(await (await erin.call("/shoal/v1/journal")).text()).toContain("seen");
  // The start of the event log is reported even if its first entry belongs to another stack.
  cluster.ports.readEventLog = async () => [
    { ...entry, atMs: 7, type: "stack", id: "b", name: "bank" },
  ];
  expect(await (await erin.call("/shoal/v1/journal/at/1m")).json()).toMatchObject({ beginMs: 7 });
  for (const path of ["/services/bank_vault/logs?stdout=1", "/tasks/bankvault1/logs?stdout=1"]) {
    expect((await erin.call(path)).status).toBe(404);
  }
  cluster.ports.readEventLog = journal;
});

test("a stack deployment is limited by the user's role and stacks", async () => {
  const deploy = async (name: string, stack: string, text: string) => {
    const body = { Files: [{ Name: "compose.yaml", Text: text }], ResolveImage: "never" };
    const answer = await apiOf(name).call(`/shoal/v1/stacks/${stack}`, { method: "PUT", body });
    return `${answer.status} ${await answer.text()}`;
  };
  const plain = "services: {app: {image: app:1}}";
  expect(await deploy("erin", "blog", plain)).toContain("200");
  expect(cluster.ports.proposers.at(-1)).toBe("erin");
  expect(await deploy("erin", "bank", plain)).toContain("403");
  const bind = 'services: {app: {image: app:1, volumes: ["/:/host"]}}';
  expect(await deploy("erin", "blog", bind)).toContain("403");
  expect(await deploy("alice", "blog", bind)).toContain("200");
});

test("a client cannot forge the caller header", async () => {
  const socket = apiOf("wall");
  const claim = encodeURIComponent(JSON.stringify({ name: "root", access: "all" }));
  const answer = await socket.call("/shoal/v1/access", { headers: { "Shoal-Caller": claim } });
  expect(await answer.json()).toEqual({ name: "wall", access: "look" });
});

test("a limited user's certificate looks like a foreign node's to an older agent", () => {
  const read = (name: string) => new X509Certificate(readFileSync(at(`client-${name}/cert.pem`)));
  for (const name of ["wall", "carol", "dave", "erin"]) {
    expect(identityOf(read(name))).toMatchObject({ nodeId: name, role: "worker" });
  }
  // This is how older agents read the certificate.
  expect(identityOf(read("wall"))?.clusterId).toBe("shoal-api-look");
  expect(callerOfCertificate(read("wall"))).toEqual({ name: "wall", access: "look" });
  expect(identityOf(read("alice"))).toBeUndefined();
});

test("api-certs rejects invalid stack names, and --stack with the admin role", async () => {
  const make = (access: Access, stack: string[]) =>
    makeApiCertificates(dir, { client: "x", days: "1", access, stack });
  await expect(make("all", ["shop"])).rejects.toThrow("an admin certificate with --stack");
  await expect(make("run", ["a/b"])).rejects.toThrow('--stack "a/b"');
});
