/**
 * A manager behind the real TLS listener, for authorization tests. It has the stacks `shop`, `shop_eu` and `bank`, the
 * service `loner_web` in no stack, and the standalone container `bystander`. Proposals are validated but not applied.
 */
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text as readText } from "node:stream/consumers";
import { connect } from "node:tls";
import { createRemoteRouter } from "../../../agent/api/remote/remote-containers.ts";
import { createContainerAudit } from "../../../agent/api/remote/audit.ts";
import { serveApp } from "../../../agent/api/inner-server.ts";
import { createApp } from "../../../agent/api/app.ts";
import {
  checkPools,
  checkServices,
} from "../../../agent/features/monitoring/doctor/check-cluster.ts";
import { error, makeReport } from "../../../agent/features/monitoring/doctor/report.ts";
import { createClusterEvents } from "../../../agent/manager/cluster-events.ts";
import { renderMetrics } from "../../../agent/node/metrics.ts";
import type { Access } from "../../../agent/specs/access.ts";
import { createScratch } from "../../../agent/specs/stacks/scratch.ts";
import { type Task, taskName } from "../../../core/objects/task.ts";
import { volumeId } from "../../../core/objects/volume.ts";
import { type FakeCluster, startFakeCluster } from "../client/console/fake-cluster.ts";
import { BRIDGE, makeNode, makeTask, NET1_ID, NODE_ID } from "./fake-ports.ts";
import { startTlsApi } from "./tls-fixture.ts";
import { tagValue } from "../../../agent/features/volumes/backups/snapshot-tags.ts";
import { resolveEndpoint, type Target } from "../../../agent/client/endpoint.ts";
import type { JobRequest } from "../../../net/rpc/backup-schemas.ts";
import { declaredRoutes } from "../../../core/ingress/labels.ts";
import { BUILD_LABEL } from "../../../agent/features/images/builds/cache.ts";
import { TEMPORARY_REPOSITORY } from "../../../agent/features/images/store/engine-push.ts";

export const STACK = "com.docker.stack.namespace";
/** Prefixes of the objects' names. `loner` is not a stack. */
export const OWNERS = ["shop", "shop_eu", "bank", "loner"] as const;
export type Owner = (typeof OWNERS)[number];
/** Matches every name, id and value of the fixture that does not belong to `shop`. */
export const FOREIGN = /bank|shop_eu|loner|bystander/;
export const EXEC_ID = "e".repeat(64);

export type User = { name: string; role: Access; isScoped: boolean };
/** Scoped users are limited to `shop`. */
export const USERS: readonly User[] = [
  ...(["look", "run", "steer"] as const).flatMap((role) => [
    { name: role, role, isScoped: false },
    { name: `${role}-shop`, role, isScoped: true },
  ]),
  { name: "all", role: "all", isScoped: false },
];

export type Reply = { status: number; text: string };
export type AuthzCluster = {
  cluster: FakeCluster;
  routes: string[];
  /** Requests that reached the engine, and proposals that reached the store. */
  effects: string[];
  /** A port on which the tasks listen. */
  taskPort: number;
  call(user: string, method: string, path: string, body?: unknown): Promise<Reply>;
  /** Returns the endpoint through which a client connects as the user. */
  targetOf(user: string): Target;
  /** Applies the proposals that are made while `change` runs. */
  applying<T>(change: () => Promise<T>): Promise<T>;
  stop(): Promise<void>;
};

export const labelsOf = (owner: string): Record<string, string> =>
  owner === "loner" ? {} : { [STACK]: owner };

export const backupLabels = (owner: string): Record<string, string> => ({
  "shoal.backup.repository": `s3:https://s3.invalid/${owner}`,
  "shoal.backup.password-secret": `${owner}_password`,
  "shoal.backup.credentials-secret": `${owner}_s3`,
});

export function stackBody(text = "services: {app: {image: app:1}}") {
  return { Files: [{ Name: "compose.yaml", Text: text }], ResolveImage: "never", Prune: false };
}

