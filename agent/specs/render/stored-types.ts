/**
 * Hides the values in a stored spec that Go clients cannot decode. Up to version 0.3.0, these parts of a spec were
 * stored unchecked, and one such value fails a client's whole list. The request schemas now reject them.
 */
import { isIP } from "node:net";
import type { TaskSpec } from "../../../core/objects/task.ts";
import { isObject } from "../../../core/parse-json.ts";
import { isBase64 } from "../request/go-values.ts";
import type { ClusterSpec } from "../../../core/objects/cluster.ts";
import { INT64_MAX } from "../../../core/objects/int64.ts";

/** Returns the valid part of a value, or undefined if there is none. A valid value is not copied, for speed. */
type Filter = (value: unknown) => unknown;

function only(isValid: (value: unknown) => boolean): Filter {
  return (value) => (isValid(value) ? value : undefined);
}

function listOf(filter: Filter): Filter {
  const isValid = (item: unknown) => filter(item) === item;
  return (value) => {
    if (!Array.isArray(value)) return undefined;
    return value.every(isValid) ? value : value.map(filter).filter((item) => item !== undefined);
  };
}

/** Drops unknown fields, and corrects the letter case of the others, because Go ignores it. */
function struct(fields: Record<string, Filter>): Filter {
  const filters = new Map(Object.entries(fields));
  const repair = (value: Record<string, unknown>) => {
    const lowerCase = new Map(Object.entries(value).map(([key, it]) => [key.toLowerCase(), it]));
    const entries = [...filters].map(([name, filter]) => [
      name,
      filter(value[name] ?? lowerCase.get(name.toLowerCase())),
    ]);
    return Object.fromEntries(entries.filter(([, field]) => field !== undefined)) as unknown;
  };
  return (value) => {
    if (!isObject(value)) return undefined;
    for (const key in value)
      if (filters.get(key)?.(value[key]) !== value[key]) return repair(value);
    return value;
  };
}

const isText = (value: unknown) => typeof value === "string";
const text = only(isText);
const textMap = only((value) => isObject(value) && Object.values(value).every(isText));
const flag = only((value) => typeof value === "boolean");
const fileMode = only((value) => typeof value === "number" && value >>> 0 === value);
const int64 = only((value) =>
  isText(value)
    ? /^\d{16,19}$/.test(value) && BigInt(value) <= INT64_MAX
    : Number.isInteger(value) && Math.abs(Number(value)) < 2 ** 63,
);
const address = only((value) => isText(value) && isIP(value) !== 0);
const File = struct({ Name: text, UID: text, GID: text, Mode: fileMode });

const CONTAINER_FILTERS = Object.entries({
  Privileges: struct({
    CredentialSpec: struct({ Config: text, File: text, Registry: text }),
    SELinuxContext: struct({ Disable: flag, User: text, Role: text, Type: text, Level: text }),
    Seccomp: struct({
      Mode: text,
      Profile: only((value) => isText(value) && isBase64(value)),
    }),
    AppArmor: struct({ Mode: text }),
    NoNewPrivileges: flag,
  }),
  Mounts: listOf(
    struct({
      Type: text,
      Source: text,
      Target: text,
      ReadOnly: flag,
      Consistency: text,
      BindOptions: struct({
        Propagation: text,
        NonRecursive: flag,
        CreateMountpoint: flag,
        ReadOnlyNonRecursive: flag,
        ReadOnlyForceRecursive: flag,
      }),
      VolumeOptions: struct({
        NoCopy: flag,
        Labels: textMap,
        DriverConfig: struct({ Name: text, Options: textMap }),
        Subpath: text,
      }),
      TmpfsOptions: struct({ SizeBytes: int64, Mode: fileMode, Options: listOf(listOf(text)) }),
      ImageOptions: struct({ Subpath: text }),
    }),
  ),
  Secrets: listOf(struct({ File, SecretID: text, SecretName: text })),
  Configs: listOf(struct({ File, Runtime: struct({}), ConfigID: text, ConfigName: text })),
  DNSConfig: struct({
    Nameservers: listOf(address),
    Search: listOf(text),
    Options: listOf(text),
  }),
});
const genericResources = listOf(
  struct({
    NamedResourceSpec: struct({ Kind: text, Value: text }),
    DiscreteResourceSpec: struct({ Kind: text, Value: int64 }),
  }),
);

/** Reports whether Go reads the text as a netip.Prefix. */
export function isPrefix(cidr: string): boolean {
  const [, first = "", length] = /^([^/%]+)\/(0|[1-9]\d*)$/.exec(cidr) ?? [];
  const family = isIP(first);
  return family !== 0 && Number(length) <= (family === 4 ? 32 : 128);
}

const prefix = only((value) => isText(value) && isPrefix(value));
const ipamConfigs = listOf(struct({ Subnet: prefix, IPRange: prefix, Gateway: address }));

export function shownIpamConfigs(configs: readonly object[]): object[] {
  return (ipamConfigs(configs) as object[]).filter((config) => Object.keys(config).length > 0);
}

/** Returns a copy of the spec and of its ContainerSpec, which the caller may change. */
export function withDockerTypes(spec: TaskSpec): TaskSpec {
  const ContainerSpec: TaskSpec["ContainerSpec"] & Record<string, unknown> = {
    ...spec.ContainerSpec,
  };
  for (const [name, filter] of CONTAINER_FILTERS) {
    if (ContainerSpec[name] !== undefined) ContainerSpec[name] = filter(ContainerSpec[name]);
  }
  const reserved = spec.Resources?.Reservations;
  if (!reserved?.GenericResources) return { ...spec, ContainerSpec };
  const GenericResources = genericResources(reserved.GenericResources) as unknown[];
  const Resources = { ...spec.Resources, Reservations: { ...reserved, GenericResources } };
  return { ...spec, ContainerSpec, Resources };
}

export function shownCaConfig({ CAConfig }: ClusterSpec): ClusterSpec["CAConfig"] {
  const { ForceRotate = 0, ...rest } = CAConfig;
  return Number(ForceRotate) < 0 ? rest : CAConfig;
}
