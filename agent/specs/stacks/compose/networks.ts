/** Converts a stack's networks and each service's network attachments. */
import type { TaskSpec } from "../../../../core/objects/task.ts";
import { compareText } from "../../../../core/text.ts";
import type { Context, Declared } from "./context.ts";
import { checkKeys } from "./keys.ts";
import type { NetworkModel } from "./model.ts";
import type { Mapping, Node } from "./node.ts";
import { stackLabels } from "./order.ts";
import { child, readBoolean, readList, readMap, readText, readTextMap, readTexts } from "./read.ts";
import { reportInvalidValue } from "./report.ts";

export const DEFAULT_NETWORK = "default";
const DEFAULT_DRIVER = "overlay";
/** The Docker Engine's predefined networks, which do not resolve service names. */
const PREDEFINED = new Set(["host", "bridge", "none", "default"]);

type Attachment = NonNullable<TaskSpec["Networks"]>[number];
export type Attachments = {
  networks: Attachment[];
  /** Static IPv4 addresses, keyed by the network's full name. */
  addresses: Record<string, string>;
  /** The networks' keys in the Compose file. */
  keys: string[];
};

export function readAttachments(
  context: Context,
  service: string,
  node: Node | undefined,
): Attachments {
  const { report } = context;
  const map = readMap(report, node);
  const entries: [string, Node | undefined][] = map?.entries.size
    ? [...map.entries]
    : [[DEFAULT_NETWORK, undefined]];
  const networks: Attachment[] = [];
  const addresses: Record<string, string> = {};
  const keys: string[] = [];
  for (const [key, value] of entries) {
    const declared = context.declared("networks", key);
    if (!declared) {
      const message = `undefined network: add \`${key}:\` to the top-level networks`;
      if (value) reportInvalidValue(report, value, message);
      continue;
    }
    const { name } = declared;
    keys.push(key);
    const options = readMap(report, value);
    if (options) checkKeys(report, "service.networks.*", options);
    const aliases = readTexts(report, child(options, "aliases")) ?? [];
    const driverOptions = readTextMap(report, child(options, "driver_opts"));
    const address = readText(report, child(options, "ipv4_address"));
    if (address) addresses[name] = address;
    networks.push({
      Target: name,
      ...(PREDEFINED.has(name) && aliases.length === 0
        ? {}
        : { Aliases: PREDEFINED.has(name) ? aliases : [...aliases, service] }),
      ...(driverOptions ? { DriverOpts: driverOptions } : {}),
    });
  }
  return { networks: networks.sort((a, b) => compareText(a.Target, b.Target)), addresses, keys };
}

export function readNetwork(context: Context, { name, map }: Declared): NetworkModel {
  const { report, stack } = context;
  return {
    Name: name,
    Driver: readText(report, child(map, "driver")) || DEFAULT_DRIVER,
    Labels: stackLabels(stack, readTextMap(report, child(map, "labels"))),
    Options: readTextMap(report, child(map, "driver_opts")) ?? {},
    Internal: readBoolean(report, child(map, "internal")) ?? false,
    Attachable: readBoolean(report, child(map, "attachable")) ?? false,
    EnableIPv6: readBoolean(report, child(map, "enable_ipv6")) ?? false,
    IPAM: readIpam(context, child(map, "ipam")),
  };
}

function readIpam({ report }: Context, node: Node | undefined): NetworkModel["IPAM"] {
  const ipam = readMap(report, node);
  if (ipam) checkKeys(report, "network.ipam", ipam);
  const Config: NetworkModel["IPAM"]["Config"] = [];
  for (const item of readList(report, child(ipam, "config"))?.items ?? []) {
    const pool = readMap(report, item);
    if (!pool) continue;
    checkKeys(report, "network.ipam.config[]", pool);
    const text = (key: string) => readText(report, child(pool, key));
    const [subnet, range, gateway] = [text("subnet"), text("ip_range"), text("gateway")];
    const auxiliary = readTextMap(report, child(pool, "aux_addresses"));
    Config.push({
      ...(subnet ? { Subnet: subnet } : {}),
      ...(range ? { IPRange: range } : {}),
      ...(gateway ? { Gateway: gateway } : {}),
      ...(auxiliary ? { AuxiliaryAddresses: auxiliary } : {}),
    });
  }
  return {
    Driver: readText(report, child(ipam, "driver")) ?? "",
    Options: readTextMap(report, child(ipam, "options")) ?? {},
    Config,
  };
}

/** Reads `network_mode`. Reports an error if the mode is `service:<name>`, or if the service also has `networks`. */
export function readNetworkMode(context: Context, service: Mapping): string | undefined {
  const { report } = context;
  const node = child(service, "network_mode");
  const mode = readText(report, node);
  if (!node || mode === undefined) return undefined;
  if (mode.startsWith("service:")) {
    reportInvalidValue(
      report,
      node,
      "service:<name> is not supported, because the tasks may run on different nodes: use a shared network",
    );
    return undefined;
  }
  if (service.entries.has("networks")) {
    reportInvalidValue(
      report,
      node,
      "network_mode and networks cannot be combined: remove one of them",
    );
  }
  return mode === DEFAULT_NETWORK ? undefined : mode;
}