export async function startAuthzCluster(): Promise<AuthzCluster> {
  const dir = mkdtempSync(join(tmpdir(), "shoal-authz-"));
  const cluster = startFakeCluster();
  const { ports } = cluster;
  const events = createClusterEvents(() => ports.nowMs());
  ports.onChanges((changes = []) => events.take(changes));
  ports.clusterEvents = events;
  ports.put(
    "node",
    makeNode("node2", "beta", { status: { state: "down", message: "", addr: "" } }),
  );
  ports.put("node", makeNode("node3", "gamma"));
  for (const owner of OWNERS) await addObjects(cluster, owner);
  addReports(cluster);
  addSnapshots(cluster);

  const effects: string[] = [];
  const { propose } = ports;
  const validate: typeof propose = async (actions) => {
    const scratch = createScratch(ports.rows, ports.nowMs());
    for (const action of actions) scratch.apply(action);
    effects.push("proposal");
    return { index: ports.rows.index };
  };
  ports.propose = validate;

  ports.engineSocket = join(dir, "engine.sock");
  const engine = Bun.serve({
    unix: ports.engineSocket,
    fetch: (request) => {
      const path = new URL(request.url).pathname.replace(/^\/v[\d.]+/, "");
      // An admitted build sweeps the build cache after it has responded, and so during the next request.
      const filters = new URL(request.url).searchParams.get("filters") ?? "";
      const isSweep = [BUILD_LABEL, TEMPORARY_REPOSITORY].some((name) => filters.includes(name));
      if (path !== "/version" && !isSweep) effects.push(`${request.method} ${path}`);
      return engineResponse(cluster, path);
    },
  });
  const app = createApp(ports);
  const inner = serveApp(app, join(dir, "inner.sock"));
  const task = Bun.listen({
    hostname: "127.0.0.1",
    port: 0,
    socket: { open: (socket) => void socket.end(), data: () => undefined },
  });

  const visits = createContainerAudit(() => ports.nowMs());
  const clients = USERS.map(({ name, role, isScoped }) => ({
    client: name,
    access: role,
    ...(isScoped ? { stack: ["shop"] } : {}),
  }));
  const front = await startTlsApi(dir, clients, {
    upstreams: {
      innerSocketPath: join(dir, "inner.sock"),
      engineSocket: ports.engineSocket,
      isManager: () => true,
      choose: createRemoteRouter(ports, visits),
    },
    limits: { node: ports, audit: visits },
  });
  return {
    cluster,
    effects,
    taskPort: task.port,
    routes: app.routes
      .filter(({ method }) => method !== "ALL" && method !== "OPTIONS")
      .map(({ method, path }) => `${method} ${path}`),
    call: (user, method, path, body) =>
      request(join(dir, `client-${user}`), front.port, { method, path, body }),
    targetOf: (user) =>
      resolveEndpoint(
        {},
        {
          DOCKER_HOST: `tcp://127.0.0.1:${front.port}`,
          DOCKER_CERT_PATH: join(dir, `client-${user}`),
        },
      ).target,
    applying: async (change) => {
      ports.propose = propose;
      try {
        return await change();
      } finally {
        ports.propose = validate;
      }
    },
    stop: async () => {
      await front.close();
      task.stop(true);
      await Promise.all([inner.stop(true), engine.stop(true), cluster.stop()]);
      rmSync(dir, { recursive: true, force: true });
    },
  };
}

async function request(
  certs: string,
  port: number,
  { method, path, body }: { method: string; path: string; body: unknown },
): Promise<Reply> {
  const [ca, cert, key] = ["ca", "cert", "key"].map((name) =>
    readFileSync(join(certs, `${name}.pem`), "utf8"),
  );
  // fetch would turn a backslash into a slash.
  if (path.includes("\\")) {
    const socket = connect({ host: "127.0.0.1", port, ca, cert, key });
    socket.write(`${method} ${path} HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n`);
    const text = await readText(socket);
    return { status: Number(text.split(" ")[1]), text };
  }
  try {
    const response = await fetch(`https://127.0.0.1:${port}${path}`, {
      method,
      headers: { "content-type": "application/json" },
      ...(body === undefined
        ? {}
        : { body: body instanceof Uint8Array ? Buffer.from(body) : JSON.stringify(body) }),
      tls: { ca, cert, key },
    });
    return { status: response.status, text: await response.text() };
  } catch (failure) {
    // A forwarded port responds with 101, which fetch reports as an error.
    if ((failure as { code?: string }).code === "UnrequestedUpgrade")
      return { status: 101, text: "" };
    throw failure;
  }
}

