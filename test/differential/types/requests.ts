/** Derives requests from docker-types.ts: every field with boundary values and wrong types, and seeded combinations. */
import { isObject } from "../../../core/parse-json.ts";
import { seededRandom } from "../../fixtures/random.ts";
import {
  CONFIG_SPEC,
  encode,
  isIntegerType,
  NETWORK,
  NETWORK_SPEC,
  objectWith,
  RANGES,
  SECRET_SPEC,
  SERVICE,
  SERVICE_SPEC,
  type Struct,
  type Type,
} from "./docker-types.ts";

/** A path's segments are joined with dots, and a list has the one item 0. An undefined value omits the field. */
export type Change = { path: string; type: Type; value: unknown };

export type Subject = {
  request: Struct;
  base: object;
  /** By path prefix, the other fields that make a request valid if it has a field there. */
  contexts?: Record<string, Record<string, unknown>>;
};
export type Collection = Subject & { root: string; response: Struct };

export function fieldsOf(type: Type, path = ""): { path: string; type: Type }[] {
  const isLeaf = typeof type === "string" || type instanceof Set;
  const children = isLeaf ? [] : Object.entries<Type>(type as Struct);
  const below = children.flatMap(([key, child]) => fieldsOf(child, path ? `${path}.${key}` : key));
  return path === "" ? below : [{ path, type }, ...below];
}

/** 2^53 + 1 is the first integer that a double lacks. One year in nanoseconds is larger, but a double has it. */
const LARGE = [2n ** 53n + 1n, 31_536_000_000_000_000n];
const WRONG = ["true", "9007199254740993", true, 7n, 0.5, 2n ** 53n + 1n, [7n], { a: 7n }];
const SAMPLES = {
  string: ["", "ab", "/ab", "12345678901234567"],
  boolean: [false],
  float: [0n, 1n, -1n],
  base64: ["", "e30=", "e30", "{}", [256n]],
  ip: ["", "10.77.0.1", "fd00::1", "10.77.0.01", "ab"],
  cidr: ["", "10.77.0.0/25", "10.77.0.0", "010.77.0.0/24", "fd00::/64", "ab"],
  time: [],
  map: [{}, { a: "b" }, { Delay: "12345678901234567", Hard: "9007199254740993" }],
};

function valuesOf(type: Type): unknown[] {
  if (isIntegerType(type)) {
    const [min, max] = RANGES[type];
    return [min - 1n, min, -1n, 0n, 2n ** 32n, ...LARGE, max - 1n, max, max + 1n];
  }
  if (typeof type === "string") return SAMPLES[type];
  if (type instanceof Set) return [...type, "", "ab"];
  return Array.isArray(type) ? [[]] : [{}, { Unknown: 2n ** 53n + 1n }];
}

/** Returns every single change of the subject. */
export function changesOf({ request }: Subject): Change[] {
  return fieldsOf(request).flatMap(({ path, type }) => {
    const absent = path.endsWith(".0") ? [] : [undefined];
    const values = new Set([...absent, ...valuesOf(type), ...WRONG]);
    return [...values].map((value) => ({ path, type, value }));
  });
}

/** Returns `count` lists of two to five of the changes. */
export function combinations(changes: readonly Change[], seed: number, count: number): Change[][] {
  const random = seededRandom(seed);
  const below = (limit: number) => Math.floor(random.next() * limit);
  return Array.from({ length: count }, () =>
    Array.from({ length: 2 + below(4) }).flatMap(() => changes[below(changes.length)] ?? []),
  );
}

export function withValue(parent: unknown, path: string, value: unknown): unknown {
  if (path === "") return value;
  const [key = "", ...rest] = path.split(".");
  const child = withValue(valueAt(parent, key), rest.join("."), value);
  return key === "0" ? [child] : { ...(isObject(parent) ? parent : {}), [key]: child };
}

export function valueAt(value: unknown, path: string): unknown {
  const step = (parent: unknown, key: string) =>
    typeof parent === "object" ? (parent as Record<string, unknown> | null)?.[key] : undefined;
  return path.split(".").reduce(step, value);
}

