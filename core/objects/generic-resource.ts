/**
 * A user-defined resource, in the Docker API's format. A named resource (`gpu=UUID-1`) is given to one task. A discrete
 * resource (`ssd=3`) is only counted. Nodes advertise both kinds through the engine's `node-generic-resources` setting.
 * A service requests an amount. If the node has named resources, each task is assigned specific names.
 *
 * Source: SwarmKit api/genericresource.
 */
export type GenericResource =
  | { NamedResourceSpec: { Kind: string; Value: string } }
  | { DiscreteResourceSpec: { Kind: string; Value: number } };

/**
 * Parses a list of generic resources from an API client or a Docker Engine. Malformed items are dropped. So are items
 * with an amount of zero, which Go's JSON encoder sends without a value.
 */
export function readGenericResources(list: readonly unknown[]): GenericResource[] {
  const resources: GenericResource[] = [];
  for (const item of list) {
    const { Kind, Value } = objectField(item, "NamedResourceSpec") ?? {};
    if (typeof Kind === "string" && typeof Value === "string" && Kind && Value) {
      resources.push({ NamedResourceSpec: { Kind, Value } });
      continue;
    }
    const discrete = objectField(item, "DiscreteResourceSpec") ?? {};
    // A large amount is a string (int64.ts).
    const amount = { Kind: textOf(discrete["Kind"]), Value: Number(discrete["Value"]) };
    if (amount.Kind && amount.Value > 0) resources.push({ DiscreteResourceSpec: amount });
  }
  return resources;
}

function objectField(item: unknown, name: string): Record<string, unknown> | undefined {
  if (typeof item !== "object" || item === null) return undefined;
  const part = Object.entries(item).find(([key]) => key === name)?.[1] as unknown;
  // The value is known to be an object. Callers check each of its fields.
  return typeof part === "object" && part !== null ? (part as Record<string, unknown>) : undefined;
}

function textOf(value: unknown): string {
  return typeof value === "string" ? value : "";
}

/**
 * Validates a service's generic resource reservations. A named resource counts as an amount of one.
 * Returns an error message, or undefined if all are valid.
 */
export function genericReservationProblem(list: readonly unknown[]): string | undefined {
  for (const item of list) {
    if (readGenericResources([item]).some((it) => "NamedResourceSpec" in it)) continue;
    const { Kind, Value } = objectField(item, "DiscreteResourceSpec") ?? {};
    const isValidAmount =
      Value === undefined || (Number.isInteger(Number(Value)) && Number(Value) >= 0);
    if (typeof Kind !== "string" || Kind === "" || !isValidAmount) {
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
    values.getOrInsert(name, []).push(String(Value));
  }
  return [...values].map(([name, list]) => `${name}=${list.join(",")}`);
}
