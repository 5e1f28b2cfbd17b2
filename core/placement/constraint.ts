/**
 * Placement constraints, of the form `key == value` or `key != value`. A node must satisfy all of them.
 *
 * The keys are node.id, node.hostname, node.ip (address or CIDR), node.role, node.platform.os, node.platform.arch,
 * node.labels.<name> and engine.labels.<name>. An unknown key never matches. A missing label counts as empty, so `!=`
 * matches. Values are compared in full, ignoring case.
 *
 * Source: SwarmKit manager/constraint. Unlike in SwarmKit, x86_64 equals amd64, and aarch64 equals arm64.
 */
import { ClusterError } from "../errors.ts";
import { isInBlock, parseIpv4, parseIpv4Block } from "../ipv4.ts";
import type { NodeObject } from "../objects/node.ts";
import { ownValue } from "../parse-json.ts";

export type Constraint = { key: string; operator: "==" | "!="; value: string };

const OPERATORS = ["==", "!="] as const;
const KEY_PATTERN = /^[a-z_][a-z0-9\-_.]+$/i;
const VALUE_PATTERN = /^[a-z0-9:\-_\s.*()?+[\]\\^$|/]+$/i;

/**
 * Parses a spec's constraints.
 * @throws {ClusterError} with code `invalid-argument` for the first invalid constraint.
 */
export function parseConstraints(list: readonly string[]): Constraint[] {
  return list.map((text) => {
    const result = parseConstraint(text);
    if (typeof result === "string") throw new ClusterError("invalid-argument", result);
    return result;
  });
}

/** Parses one constraint, or returns Docker Swarm's error message for it. */
function parseConstraint(text: string): Constraint | string {
  for (const operator of OPERATORS) {
    const position = text.indexOf(operator);
    if (position < 0) continue;
    const key = text.slice(0, position).trim();
    const value = text.slice(position + operator.length).trim();
    if (!KEY_PATTERN.test(key)) return `key '${key}' is invalid`;
    if (!VALUE_PATTERN.test(value)) return `value '${value}' is invalid`;
    return { key, operator, value };
  }
  return `constraint expected one operator from ${OPERATORS.join(", ")}`;
}

/** Like `parseConstraints`, but returns undefined if a constraint is invalid, in which case no node matches. */
export function readConstraints(list: readonly string[]): Constraint[] | undefined {
  const constraints: Constraint[] = [];
  for (const text of list) {
    const result = parseConstraint(text);
    if (typeof result === "string") return undefined;
    constraints.push(result);
  }
  return constraints;
}

/** Like `satisfiesAll`, for unparsed constraints. An invalid constraint matches no node. */
export function matchesConstraints(list: readonly string[], node: NodeObject): boolean {
  const constraints = readConstraints(list);
  return constraints !== undefined && satisfiesAll(constraints, node);
}

/** True when the node satisfies every constraint. */
export function satisfiesAll(constraints: readonly Constraint[], node: NodeObject): boolean {
  return constraints.every((constraint) => satisfies(constraint, node));
}

function satisfies({ key, operator, value }: Constraint, node: NodeObject): boolean {
  const lowerKey = key.toLowerCase();
  if (lowerKey === "node.ip") {
    const isInside = isAddressIn(node.status.addr, value);
    return isInside !== undefined && isInside === (operator === "==");
  }
  const actual = attributeOf(node, key, lowerKey);
  if (actual === undefined) return false;
  const normalise = lowerKey === "node.platform.arch" ? architectureOf : lower;
  return (normalise(actual) === normalise(value)) === (operator === "==");
}

function lower(text: string): string {
  return text.toLowerCase();
}

/**
 * Returns the node's value for a constraint key. Returns an empty string if the node has no value, and undefined if the
 * key is unknown.
 */
export function attributeOf(node: NodeObject, key: string, lowerKey: string): string | undefined {
  switch (lowerKey) {
    case "node.id":
      return node.id;
    case "node.hostname":
      return node.description?.Hostname ?? "";
    case "node.role":
      return node.role;
    case "node.platform.os":
      return node.description?.Platform.OS ?? "";
    case "node.platform.arch":
      return node.description?.Platform.Architecture ?? "";
    default:
      return labelOf(node, key);
  }
}

const NODE_LABEL_PREFIX = "node.labels.";
const ENGINE_LABEL_PREFIX = "engine.labels.";

/**
 * Returns the node's value for a key of the form `node.labels.<name>` or `engine.labels.<name>`. The result is empty if
 * the node lacks the label, and undefined for any other key.
 */
export function labelOf(node: NodeObject, key: string): string | undefined {
  const lowerKey = key.toLowerCase();
  if (lowerKey.startsWith(NODE_LABEL_PREFIX)) {
    return ownValue(node.spec.Labels, key.slice(NODE_LABEL_PREFIX.length)) ?? "";
  }
  if (lowerKey.startsWith(ENGINE_LABEL_PREFIX)) {
    return ownValue(node.description?.Engine.Labels, key.slice(ENGINE_LABEL_PREFIX.length)) ?? "";
  }
  return undefined;
}

/** Normalizes an architecture from uname's name (`x86_64`) to Docker's (`amd64`). */
export function architectureOf(name: string): string {
  const lowerName = name.toLowerCase();
  if (lowerName === "x86_64") return "amd64";
  if (lowerName === "aarch64") return "arm64";
  return lowerName;
}

/** Reports whether `address` lies in `range` (an address or CIDR block). Returns undefined if either is invalid. */
function isAddressIn(address: string, range: string): boolean | undefined {
  const value = parseIpv4(address);
  const block = parseIpv4Block(range.includes("/") ? range : `${range}/32`);
  return value === undefined || !block ? undefined : isInBlock(block, value);
}

export type Platform = { Architecture?: string; OS?: string };

/** Reports whether the list is empty or includes the node's platform. An empty field matches anything. */
export function supportsPlatform(platforms: readonly Platform[], node: NodeObject): boolean {
  if (platforms.length === 0) return true;
  const nodePlatform = node.description?.Platform;
  if (!nodePlatform) return false;
  return platforms.some(
    ({ Architecture = "", OS = "" }) =>
      (Architecture === "" ||
        architectureOf(Architecture) === architectureOf(nodePlatform.Architecture)) &&
      (OS === "" || OS.toLowerCase() === nodePlatform.OS.toLowerCase()),
  );
}
