/**
 * Finds the standalone containers on overlay networks that the DNS thread must know about
 * (net/dns/plain-containers.ts).
 *
 * A container that is created on an overlay network normally gets the network's gateway as its DNS server, and needs
 * nothing from this module. That setting cannot be added to an existing container, nor combined with user-supplied DNS
 * servers. In those cases the container's resolv.conf is rewritten to point at the gateway instead.
 */
import { join } from "node:path";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { parseIpv4 } from "../../../core/ipv4.ts";
import type { StandaloneContainer } from "../../../net/dns/plain-containers.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { type Engine, inspectIfPresent } from "../../platform/engine/client.ts";
import {
  DNS_GATEWAY_LABEL,
  LOCAL_CONFIG_LABEL,
  TASK_ID_LABEL,
} from "../../platform/host/engine-labels.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { checkShape } from "../../platform/host/shape.ts";

/**
 * Interval of the periodic refresh. It picks up changes that were made directly on the engine's socket, or that were
 * missed while the engine was down.
 */
const REFRESH_PERIOD_MS = 20_000;

const labels = z.record(z.string(), z.string()).nullish();
const networksSchema = z.array(
  z.looseObject({
    Name: z.string(),
    Internal: z.boolean().nullish(),
    Labels: labels,
    IPAM: z
      .looseObject({ Config: z.array(z.looseObject({ Gateway: z.string().nullish() })).nullish() })
      .nullish(),
  }),
);
const networkSettingsSchema = z
  .looseObject({
    Networks: z
      .record(
        z.string(),
        z.looseObject({
          IPAMConfig: z.looseObject({ IPv4Address: z.string().nullish() }).nullish(),
          Aliases: z.array(z.string()).nullish(),
        }),
      )
      .nullish(),
  })
  .nullish();
const listSchema = z.array(
  z.looseObject({
    Id: z.string(),
    Names: z.array(z.string()).nullish(),
    Labels: labels,
    NetworkSettings: networkSettingsSchema,
  }),
);
const detailsSchema = z.looseObject({
  HostConfig: z.looseObject({ Dns: z.array(z.string()).nullish() }),
  NetworkSettings: networkSettingsSchema,
});
const infoSchema = z.looseObject({ DockerRootDir: z.string() });
type Listed = z.infer<typeof listSchema>[number];
type Details = z.infer<typeof detailsSchema>;

export type ContainerDns = {
  /**
   * Lists the engine's containers and sends them to the DNS thread. Never rejects: a failure is logged, and the next
   * refresh tries again. Set `isAttached` if a container on an overlay network may have joined or left a network.
   */
  refresh(isAttached?: boolean): Promise<void>;
  stop(): void;
};

export function startContainerDns(options: {
  engine: Engine;
  /** Sends the container list to the DNS thread. Resolves with a description of each problem that the thread found. */
  publish(containers: StandaloneContainer[]): Promise<string[]>;
  log: Logger;
}): ContainerDns {
  const { log } = options;
  const find = createFinder(options.engine);
  let lastPublished: StandaloneContainer[] | undefined;
  let reported = new Set<string>();
  let isStopped = false;
  let mustList = true;

  const run = async () => {
    try {
      // Skip listing the engine's containers if none can be on an overlay network: the last listing found none, and
      // none has been attached since.
      const shouldList = mustList || lastPublished?.length !== 0;
      mustList = false;
      const containers = shouldList ? await find() : [];
      if (isStopped) return;
      const problems = await options.publish(containers);
      lastPublished = containers;
      for (const problem of problems.filter((text) => !reported.has(text))) {
        log.warn(
          { err: problem },
          "Failed to set up DNS for a standalone container, so it may not resolve names on its overlay networks",
        );
      }
      reported = new Set(problems);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      lastPublished = undefined;
      log.debug({ err: error.message }, "Failed to list the containers on overlay networks");
    }
  };

  // Only one refresh runs at a time. All calls that arrive meanwhile share a single follow-up refresh.
  let running = Promise.resolve();
  let queued: Promise<void> | undefined;
  const refresh = (isAttached = true) => {
    if (isStopped) return Promise.resolve();
    mustList ||= isAttached;
    queued ??= running.then(() => {
      queued = undefined;
      return run();
    });
    running = queued;
    return queued;
  };
  const timer = setInterval(() => void refresh(false), REFRESH_PERIOD_MS);
  timer.unref();
  void refresh();
  return {
    refresh,
    stop: () => {
      isStopped = true;
      clearInterval(timer);
    },
  };
}

