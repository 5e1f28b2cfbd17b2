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

const hasAuth = ({ spec }: Service) => Object.keys(spec.Labels ?? {}).some(isAuthLabel);

/** Returns a function that gives the entries by ID, or undefined while a secret cannot be decrypted. */
export function watchUsers(
  { manager, vault, onChanges, log }: LeaderDeps,
  onChange: () => void,
): () => Map<string, ProxyUsers> | undefined {
  let served: Map<string, ProxyUsers> | undefined;
  let versions = new Map<string, number>();
  onChanges((changes) => {
    const isChanged = changes.some(({ table, kind, id, object }) =>
      table === "service"
        ? versions.get(id) !==
          (kind !== "remove" && hasAuth(object) ? object.specVersion : undefined)
        : table === "secret" && versions.size > 0,
    );
    if (!isChanged) return;
    served = undefined;
    onChange();
  });
  const read = () =>
    manager.readLocal((view) => {
      const services = view.services().filter(hasAuth);
      versions = new Map(services.map(({ id, specVersion }) => [id, specVersion]));
      return services
        .flatMap(({ spec }) => readRouteUsers(view, vault, spec))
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
