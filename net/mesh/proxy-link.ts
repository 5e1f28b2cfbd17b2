/**
 * Connects the mesh to the HTTP proxy's controller (net/proxy), and loads the controller only once ingress is enabled.
 */
import { lookupByRoute } from "../../core/ingress/ports.ts";
import { existsSync } from "node:fs";
import { readdir, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import type { EndpointEntry } from "../../core/dispatcher/assignment.ts";
import { reasonOf } from "../../core/errors.ts";
import { unsealRoute } from "../../core/ingress/rules.ts";
import type { ProxySecret } from "../../core/objects/ingress.ts";
import { rankOf, ringOf, subsetOf } from "../endpoints/subset.ts";
import type { MeshTable } from "../endpoints/table.ts";
import type { ProxyController } from "../proxy/controller.ts";
import { CONFIG_DIR, CONFIG_FILE } from "../proxy/layout.ts";
import type { RoutedService } from "../proxy/model.ts";
import type { ProxyMetrics, ProxyStatus } from "../proxy/status.ts";
import { within } from "../wait.ts";
import { publishAddressOf } from "./plan/planner.ts";
import type { MeshOutput } from "./protocol.ts";
import { createReachWatch, type ReachWatch } from "./proxy-reach.ts";

/** How long an acknowledgement waits for the proxy. It is below the leader's own limit, ACK_WAIT_MS. */
const SETTLE_MS_MAX = 4_000;

export type ProxyLink = {
  /**
   * Reads the routes and their tasks from the endpoint table. Call the result once the kernel has routes to those
   * tasks, to pass them to the proxy.
   */
  prepare(): () => void;
  /** Returns the services that had routes at an earlier call, and now have only tasks. */
  formerlyRoutedIds(): string[];
  /** Takes what the nodes report to each other without managers. */
  reach: Pick<ReachWatch, "heard" | "reset">;
  /** Resolves once the proxy has applied all updates so far, has failed to, or has taken too long. */
  settled(): Promise<void>;
  setCertificates(certificates: ProxySecret[]): void;
  /** Fails the health URL while the node is removed from the cluster, because the other nodes then drop its traffic. */
  setRemoved(isRemoved: boolean): void;
  status(): Promise<ProxyStatus>;
  /** Returns undefined while ingress is disabled. */
  metrics(): Promise<ProxyMetrics | undefined>;
  /** Removes the proxy's directory. Its container must be gone. */
  wipe(): Promise<void>;
  /** Leaves the proxy serving. */
  stop(): Promise<void>;
};

/** Creates the link. It does nothing if `dir` is undefined. */
export function createProxyLink(
  table: MeshTable,
  dir: string | undefined,
  notify: (output: MeshOutput) => void,
): ProxyLink {
  let controller: ProxyController | undefined;
  let certificates: ProxySecret[] | undefined;
  // The file keeps the health URL failing across a restart of the agent. After a boot, nothing is known yet.
  const mark = dir === undefined ? undefined : join(dir, "stranded");
  const hasBooted = dir !== undefined && !existsSync(join(dir, CONFIG_DIR, CONFIG_FILE));
  let [isRemoved, isStranded] = [false, hasBooted || (mark !== undefined && existsSync(mark))];
  const setStranded = (next: boolean) => {
    if ((!next && !isStranded) || mark === undefined) return;
    isStranded = next;
    controller?.setUnhealthy(isRemoved || isStranded);
    void enqueue(async () => {
      if (!next) await rm(mark, { force: true });
      else if (existsSync(dirname(mark))) await writeFile(mark, "");
    });
  };
  const reach = createReachWatch(table, setStranded, { wasStranded: isStranded });
  let routedIds = new Set<string>();
  /** Initially true, because ingress may have been disabled while the agent was down. */
  let mayHaveFiles = true;
  let tail = Promise.resolve();
  const onProblem = (message: string) => notify({ type: "proxy-problem", message });
  const enqueue = (step: () => Promise<void>) => {
    tail = tail.then(step).catch((error: unknown) => onProblem(reasonOf(error)));
    return tail;
  };
  const stop = async () => {
    await controller?.stop();
    controller = undefined;
  };

  return {
    reach,
    formerlyRoutedIds: () => {
      const services = table.settings?.ingress ? [...table.services.values()] : [];
      const present = new Set(
        services.flatMap(({ serviceId, routes }) => (routes ? serviceId : [])),
      );
      const lost = routedIds.difference(present);
      const used = lost.size > 0 ? table.endpoints.values().map((it) => it.serviceId) : [];
      const former = lost.intersection(new Set(used));
      routedIds = present.union(former);
      return [...former].sort();
    },
    prepare: () => {
      if (dir === undefined || !table.settings) return () => undefined;
      const settings = table.settings.ingress;
      const services = settings ? routedServices(table) : [];
      const update = async () => {
        if (!settings) {
          await stop();
          if (mayHaveFiles) await emptyDirectory(join(dir, CONFIG_DIR));
          mayHaveFiles = false;
          return;
        }
        mayHaveFiles = true;
        if (!controller) {
          const { startProxyController } = await import("../proxy/controller.ts");
          controller = startProxyController({ dir, onProblem });
          if (certificates) controller.setCertificates(certificates);
          controller.setUnhealthy(isRemoved || isStranded);
          if (isStranded && mark !== undefined && existsSync(dir)) await writeFile(mark, "");
        }
        controller.update({ settings, services, publishers: publishersOf(table, settings) });
      };
      return () => void enqueue(update);
    },
    settled: async () => {
      const settled = tail.then(() => controller?.settled());
      await within(settled, SETTLE_MS_MAX);
    },
    setCertificates: (next) => {
      certificates = next;
      controller?.setCertificates(next);
    },
    setRemoved: (next) => {
      isRemoved = next;
      controller?.setUnhealthy(isRemoved || isStranded);
    },
    status: async () =>
      (await controller?.status()) ?? {
        isServing: false,
        problem: "the node has not received the ingress settings",
        certificateIds: [],
        oldWorkers: 0,
      },
    metrics: async () => controller?.metrics(),
    wipe: () =>
      enqueue(async () => {
        await stop();
        certificates = undefined;
        if (dir !== undefined) await rm(dir, { recursive: true, force: true });
      }),
    stop: () => {
      reach.stop();
      return enqueue(stop);
    },
  };
}

/** Returns the services that have routes, each with the addresses of the tasks that should get new requests. */
export function routedServices(table: MeshTable): RoutedService[] {
  const services = [...table.services.values()].filter((it) => it.routes && !it.isClosed);
  const ready = new Map(services.map(({ serviceId }) => [serviceId, [] as EndpointEntry[]]));
  for (const endpoint of table.endpoints.values()) {
    // Without managers, its node can report a replaced task as ready. The routes no longer protect its pages.
    if (endpoint.isReady && !endpoint.isOutOfSlot) ready.get(endpoint.serviceId)?.push(endpoint);
  }
  const networkById = new Map([...table.networks.values()].map((network) => [network.id, network]));
  const peers = [...table.peers.values()];
  const self = peers.find(({ nodeId }) => nodeId === table.settings?.nodeId);
  const rank = self ? rankOf(self, peers) : { rank: 0, count: 1 };
  const addressesOf = (tasks: readonly EndpointEntry[]) =>
    tasks.flatMap((task) => publishAddressOf(task, networkById) ?? []);
  return services.map(({ serviceId, name, routes = [], balancing, subset, skipped }) => {
    const choose = (tasks: readonly EndpointEntry[]) => {
      const local = balancing?.isLocalFirst
        ? tasks.filter(({ nodeId }) => nodeId === table.settings?.nodeId)
        : [];
      if (local.length > 0) return addressesOf(local);
      const addresses = addressesOf(tasks);
      return subset === undefined ? addresses : subsetOf(ringOf(addresses), subset, rank);
    };
    const tasks = ready.get(serviceId) ?? [];
    const without = (addresses: ReadonlySet<string>) => {
      const rest = tasks.filter((task) => !addresses.has(task.addresses[0]?.address ?? ""));
      // A task may be listed only because its node has yet to check the port.
      return choose(rest.length > 0 ? rest : tasks);
    };
    return {
      name,
      routes: routes.map(unsealRoute),
      hasAffinity: balancing?.hasAffinity === true,
      addresses: choose(tasks),
      ...(skipped && { addressesFor: lookupByRoute(skipped, without) }),
    };
  });
}

/** Returns the services that publish one of the proxy's ports. The mesh diverts such a port's connections to them. */
function publishersOf(table: MeshTable, ports: { httpPort: number; httpsPort: number }) {
  return [...table.services.values()].flatMap((service) =>
    service.ports
      .filter(({ protocol }) => protocol === "tcp")
      .filter(({ publishedPort }) => [ports.httpPort, ports.httpsPort].includes(publishedPort))
      .map(({ publishedPort }) => ({ serviceName: service.name, port: publishedPort })),
  );
}

/** Keeps the directory itself, because a container may have mounted it. */
async function emptyDirectory(dir: string): Promise<void> {
  for (const name of await readdir(dir).catch(() => [])) {
    await rm(join(dir, name), { recursive: true, force: true });
  }
}
