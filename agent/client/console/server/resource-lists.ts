/** Lists secrets, configs and networks with the services that use them. */
import { labelSecretIds } from "../../../../core/objects/label-secrets.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import type { SecretSpec } from "../../../../core/objects/secret.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { configIdsOf, networkIdsOf, secretIdsOf } from "../../../../core/store/claims.ts";
import { decodeText } from "../../../platform/host/text-file.ts";
import type { ClusterApi } from "../../api-client.ts";
import type { DockerNetwork } from "../../import/docker-objects.ts";
import type {
  ClusterNetwork,
  ConfigContent,
  DataKind,
  DataObject,
  PublishedPort,
  ServiceRef,
} from "../messages/resources.ts";

/** A page shows this many characters of a config. The download has all of it. */
const TEXT_LENGTH_MAX = 100_000;

type ApiService = {
  ID: string;
  Spec: ServiceSpec;
  Endpoint?: {
    VirtualIPs?: { NetworkID: string }[];
    Ports?: {
      PublishedPort?: number;
      TargetPort: number;
      Protocol: string;
      PublishMode?: string;
    }[];
  };
};
type ApiData = { ID: string; CreatedAt: string; Spec: SecretSpec };
type Config = { id: string; name: string; isTemplate: boolean; data: Buffer };

async function readServices(api: ClusterApi): Promise<ApiService[]> {
  const services = (await api.json("/services")) as ApiService[];
  return services.sort((a, b) => (a.Spec.Name < b.Spec.Name ? -1 : 1));
}

/** Returns the services that use each object, by the object's ID. */
async function readUsers(
  api: ClusterApi,
  idsOf: (service: ApiService) => string[],
): Promise<Map<string, ServiceRef[]>> {
  const users = new Map<string, ServiceRef[]>();
  for (const service of await readServices(api)) {
    for (const id of new Set(idsOf(service)))
      users.getOrInsert(id, []).push({ id: service.ID, name: service.Spec.Name });
  }
  return users;
}

function stackOf(labels: Labels | null | undefined): { stack?: string } {
  const stack = labels?.[STACK_LABEL];
  return stack === undefined ? {} : { stack };
}

export async function listData(api: ClusterApi, kind: DataKind): Promise<DataObject[]> {
  const objects = (await api.json(`/${kind}s`)) as ApiData[];
  const byName = new Map(objects.map(({ ID, Spec }) => [Spec.Name, { id: ID, spec: Spec }]));
  const view = { secretByName: (name: string) => byName.get(name) };
  const users = await readUsers(api, ({ Spec }) =>
    kind === "config"
      ? configIdsOf(Spec.TaskTemplate)
      : [...secretIdsOf(Spec.TaskTemplate), ...labelSecretIds(view, Spec)],
  );
  return objects.map(({ ID, CreatedAt, Spec }) => ({
    id: ID,
    name: Spec.Name,
    ...stackOf(Spec.Labels),
    createdAtMs: Date.parse(CreatedAt),
    users: users.get(ID) ?? [],
    ...(kind === "config" ? { sizeBytes: Buffer.byteLength(Spec.Data ?? "", "base64") } : {}),
  }));
}

export async function readConfig(api: ClusterApi, ref: string): Promise<Config> {
  const { ID, Spec } = (await api.json(`/configs/${ref}`)) as ApiData;
  return {
    id: ID,
    name: Spec.Name,
    isTemplate: !!Spec.Templating?.Name,
    data: Buffer.from(Spec.Data ?? "", "base64"),
  };
}

export function describeConfig({ data, ...config }: Config): ConfigContent {
  const text = decodeText(data);
  const described = { ...config, sizeBytes: data.length };
  if (text === undefined || text.includes("\0")) return { ...described, isTruncated: false };
  return {
    ...described,
    text: text.slice(0, TEXT_LENGTH_MAX),
    isTruncated: text.length > TEXT_LENGTH_MAX,
  };
}

export async function listNetworks(api: ClusterApi): Promise<ClusterNetwork[]> {
  const [networks, users] = await Promise.all([
    api.json("/networks") as Promise<DockerNetwork[]>,
    // A service joins the ingress network without naming it in its spec.
    readUsers(api, ({ Spec, Endpoint }) => [
      ...networkIdsOf(Spec),
      ...(Endpoint?.VirtualIPs ?? []).map(({ NetworkID }) => NetworkID),
    ]),
  ]);
  return networks
    .filter(({ Scope }) => Scope === "swarm")
    .map(({ Id, Name, Driver, Ingress, Internal, Attachable, Labels }) => ({
      id: Id,
      name: Name,
      driver: Driver,
      ...stackOf(Labels),
      isIngress: Ingress === true,
      traits: [...(Internal ? ["internal"] : []), ...(Attachable ? ["attachable"] : [])],
      users: users.get(Id) ?? [],
    }));
}

export async function listPorts(api: ClusterApi): Promise<PublishedPort[]> {
  return (await readServices(api)).flatMap(({ ID, Spec, Endpoint }) =>
    (Endpoint?.Ports ?? []).map(
      ({ PublishedPort: published, TargetPort, Protocol, PublishMode }) => ({
        service: { id: ID, name: Spec.Name },
        ...(published ? { published } : {}),
        target: TargetPort,
        protocol: Protocol,
        isHostMode: PublishMode === "host",
      }),
    ),
  );
}