async function addObjects(cluster: FakeCluster, owner: Owner): Promise<void> {
  const Labels = labelsOf(owner);
  const must = async (method: string, path: string, body: unknown) => {
    const { status, text } = await cluster.call(method, path, body);
    if (status >= 300) throw new Error(`${method} ${path}: ${text}`);
  };
  await must("POST", "/networks/create", { Name: `${owner}_net`, Driver: "overlay", Labels });
  for (const kind of ["secrets", "configs"]) {
    await must("POST", `/${kind}/create`, { Name: `${owner}_key`, Data: "eA==", Labels });
  }
  const credentials = btoa("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b");
  await must("POST", "/secrets/create", { Name: `${owner}_s3`, Data: credentials, Labels });
  await must("POST", "/secrets/create", { Name: `${owner}_password`, Data: "eA==", Labels });
  const id = await cluster.createService({
    Name: `${owner}_web`,
    Labels: { ...Labels, "shoal.stateful": "true", ...backupLabels(owner) },
    container: {
      Env: [`OWNER=${owner}`],
      Mounts: [
        { Type: "volume", Source: `${owner}_data`, Target: "/data", VolumeOptions: { Labels } },
      ],
    },
    template: { Networks: [{ Target: NET1_ID }] },
    EndpointSpec: { Ports: [{ TargetPort: 80, PublishedPort: 8000 + OWNERS.indexOf(owner) }] },
  });
  const service = cluster.service(id);
  // Slot 3 is beyond the replica count, so it can be forgotten.
  const slots = { 3: { nodeId: NODE_ID, addresses: {} } };
  const route = { "shoal.ingress.host": `${owner.replace("_", "-")}.test` };
  const spec = { ...service.spec, Labels: { ...service.spec.Labels, ...route } };
  const routing = { owner: Labels[STACK] ?? "", routes: declaredRoutes(spec).routes };
  cluster.ports.put("service", { ...service, spec, slots, routing });
  const container = { id: String(OWNERS.indexOf(owner) + 1).repeat(64), pid: 1, exitCode: 0 };
  cluster.ports.put(
    "task",
    makeTask(service, `${owner}_task`, {
      networks: [
        { networkId: NET1_ID, address: `10.0.1.${10 + OWNERS.indexOf(owner)}`, aliases: [] },
      ],
      status: { state: "running", atMs: 1, message: "started", container },
    }),
  );
  cluster.ports.rows.put("operation", {
    id: `${owner}_operation`,
    version: 1,
    createdAtMs: 1,
    updatedAtMs: 1,
    details: { kind: "move", sourceId: NODE_ID, targetId: "node2", volumes: [`${owner}_old`] },
    title: `move volume ${owner}_old`,
    state: "running",
    message: "Copying",
    ...(owner === "loner" ? {} : { stack: owner }),
    locks: [],
    fenced: [],
  });
  cluster.ports.rows.put("silence", {
    id: `${owner}_silence`,
    version: 1,
    createdAtMs: 1,
    updatedAtMs: 1,
    service: `${owner}_web`,
    ...(owner === "loner" ? {} : { stack: owner }),
    endsAtMs: Number.MAX_SAFE_INTEGER,
  });
  const blob = { digest: `sha256:${container.id}`, size: 1 };
  cluster.ports.rows.put("image", {
    id: container.id,
    version: 1,
    createdAtMs: 1,
    updatedAtMs: 1,
    // An image without a stack would be visible to all users.
    stack: owner,
    tags: [`${owner}_image:latest`],
    repository: `${owner}_image`,
    isKept: true,
    architecture: "amd64",
    config: blob,
    layers: [blob],
    copies: [NODE_ID],
    usedAtMs: 1,
  });
  const old = { nodeId: "removed", name: `${owner}_old` };
  cluster.ports.rows.put("volume", {
    id: volumeId(old),
    version: 1,
    createdAtMs: 1,
    updatedAtMs: 1,
    ...old,
    hostname: "h9",
    ...(owner === "loner" ? {} : { stack: owner }),
    users: [{ serviceName: `${owner}_removed`, slot: 1 }],
  });
  const data = { nodeId: NODE_ID, name: `${owner}_data` };
  cluster.ports.rows.put("volume", {
    id: volumeId(data),
    version: 1,
    createdAtMs: 1,
    updatedAtMs: 1,
    ...data,
    hostname: "alpha",
    ...(owner === "loner" ? {} : { stack: owner }),
    users: [{ serviceName: `${owner}_web`, slot: 1 }],
  });
  if (owner === "loner") return;
  for (const tag of [1, 2]) {
    await must(
      "PUT",
      `/shoal/v1/stacks/${owner}`,
      stackBody(`services: {app: {image: "app:${tag}"}}`),
    );
  }
}

