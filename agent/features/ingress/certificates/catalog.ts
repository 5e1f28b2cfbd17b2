/** The leader's in-memory copy of the certificates and of the hostnames that need one. */
import type { Certificate } from "../../../../core/objects/certificate.ts";
import type { Cluster } from "../../../../core/objects/cluster.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { Change } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { LeaderDeps } from "./leader-deps.ts";

export type Catalog = {
  cluster(): Cluster | undefined;
  certificates(): Certificate[];
  /** Returns the hostnames of the routes that use TLS, each with its stack. */
  hosts(): Map<string, string>;
  /** Calls `handler` after each change of the above, until `signal` aborts. */
  onChange(handler: () => void, signal: AbortSignal): void;
};

/**
 * Reads the state once, after a read barrier: with outdated state, a new leader would take certificates from the nodes.
 * @throws {ClusterError} if there is no quorum.
 */
export function loadCatalog(deps: Pick<LeaderDeps, "manager" | "onChanges">): Promise<Catalog> {
  return deps.manager.read((view) => {
    const { take, ...catalog } = createCatalog(view);
    deps.onChanges(take);
    return catalog;
  });
}

function createCatalog(view: ClusterView): Catalog & { take(changes: readonly Change[]): void } {
  const { index } = view;
  let cluster = view.cluster();
  const certificates = new Map(
    view.certificates().map((certificate) => [certificate.id, certificate]),
  );
  const hostsByService = new Map(
    view.services().map((service) => [service.id, tlsHostsOf(service)]),
  );
  const handlers = new Set<() => void>();

  /** Returns true if the change matters. */
  const apply = ({ table, kind, id, object }: Change): boolean => {
    if (table === "service") {
      const before = hostsByService.get(id) ?? [];
      if (kind === "remove") hostsByService.delete(id);
      else hostsByService.set(id, tlsHostsOf(object));
      return !Bun.deepEquals(before, hostsByService.get(id) ?? []);
    }
    if (table === "cluster") cluster = object;
    else if (table !== "certificate") return false;
    else if (kind === "remove") certificates.delete(id);
    else certificates.set(id, object);
    return true;
  };
  return {
    cluster: () => cluster,
    certificates: () => [...certificates.values()],
    hosts: () => new Map([...hostsByService.values()].flat()),
    onChange: (handler, signal) => {
      if (signal.aborted) return;
      handlers.add(handler);
      signal.addEventListener("abort", () => handlers.delete(handler));
    },
    take: (changes) => {
      let isChanged = false;
      for (const change of changes) if (change.index > index && apply(change)) isChanged = true;
      if (isChanged) for (const handler of handlers) handler();
    },
  };
}

/** Returns a pair of hostname and stack for each of the service's routes that uses TLS. */
export function tlsHostsOf({ routing }: Service): [string, string][] {
  return (
    routing?.routes.filter(({ tls }) => tls !== "off").map(({ host }) => [host, routing.owner]) ??
    []
  );
}
