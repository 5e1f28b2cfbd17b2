/** Reads the users of the routes with basic authentication from their secrets. */
import { findLabelSecret } from "../../../core/objects/label-secrets.ts";
import { isAuthLabel } from "../../../core/objects/ingress.ts";
import { parseUsers } from "../../../core/ingress/rules.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { decodeText } from "../../platform/host/text-file.ts";
import { openSecret, type Vault } from "../../platform/sealing/vault.ts";

/** `users` is an error message if the secret cannot be used. `auth` is the value of `RouteRules.auth`. */
export function readRouteUsers(
  view: Pick<ClusterView, "secretByName">,
  vault: Pick<Vault, "open">,
  { Labels = {} }: ServiceSpec,
): { auth: string; secretId: string; users: string[] | string }[] {
  const stack = Labels[STACK_LABEL];
  const labels = Object.keys(Labels).filter(isAuthLabel);
  const labelOf = new Map(labels.map((label) => [Labels[label]?.trim() ?? "", label]));
  return [...labelOf].flatMap(([name, label]) => {
    const secret = findLabelSecret(view, stack, name);
    if (!secret) return [];
    const { Data = "" } = openSecret(vault, secret.id, secret.spec);
    const text = decodeText(Buffer.from(Data, "base64"));
    const users = text === undefined ? "it is not text: save it as UTF-8" : parseUsers(text);
    return {
      auth: `${stack ?? ""}/${name}`,
      secretId: secret.id,
      users:
        typeof users === "string" ? `label ${label}: cannot use secret ${name}: ${users}` : users,
    };
  });
}
