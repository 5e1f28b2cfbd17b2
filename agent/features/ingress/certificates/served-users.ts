/** Keeps the digests with which the proxies check basic authentication. They travel with the certificates. */
import { createHmac } from "node:crypto";
import { ClusterError } from "../../../../core/errors.ts";
import { isAuthLabel, type ProxyUsers } from "../../../../core/objects/ingress.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { readRouteUsers } from "../../../specs/validate/route-users.ts";
import type { LeaderDeps } from "./leader-deps.ts";

/** A secret's data never changes, so its ID identifies the entry. As the key, it hides the digests from clients. */
export function digestUsers(auth: string, secretId: string, users: string[]): ProxyUsers {
  const digestOf = (user: string) =>
    createHmac("sha256", secretId).update(Buffer.from(user).toString("base64")).digest("hex");
  const id = `users-${Bun.SHA256.hash(`${auth} ${secretId}`, "hex").slice(0, 32)}`;
  return { id, auth, key: btoa(secretId), digests: users.map(digestOf) };
}

/** Adds labels for the secrets of the routes, which keep a former version's protection during an update. */
function authSpecOf({ spec, routing }: Service) {
  const held = new Set(routing?.routes.flatMap(({ rules }) => rules?.auth ?? []));
  const labels = [...held].map(
    (auth, at) => [`shoal.ingress.@${at}.basic-auth`, auth.replace(/^.*\//, "")] as const,
  );
  return { ...spec, Labels: { ...spec.Labels, ...Object.fromEntries(labels) } };
}

/** Changes when the service needs other users, and is empty if it needs none. */
const versionOf = (service: Service) =>
  Object.entries(authSpecOf(service).Labels)
    .filter(([label]) => isAuthLabel(label))
    .map(([, name]) => `${service.specVersion} ${name}`)
    .join();

/** Returns a function that gives the entries by ID, or undefined while a secret cannot be decrypted. */
export function watchUsers(
  { manager, vault, onChanges, log }: LeaderDeps,
  onChange: () => void,
): () => Map<string, ProxyUsers> | undefined {
  let served: Map<string, ProxyUsers> | undefined;
  let versions = new Map<string, string>();
  onChanges((changes) => {
    const isChanged = changes.some(({ table, kind, id, object }) =>
      table === "service"
        ? (versions.get(id) ?? "") !== (kind === "remove" ? "" : versionOf(object))
        : table === "secret" && versions.size > 0,
    );
    if (!isChanged) return;
    served = undefined;
    onChange();
  });
  const read = () =>
    manager.readLocal((view) => {
      const services = view.services().filter(versionOf);
      versions = new Map(services.map((it) => [it.id, versionOf(it)]));
      return services
        .flatMap((it) => readRouteUsers(view, vault, authSpecOf(it)))
        .flatMap(({ auth, secretId, users }) =>
          typeof users === "string" ? [] : digestUsers(auth, secretId, users),
        );
    });
  return () => {
    try {
      return (served ??= new Map(read().map((entry) => [entry.id, entry])));
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      log.error({ err: error.message }, "Failed to decrypt the users of a route");
      return undefined;
    }
  };
}