/** Makes the node's reports mention every service. */
function addReports({ ports }: FakeCluster): void {
  const { rows } = ports;
  ports.readEventLog = async () =>
    rows.services().map(({ id, spec }) => ({
      atMs: ports.nowMs(),
      type: "service",
      id,
      name: spec.Name,
      text: "created",
      stack: spec.Labels?.[STACK] ?? "",
    }));
  ports.metrics = async () =>
    renderMetrics({
      version: "1",
      node: ports.local,
      isSessionOpen: true,
      residentBytes: 1,
      uptimeSeconds: 1,
      connections: rows.services().map(({ spec }) => ({
        serviceName: spec.Name,
        family: "ipv4",
        face: "10.0.1.2",
        connections: 1,
      })),
    });
  ports.netDoctor = async () =>
    makeReport({
      scope: "cluster",
      cluster: [...checkPools(rows), ...checkServices(rows, ports.nowMs())],
      nodes: [
        {
          nodeId: NODE_ID,
          hostname: "alpha",
          findings: [
            ...rows
              .networks()
              .map(({ spec }) =>
                error("dns", `${spec.Name} (10.0.0.1)`, "no answer", "open port 53"),
              ),
            ...rows
              .tasks()
              .map((task) => error("endpoints", "alpha", `refused: ${taskName(task)}.`, "listen")),
          ],
        },
      ],
    });
  ports.connections = async () => [
    {
      nodeId: NODE_ID,
      ports: rows.tasks().map(({ id }) => ({ port: 80, protocol: "tcp", taskId: id, count: 1 })),
    },
  ];
  ports.use = async () => [
    {
      nodeId: NODE_ID,
      tasks: rows.tasks().map(({ id }) => ({ taskId: id, cpus: 1, memoryBytes: 1 })),
    },
  ];
}

/** Makes every repository list one snapshot of the service that is asked for. */
function addSnapshots({ ports }: FakeCluster): void {
  const { callLeader } = ports;
  ports.callLeader = async (method, params, options) => {
    const { job } = params as Partial<JobRequest>;
    if (job?.type !== "list") return callLeader(method, params, options);
    const volume = tagValue(job, "service").replace(/web$/, "data");
    const tags = [...job.tags, "slot=1", "kind=files", `volume=${volume}`];
    const result = { snapshots: [{ id: "a".repeat(64), atMs: 1, tags }] };
    return { nodes: [{ nodeId: NODE_ID, result }] } as never;
  };
}

function containerOf(task: Task) {
  const name = taskName(task);
  // The container's own stack label is not authoritative, so all of them claim `shop`.
  const Labels = { "shoal.task.id": task.id, "com.docker.swarm.task.name": name, [STACK]: "shop" };
  return { Id: task.status.container?.id ?? "", name, Labels };
}

/** An engine that grants every request: any protection must come from shoal. */
function engineResponse({ ports }: FakeCluster, path: string): Response {
  const tasks = ports.rows.tasks().map(containerOf);
  const own = tasks.find(({ name }) => name.startsWith("shop_web"));
  // `bystander` was started from an image committed from a task, so it has that task's labels.
  const containers = [...tasks, { Id: "f".repeat(64), name: "bystander", Labels: own?.Labels }];
  const Containers = Object.fromEntries(containers.map(({ Id, name }) => [Id, { Name: name }]));
  const networks = [
    { ...BRIDGE, Containers },
    {
      ...BRIDGE,
      Name: "net1",
      Id: "a".repeat(64),
      Labels: { "shoal.network.id": NET1_ID },
      Containers,
    },
  ];
  const [, root, ref = "", rest] = path.split("/");
  if (root === "version") return Response.json({ Version: "20.10.24", ApiVersion: "1.41" });
  if (root === "events") {
    const events = [
      ...containers.map(({ Id, name, Labels }) => ({
        Type: "container",
        Action: "start",
        Actor: { ID: Id, Attributes: { ...Labels, name } },
      })),
      { Type: "volume", Action: "create", Actor: { ID: "bystander_data", Attributes: {} } },
    ];
    return new Response(events.map((event) => `${JSON.stringify(event)}\n`).join(""));
  }
  if (path === "/networks") return Response.json(networks);
  if (root === "networks") return Response.json(networks.find(({ Id }) => Id === ref) ?? {});
  if (path === "/containers/json") {
    return Response.json(
      containers.map(({ Id, name, Labels }) => ({ Id, Names: [`/${name}`], Labels })),
    );
  }
  if (root !== "containers" || rest === undefined) return Response.json({});
  const found = containers.find(({ Id, name }) => Id === ref || name === ref);
  if (!found) return Response.json({ message: `No such container: ${ref}` }, { status: 404 });
  if (rest === "exec") return Response.json({ Id: EXEC_ID }, { status: 201 });
  return Response.json({
    Name: found.name,
    State: { Running: true },
    HostConfig: { NetworkMode: "host" },
    NetworkSettings: {},
  });
}
