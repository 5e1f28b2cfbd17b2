/** Expands the short port syntax, and converts the long syntax to EndpointSpec.Ports. */
import type { PortConfig } from "../../../../core/objects/service.ts";
import { checkKeys } from "./keys.ts";
import { mapNode, type Mapping, type Node, textNode, textsNode } from "./node.ts";
import { child, readList, readMap, readText, readInteger, readEnum } from "./read.ts";
import { type Report, reportInvalidValue, warn } from "./report.ts";

const PORT_MAX = 65_535;
/** The maximum number of ports in one range. */
const RANGE_MAX = 1_000;
const PROTOCOLS = ["tcp", "udp", "sctp"] as const;
const GRAMMAR =
  "must be [published:]target[/protocol], with single ports or equally long ranges (such as 8000-8010) of at most 1000 ports";
/** `[address:][published:]target[/protocol]`; an IPv6 address is in brackets. */
const SHORT =
  /^(?:(?:(?<ip>\[[0-9a-fA-F:.]*\]|\d+\.\d+\.\d+\.\d+):)?(?<published>\d+(?:-\d+)?)?:)?(?<target>\d+(?:-\d+)?)(?:\/(?<protocol>[a-z]+))?$/i;

type PortRange = { first: number; count: number };

/**
 * Expands a port entry into one long-syntax map per port. If a range is published for a single target, every port in
 * the range forwards to that target. Source: docker/cli, toServicePortConfigs.
 */
export function expandPort(report: Report, node: Node, isProject = false): Node[] {
  if (node.kind === "map") return expandLong(report, node);
  if (node.kind === "list") {
    reportInvalidValue(report, node, GRAMMAR);
    return [];
  }
  const groups = SHORT.exec(node.text)?.groups;
  const target = parseRange(groups?.["target"]);
  const published = parseRange(groups?.["published"]);
  const isPublished = groups?.["published"] !== undefined;
  const doRangesMatch = !isPublished || target?.count === 1 || target?.count === published?.count;
  if (!target || target.first === 0 || (isPublished && !published) || !doRangesMatch) {
    reportInvalidValue(report, node, GRAMMAR);
    return [];
  }
  const ip = groups?.["ip"] ?? "";
  if (!isProject && !isAnyAddress(ip)) {
    warn(report, node, `the address ${ip} is ignored: the port is published on all addresses`);
  }
  return range(Math.max(target.count, published?.count ?? 1)).map((i) =>
    textsNode(node, {
      mode: "ingress",
      host_ip: isProject && ip !== "" ? ip : undefined,
      target: String(target.first + (target.count === 1 ? 0 : i)),
      published: published && published.first > 0 ? String(published.first + i) : undefined,
      protocol: (groups?.["protocol"] ?? "tcp").toLowerCase(),
    }),
  );
}

/** Reports whether a port's host IP stands for all addresses. */
export function isAnyAddress(ip: string): boolean {
  return ["", "0.0.0.0", "::", "[::]"].includes(ip);
}

function expandLong(report: Report, node: Mapping): Node[] {
  const publishedNode = node.entries.get("published");
  if (publishedNode?.kind !== "scalar" || !publishedNode.text.includes("-")) return [node];
  const published = parseRange(publishedNode.text);
  if (!published) {
    reportInvalidValue(
      report,
      publishedNode,
      "must be a port, or a range (such as 8000-8010) of at most 1000 ports",
    );
    return [];
  }
  return range(published.count).map((i) =>
    mapNode(node, [
      ...node.entries,
      ["published", textNode(publishedNode, String(published.first + i))] as const,
    ]),
  );
}

export function readPorts(report: Report, node: Node | undefined): PortConfig[] {
  const ports: PortConfig[] = [];
  for (const item of readList(report, node)?.items ?? []) {
    const port = readMap(report, item);
    if (!port) continue;
    checkKeys(report, "service.ports[]", port);
    const target = readInteger(report, child(port, "target"), { min: 1, max: PORT_MAX });
    const published = readInteger(report, child(port, "published"), { min: 0, max: PORT_MAX });
    const protocol = readEnum(report, child(port, "protocol"), PROTOCOLS);
    const mode = readEnum(report, child(port, "mode"), ["ingress", "host"]);
    const name = readText(report, child(port, "name"));
    if (target === undefined) {
      if (!port.entries.has("target")) reportInvalidValue(report, port, "`target` is required");
      continue;
    }
    ports.push({
      ...(name ? { Name: name } : {}),
      ...(protocol ? { Protocol: protocol } : {}),
      TargetPort: target,
      ...(published ? { PublishedPort: published } : {}),
      ...(mode ? { PublishMode: mode } : {}),
    });
  }
  return ports.sort((a, b) => (a.PublishedPort ?? 0) - (b.PublishedPort ?? 0));
}

/** Converts `expose` entries, such as `80` or `80-82/udp`, to the Engine API's ExposedPorts format. */
export function readExposed(report: Report, node: Node | undefined) {
  const exposed: Record<string, Record<string, never>> = {};
  for (const item of readList(report, node)?.items ?? []) {
    const text = readText(report, item) ?? "";
    if (!/^\d{1,5}(?:-\d{1,5})?(?:\/(?:tcp|udp|sctp))?$/.test(text)) {
      reportInvalidValue(report, item, "must be a port such as 80 or 53/udp");
      continue;
    }
    exposed[text.includes("/") ? text : `${text}/tcp`] = {};
  }
  return exposed;
}

function parseRange(text: string | undefined): PortRange | undefined {
  if (text === undefined) return undefined;
  const [first = 0, last = first] = text.split("-").map(Number);
  const count = last - first + 1;
  return count >= 1 && count <= RANGE_MAX && last <= PORT_MAX ? { first, count } : undefined;
}

function range(count: number): number[] {
  return Array.from({ length: count }, (_, i) => i);
}
