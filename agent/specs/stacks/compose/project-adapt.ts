/**
 * Rewrites the settings of a project that assume a single host into their equivalents on a cluster. The result is a
 * tree that the converter reads like any stack file.
 */
import { isSecretLabel } from "../../../../core/objects/label-secrets.ts";
import { isBindOption } from "../../../../core/objects/local-data.ts";
import { parseImageName } from "../../images/image-name.ts";
import { checkKeys } from "./keys.ts";
import { counted } from "./limits.ts";
import { lookupIn } from "./model.ts";
import { builtImageName, serviceName } from "./names.ts";
import { DEFAULT_NETWORK } from "./networks.ts";
import {
  entriesOf,
  isNull,
  itemsOf,
  listNode,
  mapChildren,
  mapNode,
  type Mapping,
  type Node,
  nullNode,
  textAt,
  textNode,
  updateAt,
  withEntries,
} from "./node.ts";
import { oneOffCopiesOf } from "./one-off-copies.ts";
import { isAnyAddress } from "./ports.ts";
import { child, isSet, readList, readMap, readText } from "./read.ts";
import { type Report, reportInvalidValue, warn } from "./report.ts";

const RESTART_CONDITIONS = { always: "any", "unless-stopped": "any", no: "none" };

/** The services by key. The steps below replace entries in place. */
type Services = Map<string, Mapping>;

/** Returns the rewritten tree and, by service name, the key of the service whose `build` produces its image. */
export function adaptProject(
  report: Report,
  stack: string,
  project: Mapping,
): { file: Mapping; builtBy: Record<string, string> } {
  const services: Services = new Map();
  for (const [key, node] of entriesOf(child(project, "services"))) {
    if (node.kind === "map") services.set(key, node);
  }
  const builtBy = applyBuilds(report, stack, services);
  applyAliases(report, services);
  applyVolumesFrom(report, services);
  applyJobs(report, services);
  for (const [key, service] of services)
    services.set(key, adaptPorts(report, adaptRestart(service)));
  let file = updateAt(withEntries(project, { name: undefined }), ["services"], (section) =>
    mapChildren(section, (service, key) => services.get(key) ?? service),
  );
  file = updateAt(file, ["networks", "*"], (network) => adaptNetwork(report, network));
  for (const [, volume] of entriesOf(child(file, "volumes"))) checkDevice(report, volume);
  return { file: withoutUnusedData(file, services), builtBy };
}

/** Returns the name under which a service's `build` is known. */
export function imageOf(stack: string, key: string, service: Node): string {
  return textAt(service, "image") || builtImageName(stack, key);
}

function applyBuilds(report: Report, stack: string, services: Services): Record<string, string> {
  const keyOf = (image: string) => JSON.stringify(parseImageName(image) ?? image);
  const builders = new Map<string, string>();
  const hasBuild = (service: Mapping) => !isNull(child(service, "build"));
  for (const [key, service] of services) {
    if (hasBuild(service)) builders.getOrInsert(keyOf(imageOf(stack, key, service)), key);
  }
  const builtBy: Record<string, string> = {};
  for (const [key, service] of services) {
    const build = readMap(report, child(service, "build"));
    if (build)
      checkKeys(
        report,
        "service.build",
        isSet(report, build, "privileged") ? build : withEntries(build, { privileged: undefined }),
      );
    const builder = hasBuild(service) ? key : builders.get(keyOf(textAt(service, "image")));
    if (builder === undefined) {
      services.set(key, withEntries(service, { build: undefined }));
      continue;
    }
    builtBy[serviceName({ stack, isProject: true }, key)] = builder;
    const image = textNode(service, imageOf(stack, key, service), `${service.path}.image`);
    // A built image comes from the cluster, so no pull policy applies.
    services.set(key, withEntries(service, { image, build: undefined, pull_policy: undefined }));
  }
  return builtBy;
}

