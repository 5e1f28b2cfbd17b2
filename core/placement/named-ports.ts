/** Finds the ports of a server that a client names in its configs and its mounted project files. */
import { hostNamesOf, namedPortsIn, SETTINGS_BYTES_MAX } from "../objects/named-hosts.ts";
import { bundlesOf } from "../objects/project-files.ts";
import type { SecretSpec } from "../objects/secret.ts";
import type { ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL, type StackModel, type WorkingRoutes } from "../objects/stack.ts";
import type { ClusterView } from "../store/view.ts";

/** The health monitor caches only this much of a stack. */
export type StackPorts = {
  revisions: readonly { model: Pick<StackModel, "namedPorts">; brokenRoutes?: WorkingRoutes }[];
};
export type FilesView = Pick<ClusterView, "config"> & {
  stackByName(name: string): StackPorts | undefined;
};

const parsed = new WeakMap<SecretSpec, string[]>();

/** Returns the ports with which the client's files name the server, whether or not they are open. */
export function portsInFiles(view: FilesView, client: ServiceSpec, server: ServiceSpec): number[] {
  const names = hostNamesOf(server);
  return endpointsInFiles(view, client).flatMap(({ host, port }) =>
    names.includes(host) ? port : [],
  );
}

/** Returns each `NAME:PORT` in the client's files. */
export function endpointsInFiles(view: FilesView, client: ServiceSpec) {
  const { ContainerSpec } = client.TaskTemplate;
  const inConfigs = (ContainerSpec.Configs ?? []).flatMap(({ ConfigID }) => {
    const spec = view.config(String(ConfigID))?.spec;
    const { Data = "" } = spec ?? {};
    if (Data.length > 2 * SETTINGS_BYTES_MAX) return [];
    const parse = () => namedPortsIn(Buffer.from(Data, "base64"));
    return spec ? parsed.getOrInsertComputed(spec, parse) : [];
  });
  const bundles = bundlesOf(ContainerSpec);
  const stack =
    bundles.length > 0 ? view.stackByName(client.Labels?.[STACK_LABEL] ?? "") : undefined;
  // Only an earlier revision has the bundles of a service's previous spec.
  const lists = stack?.revisions.map(({ model }) => model.namedPorts) ?? [];
  const inBundles = bundles.flatMap((it) => lists.findLast((list) => list?.[it])?.[it] ?? []);
  return [...inConfigs, ...inBundles].map((text) => {
    const [host = "", port] = text.split(":");
    return { host, port: Number(port) };
  });
}
