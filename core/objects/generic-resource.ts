/**
 * Generic resources are user-defined: either named (`gpu=UUID-1`, each given to one task) or discrete (`ssd=3`,
 * counted). Nodes advertise both kinds through the engine's `node-generic-resources`. Services request amounts, and a
 * task gets specific names if its node has named resources. The shape is the Docker API's.
 *
 * Source: SwarmKit api/genericresource.
 */
export type GenericResource =
  | { NamedResourceSpec: { Kind: string; Value: string } }
  | { DiscreteResourceSpec: { Kind: string; Value: number } };

/**
 * Parses a list of generic resources from an API client or a Docker Engine. It drops malformed items and items with an
 * amount of zero (a field that Go's JSON encoding omits).
 */
export function readGenericResources(list: readonly unknown[]): GenericResource[] {
  const resources: GenericResource[] = [];
  for (const item of list) {
    const { Kind, Value } = partOf(item, "NamedResourceSpec") ?? {};
    if (typeof Kind === "string" && typeof Value === "string" && Kind && Value) {
      resources.push({ NamedResourceSpec: { Kind, Value } });
      continue;
    }
    const discrete = partOf(item, "DiscreteResourceSpec") ?? {};
    if (typeof discrete["Kind"] === "string" && typeof discrete["Value"] === "number") {
      const { Kind, Value } = discrete;
      if (Kind && Value > 0) resources.push({ DiscreteResourceSpec: { Kind, Value } });
    }
  }
  return resources;
}

function partOf(item: unknown, name: string): Record<string, unknown> | undefined {
  if (typeof item !== "object" || item === null) return undefined;
  const part = Object.entries(item).find(([key]) => key === name)?.[1] as unknown;
  // The value is known to be an object. Callers check each of its fields.
  return typeof part === "object" && part !== null ? (part as Record<string, unknown>) : undefined;
}

function textOf(value: unknown): string {
  return typeof value === "string" ? value : "";
}

/** Validates a service's generic reservations, which must be amounts. Returns an error message, or undefined. */
export function genericReservationProblem(list: readonly unknown[]): string | undefined {
  for (const item of list) {
    const named = partOf(item, "NamedResourceSpec");
    // Services may reserve only amounts, not named resources. Source of the message: SwarmKit
    // api/genericresource/validate.go.
    if (named) return `invalid argument for resource ${textOf(named["Kind"])}`;
    const { Kind, Value } = partOf(item, "DiscreteResourceSpec") ?? {};
    const isWhole = Value === undefined || (Number.isSafeInteger(Value) && Number(Value) >= 0);
    if (typeof Kind !== "string" || Kind === "" || !isWhole) {
      return "invalid generic resource reservation: it must be a DiscreteResourceSpec with a Kind and a non-negative integer Value";
    }
  }
  return undefined;
}

/** Returns one environment variable per kind: `DOCKER_RESOURCE_<KIND>=<name>,<name>` or `=<amount>`. */
export function resourceEnvironment(resources: readonly GenericResource[]): string[] {
  const values = new Map<string, string[]>();
  for (const resource of resources) {
    const { Kind, Value } =
      "NamedResourceSpec" in resource ? resource.NamedResourceSpec : resource.DiscreteResourceSpec;
    const name = `DOCKER_RESOURCE_${Kind.toUpperCase()}`;
    const found = values.get(name);
    if (found) found.push(String(Value));
    else values.set(name, [String(Value)]);
  }
  return [...values].map(([name, list]) => `${name}=${list.join(",")}`);
}