/** Turns `container_name` and `links` into network aliases. A link also starts the linked service first. */
function applyAliases(report: Report, services: Services): void {
  const aliases = new Map<string, Node[]>();
  for (const [key, service] of services) {
    const name = child(service, "container_name");
    if (name && readText(report, name)) aliases.getOrInsert(key, []).push(name);
    const links = readList(report, child(service, "links"))?.items ?? [];
    const dependencies = new Map(entriesOf(child(service, "depends_on")));
    let added: Node | undefined;
    for (const link of links) {
      const [target = "", alias] = (readText(report, link) ?? "").split(":");
      if (alias) aliases.getOrInsert(target, []).push(textNode(link, alias));
      if (dependencies.has(target)) continue;
      dependencies.set(target, nullNode(link));
      added = link;
    }
    const changes = added && { depends_on: mapNode(added, dependencies) };
    services.set(
      key,
      withEntries(service, { container_name: undefined, links: undefined, ...changes }),
    );
  }
  for (const [key, service] of services) {
    const names = aliases.get(key);
    if (!names || !isNull(child(service, "network_mode"))) continue;
    const declared = child(service, "networks");
    const isDefault = isNull(declared) || (declared?.kind === "map" && declared.entries.size === 0);
    const networks =
      declared && !isDefault ? declared : mapNode(service, [[DEFAULT_NETWORK, nullNode(service)]]);
    const withAliases = (options: Node) => {
      const all = [...itemsOf(child(options, "aliases")), ...names];
      counted(report, "copies", listNode(options, names));
      const unique = new Map(all.map((node) => [readText(report, node), node]));
      unique.delete(key);
      const map = readMap(report, options) ?? mapNode(options, []);
      return withEntries(map, { aliases: listNode(options, [...unique.values()]) });
    };
    services.set(key, withEntries(service, { networks: mapChildren(networks, withAliases) }));
  }
}

/** Replaces `volumes_from: [service]` with that service's mounts. */
function applyVolumesFrom(report: Report, services: Services): void {
  const done = new Set<string>();
  const apply = (key: string): Mapping | undefined => {
    const service = services.get(key);
    const list = child(service, "volumes_from");
    if (!service || list?.kind !== "list" || done.has(key)) return service;
    done.add(key);
    const mounts = new Map<string, Node>();
    const containers = list.items.filter((item) => {
      const [name = "", mode] = (readText(report, item) ?? "").split(":");
      if (name === "container") return true;
      const other = apply(name);
      if (!other) reportInvalidValue(report, item, `service ${name} is not defined`);
      else
        warn(
          report,
          item,
          `only the named volumes and bind mounts of ${name} are shared, not anonymous volumes or those that its image declares`,
        );
      for (const mount of itemsOf(child(other, "volumes"))) {
        counted(report, "copies", mount);
        if (mount.kind !== "map" || textAt(mount, "source") === "") continue;
        const changes = mode === "ro" ? { read_only: textNode(item, "true") } : {};
        mounts.set(textAt(mount, "target"), withEntries(mount, changes));
      }
      return false;
    });
    for (const mount of itemsOf(child(service, "volumes")))
      mounts.set(textAt(mount, "target"), mount);
    const volumes = listNode(list, [...mounts.values()]);
    services.set(key, withEntries(service, { volumes, volumes_from: listNode(list, containers) }));
    return services.get(key);
  };
  for (const key of services.keys()) apply(key);
}

/** Makes a job of each service that only copies a database, or whose completion another one awaits. */
function applyJobs(report: Report, services: Services): void {
  const awaited = new Set(
    [...services.values()]
      .flatMap((service) => entriesOf(child(service, "depends_on")))
      .filter(([, item]) => textAt(item, "condition") === "service_completed_successfully")
      .map(([name]) => name),
  );
  for (const key of new Set([...awaited, ...oneOffCopiesOf(services)])) {
    const service = services.get(key);
    if (!service) continue;
    const deploy = readMap(report, child(service, "deploy")) ?? mapNode(service, []);
    const mode = textAt(deploy, "mode") || "replicated";
    if (mode.endsWith("-job")) continue;
    if (!awaited.has(key))
      warn(
        report,
        service,
        "copies a database and exits, so it is a job, which does not run with each deployment: set deploy.mode to replicated-job, or to replicated to overwrite the copy each time",
      );
    for (const node of [child(deploy, "update_config"), child(deploy, "rollback_config")]) {
      if (node)
        warn(
          report,
          node,
          awaited.has(key)
            ? "ignored: another service waits for this one to complete, so it is a job"
            : "ignored: this service only copies data, so it is a job",
        );
    }
    const changes = {
      mode: textNode(deploy, `${mode}-job`),
      update_config: undefined,
      rollback_config: undefined,
    };
    services.set(key, withEntries(service, { deploy: withEntries(deploy, changes) }));
  }
}

