/** Drives shoal and Docker Swarm through the Docker API, behind the interface that Nomad (nomad.ts) also implements. */
import type { Host } from "../lab/host.ts";
import { IMAGE } from "../lab/image.ts";
import type { Lab } from "../lab/lab.ts";
import { allowSwarm } from "../lab/stock-swarm.ts";

/** With a `port`, the tasks serve HTTP on that port of their host. Otherwise they sleep. */
export type Service = { name: string; replicas: number; version: string; port?: number };

export type Orchestrator = {
  create(service: Service): Promise<unknown>;
  update(service: Service): Promise<unknown>;
  /** Returns true once the orchestrator reports all replicas of this version as running. */
  isRunning(service: Service): Promise<boolean>;
  /** Returns true once the orchestrator reports the rolling update as complete. */
  isUpdated(service: Service): Promise<boolean>;
  remove(service: Service): Promise<unknown>;
  /** Discards what removed services left behind, so that the next measurement does not pay for it. */
  collectGarbage?(): Promise<unknown>;
  /** Allows or forbids new tasks on the first host. */
  setSchedulable(isSchedulable: boolean): Promise<unknown>;
};

/** Starts a cluster. The first host is its only manager, and all hosts run tasks. */
export type StartOrchestrator = (lab: Lab, hosts: [Host, ...Host[]]) => Promise<Orchestrator>;

export const UPDATE_PARALLELISM = 5;
/** How long the last task of an update must run before the update is complete. */
export const UPDATE_MONITOR_NS = 5e8;

export type Call = <T = unknown>(method: string, path: string, body?: unknown) => Promise<T>;

/** Returns a client for the JSON API at a Unix socket. The caller names each route's response type. */
export function jsonClient(socket: string, prefix: string): Call {
  return async <T>(method: string, path: string, body?: unknown) => {
    const response = await fetch(`http://localhost${prefix}${path}`, {
      unix: socket,
      method,
      ...(body === undefined
        ? {}
        : { body: JSON.stringify(body), headers: { "content-type": "application/json" } }),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return (text === "" ? undefined : JSON.parse(text)) as T;
  };
}

export const dockerClient = (socket: string) => jsonClient(socket, "/v1.41");

export const filtersOf = (filters: Record<string, string[]>) =>
  `filters=${encodeURIComponent(JSON.stringify(filters))}`;

/**
 * Returns the ID of the lab's image. Every orchestrator pulls a tag again before it starts a task, and the time that a
 * pull takes to fail in the lab would dominate the results. None of them pulls an ID.
 */
export async function imageIdOf(host: Host): Promise<string> {
  const image = await dockerClient(host.engineSocket())<{ Id: string }>(
    "GET",
    `/images/${IMAGE}/json`,
  );
  return image.Id;
}

export function commandOf({ port }: Pick<Service, "port">): string[] {
  if (port !== undefined) return ["/bin/serve"];
  return ["/bin/sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait"];
}

/** Returns the function that starts shoal from `binary`, or from the lab's binary. */
export function shoalOf(binary?: string): StartOrchestrator {
  return async (_lab, hosts) => {
    for (const host of hosts) {
      if (binary !== undefined) await host.install(binary);
      await host.startAgent();
    }
    return formSwarm(hosts, (host) => host.agentSocket());
  };
}

export const startSwarm: StartOrchestrator = async (lab, hosts) => {
  await allowSwarm({ dir: lab.dir, hosts });
  return formSwarm(hosts, (host) => host.engineSocket());
};

type Versioned = { ID: string; Version: { Index: number } };
type ApiTask = { Status: { State: string }; Spec: { ContainerSpec: { Env?: string[] } } };

async function formSwarm(
  [manager, ...workers]: [Host, ...Host[]],
  socketOf: (host: Host) => string,
): Promise<Orchestrator> {
  const call = dockerClient(socketOf(manager));
  const addressesOf = ({ address }: Host) => ({
    ListenAddr: "0.0.0.0:2377",
    AdvertiseAddr: address,
  });
  const managerId = await call<string>("POST", "/swarm/init", addressesOf(manager));
  const { JoinTokens } = await call<{ JoinTokens: { Worker: string } }>("GET", "/swarm");
  for (const worker of workers) {
    await dockerClient(socketOf(worker))("POST", "/swarm/join", {
      ...addressesOf(worker),
      RemoteAddrs: [`${manager.address}:2377`],
      JoinToken: JoinTokens.Worker,
    });
  }
  const image = await imageIdOf(manager);
  const replace = async (path: string, spec: unknown) => {
    const { Version } = await call<Versioned>("GET", path);
    await call("POST", `${path}/update?version=${Version.Index}`, spec);
  };
  return {
    create: (service) => call("POST", "/services/create", specOf(service, image)),
    update: (service) => replace(`/services/${service.name}`, specOf(service, image)),
    isRunning: async ({ name, replicas, version }) => {
      const filters = filtersOf({ service: [name], "desired-state": ["running"] });
      const running = (await call<ApiTask[]>("GET", `/tasks?${filters}`)).filter(
        ({ Status, Spec }) =>
          Status.State === "running" && Spec.ContainerSpec.Env?.includes(`VERSION=${version}`),
      );
      return running.length === replicas;
    },
    isUpdated: async ({ name }) => {
      const found = await call<{ UpdateStatus?: { State: string } }>("GET", `/services/${name}`);
      return found.UpdateStatus?.State === "completed";
    },
    remove: ({ name }) => call("DELETE", `/services/${name}`),
    setSchedulable: (isSchedulable) =>
      replace(`/nodes/${managerId}`, {
        Role: "manager",
        Availability: isSchedulable ? "active" : "pause",
      }),
  };
}

function specOf(service: Service, image: string) {
  const { name, replicas, version, port } = service;
  // A host port, because Swarm's routing mesh needs IPVS and Nomad has no routing mesh.
  const Ports = [{ Protocol: "tcp", TargetPort: 80, PublishedPort: port, PublishMode: "host" }];
  return {
    Name: name,
    Mode: { Replicated: { Replicas: replicas } },
    TaskTemplate: {
      ContainerSpec: { Image: image, Command: commandOf(service), Env: [`VERSION=${version}`] },
    },
    UpdateConfig: {
      Parallelism: UPDATE_PARALLELISM,
      Delay: 0,
      Monitor: UPDATE_MONITOR_NS,
      Order: "stop-first",
    },
    ...(port === undefined ? {} : { EndpointSpec: { Ports } }),
  };
}