export function requestOf({ base, contexts = {} }: Subject, changes: readonly Change[]): unknown {
  const context = Object.entries(contexts)
    .filter(([prefix]) => changes.some(({ path }) => `${path}.`.startsWith(`${prefix}.`)))
    .flatMap(([, fields]) => Object.entries(fields));
  const values = [...context, ...changes.map(({ path, value }) => [path, value] as const)];
  return values.reduce<unknown>((body, [path, value]) => withValue(body, path, value), base);
}

export function describeChanges(changes: readonly Change[]): string {
  return changes.map(({ path, value }) => `${path}=${encode(value) ?? "absent"}`).join(" ");
}

/** The IDs of a network, a secret and a config that are all named `given`. */
export type Given = { network: string; secret: string; config: string };

export function services({ network, secret, config }: Given): Collection {
  const T = "TaskTemplate";
  const C = `${T}.ContainerSpec`;
  const M = `${C}.Mounts.0`;
  const generic = `${T}.Resources.Reservations.GenericResources.0`;
  const own = (path: string, value: unknown) => ({ [path]: { [path]: value } });
  const mount = (Type: string, Source: string) => ({ [M]: { Type, Source, Target: "/m" } });
  const File = { Name: "file", UID: "0", GID: "0", Mode: 0o444n };
  const File2 = { ...File, Name: "file2" };
  return {
    root: "/services",
    request: SERVICE_SPEC,
    response: SERVICE,
    base: { Name: "typed", [T]: { ContainerSpec: { Image: "absent" } } },
    contexts: {
      [M]: mount("bind", "/tmp"),
      [`${M}.VolumeOptions`]: mount("volume", "data"),
      [`${M}.TmpfsOptions`]: mount("tmpfs", ""),
      [`${M}.ImageOptions`]: mount("image", "absent"),
      ...own(`${C}.Secrets.0`, { SecretID: secret, SecretName: "given", File }),
      ...own(`${C}.Configs.0`, { ConfigID: config, ConfigName: "given", File: File2 }),
      ...own(`${C}.Ulimits.0`, { Name: "memlock", Soft: 1n, Hard: RANGES.int64[1] }),
      ...own(generic, { DiscreteResourceSpec: { Kind: "ssd", Value: 1n } }),
      ...own(`${T}.Networks.0`, { Target: network }),
      ...own("Networks.0", { Target: network }),
      ...own("EndpointSpec.Ports.0", { TargetPort: 80n }),
      [`${T}.Resources.SwapBytes`]: { [`${T}.Resources.Limits.MemoryBytes`]: 2n ** 26n },
      "Mode.ReplicatedJob": { "Mode.ReplicatedJob.TotalCompletions": 1n },
      [`${T}.PluginSpec`]: {
        [T]: { Runtime: "plugin", PluginSpec: { name: "absent", remote: "absent" } },
        Mode: { Global: {} },
      },
    },
  };
}

const DATA = { Name: "typed", Data: "e30=" };
export const OTHER_COLLECTIONS: Collection[] = [
  { root: "/secrets", request: SECRET_SPEC, response: objectWith(SECRET_SPEC), base: DATA },
  { root: "/configs", request: CONFIG_SPEC, response: objectWith(CONFIG_SPEC), base: DATA },
  {
    root: "/networks",
    request: NETWORK_SPEC,
    response: NETWORK,
    base: { Name: "typed", Driver: "overlay", Scope: "swarm" },
    contexts: { "IPAM.Config.0": { "IPAM.Config.0.Subnet": "10.77.0.0/24" } },
  },
];

type Send = (path: string, body: unknown) => Promise<unknown>;

export async function createGiven(post: Send): Promise<Given> {
  const create = async (root: string, body: object) => {
    const created = await post(`${root}/create`, { ...body, Name: "given" });
    return String(valueAt(created, "ID") ?? valueAt(created, "Id"));
  };
  return {
    network: await create("/networks", { Driver: "overlay" }),
    secret: await create("/secrets", DATA),
    config: await create("/configs", DATA),
  };
}