/**
 * Chooses a policy for a service without `restart`. Compose never restarts such a container, but then nothing would
 * replace the tasks of a failed node. A server is therefore always restarted, and any other service may finish.
 */
function adaptRestart(service: Mapping): Mapping {
  const deploy = child(service, "deploy");
  if (textAt(service, "restart") !== "" || !isNull(child(deploy, "restart_policy"))) {
    // Compose also accepts the values of `restart` as a condition.
    return updateAt(service, ["deploy", "restart_policy", "condition"], (node) => {
      const condition =
        node.kind === "scalar" ? lookupIn(RESTART_CONDITIONS)(node.text) : undefined;
      return condition === undefined ? node : textNode(node, condition);
    });
  }
  const isServer = ["ports", "expose", "healthcheck"].some((key) => !isNull(child(service, key)));
  const isJob = textAt(deploy, "mode").endsWith("-job");
  if (isServer && !isJob) return service;
  return withEntries(service, { restart: textNode(service, isJob ? "no" : "on-failure") });
}

/** Drops the ports that are bound to one address. A cluster can only publish on all, which would expose them. */
function adaptPorts(report: Report, service: Mapping): Mapping {
  const list = child(service, "ports");
  if (list?.kind !== "list") return service;
  const ports = new Map<string, Node>();
  for (const port of list.items) {
    const ip = textAt(port, "host_ip");
    if (!isAnyAddress(ip)) {
      warn(
        report,
        port,
        `not published, because a cluster cannot restrict a port to the address ${ip}: other services can still connect; remove the address to publish the port on every address of every node`,
      );
      continue;
    }
    // The same port for 0.0.0.0 and for [::] is one port.
    const identity = [
      textAt(port, "published"),
      textAt(port, "target"),
      textAt(port, "protocol") || "tcp",
    ];
    ports.set(
      identity.join(),
      port.kind === "map" ? withEntries(port, { host_ip: undefined }) : port,
    );
  }
  return withEntries(service, { ports: listNode(list, [...ports.values()]) });
}

function adaptNetwork(report: Report, network: Node): Node {
  const driver = child(network, "driver");
  if (network.kind !== "map" || !driver || textAt(network, "driver") !== "bridge") return network;
  const options = child(network, "driver_opts");
  const dropped = options ? ", without the bridge's driver_opts" : "";
  warn(
    report,
    driver,
    `a bridge network cannot span nodes, so an overlay network is used${dropped}`,
  );
  return withEntries(network, { driver: undefined, driver_opts: undefined });
}

function checkDevice(report: Report, volume: Node): void {
  const options = child(volume, "driver_opts");
  const device = child(options, "device");
  if (!device || !isBindOption(textAt(options, "o")) || textAt(options, "device").startsWith("/"))
    return;
  reportInvalidValue(
    report,
    device,
    "must be an absolute path on the node: for a path of the project, use a bind mount such as ./data:/data",
  );
}

/** Drops the secrets and configs that no service mounts. Their files may be missing, or meant only for a build. */
function withoutUnusedData(file: Mapping, services: Services): Mapping {
  const secretsIn = (labels: ReturnType<typeof child>) =>
    entriesOf(labels).flatMap(([label]) => (isSecretLabel(label) ? [textAt(labels, label)] : []));
  return ["secrets", "configs"].reduce((result, section) => {
    const used = new Set(
      [...services.values()].flatMap((service) => [
        ...itemsOf(child(service, section)).map((item) => textAt(item, "source")),
        ...secretsIn(child(child(service, "deploy"), "labels")),
      ]),
    );
    return updateAt(result, [section], (map) =>
      map.kind === "map"
        ? mapNode(
            map,
            entriesOf(map).filter(([key]) => used.has(key)),
          )
        : map,
    );
  }, file);
}