function createFinder(engine: Engine): () => Promise<StandaloneContainer[]> {
  /** Cached inspect results, which stay valid while a container keeps its name and networks. */
  let inspected = new Map<string, Details>();

  return async () => {
    const networks = checkShape(await engine.getJson("/networks"), networksSchema);
    const gateways = overlayGateways(networks);
    if (gateways.size === 0) return [];
    const all = checkShape(await engine.getJson("/containers/json?all=1"), listSchema);
    const used = new Map<string, Details>();
    const inspect = async (container: Listed): Promise<Details | undefined> => {
      const key = JSON.stringify([container.Id, container.Names, networksOf(container)]);
      const details =
        used.get(key) ??
        inspected.get(key) ??
        (await inspectIfPresent(engine, container.Id, detailsSchema));
      if (!details) return undefined;
      used.set(key, details);
      return details;
    };
    const namesOn = new Map<string, string[]>();
    const localNamesOn = async (network: string) => {
      const names = namesOn.get(network) ?? [];
      if (namesOn.has(network)) return names;
      for (const other of all.filter((candidate) => networksOf(candidate).includes(network))) {
        const aliases = (await inspect(other))?.NetworkSettings?.Networks?.[network]?.Aliases ?? [];
        const containerNames = (other.Names ?? []).map((name) => name.slice(1));
        names.push(...[...containerNames, ...aliases].map((name) => name.toLowerCase()));
      }
      namesOn.set(network, names);
      return names;
    };

    const outside = new Set(
      networks.flatMap(({ Name, Internal }) => (Internal || gateways.has(Name) ? [] : [Name])),
    );
    let rootDir: string | undefined;
    const result: StandaloneContainer[] = [];
    for (const container of all.filter(({ Labels }) => Labels?.[TASK_ID_LABEL] === undefined)) {
      const overlays = networksOf(container).filter((name) => gateways.has(name));
      const details = overlays.length === 0 ? undefined : await inspect(container);
      const ownGateways = overlays.flatMap((name) => gateways.get(name) ?? []);
      const [gateway] = ownGateways;
      if (!details || gateway === undefined) continue;
      const id = container.Id;
      const addresses = overlays.flatMap(
        (name) => container.NetworkSettings?.Networks?.[name]?.IPAMConfig?.IPv4Address || [],
      );
      const hasOutsideNetwork = networksOf(container).some((name) => outside.has(name));
      const [upstream = ""] = details.HostConfig.Dns ?? [];
      if (ownGateways.includes(upstream)) {
        if (addresses.length > 1 || hasOutsideNetwork)
          result.push({ id, addresses, hasOutsideNetwork });
        continue;
      }
      // Collect the container's node-local networks. Skip the default bridge, on which the engine resolves no names.
      const locals = networksOf(container).filter(
        (name) => !gateways.has(name) && name !== "bridge",
      );
      const localNames: string[] = [];
      for (const network of locals) localNames.push(...(await localNamesOn(network)));
      // Build the resolv.conf path from the engine's root directory, because the engine reports the path only after the
      // container's first start.
      rootDir ??= checkShape(await engine.getJson("/info"), infoSchema).DockerRootDir;
      const redirect = {
        resolvConfPath: join(rootDir, "containers", id, "resolv.conf"),
        gateway,
        localNames: [...new Set(localNames)].toSorted(),
        isEngineUpstreamGone: container.Labels?.[DNS_GATEWAY_LABEL] === upstream,
      };
      result.push({ id, addresses, hasOutsideNetwork, redirect });
    }
    inspected = used;
    return result;
  };
}

function networksOf(container: Listed): string[] {
  return Object.keys(container.NetworkSettings?.Networks ?? {}).toSorted();
}

/** The IPv4 gateway of each overlay network that has a bridge on this node, by network name. */
function overlayGateways(networks: z.infer<typeof networksSchema>): Map<string, string> {
  const gateways = new Map<string, string>();
  for (const { Name, Labels, IPAM } of networks) {
    const isOverlay =
      Labels?.[NETWORK_ID_LABEL] !== undefined && Labels[LOCAL_CONFIG_LABEL] === undefined;
    const gateway = IPAM?.Config?.map(({ Gateway }) => Gateway ?? "").find(
      (address) => parseIpv4(address) !== undefined,
    );
    if (isOverlay && gateway !== undefined) gateways.set(Name, gateway);
  }
  return gateways;
}
