/** Adds an external account binding (RFC 8555, section 7.3.4) to the ingress settings. */
import { invalid, refusal } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import { newId } from "../../../../core/ids.ts";
import type { IngressSettings } from "../../../../core/objects/ingress.ts";
import { ACME_EXTENSIONS_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { LeaderDeps } from "./leader-deps.ts";
import { settingsDigestOf } from "./plan.ts";

type BindingRequest = { EABKeyID?: string | undefined; EABKey?: string | undefined };
export type SealingTools = Pick<LeaderDeps, "vault" | "random">;

/** @throws {ClusterError} if the binding is invalid or would have no effect. No message quotes the key. */
export function withBinding(
  view: ClusterView,
  settings: IngressSettings,
  { EABKeyID: keyId, EABKey: text }: BindingRequest,
  { vault, random }: SealingTools,
): IngressSettings {
  const { acme } = settings;
  if (!acme || (keyId === undefined && text === undefined)) return settings;
  requireLevel(view, ACME_EXTENSIONS_LEVEL, "external account binding");
  if (keyId === undefined || text === undefined)
    throw invalid("External account binding needs both --acme-eab-kid and --acme-eab-key-file");
  if (!/^[!-~]{1,500}$/.test(keyId))
    throw invalid("Invalid --acme-eab-kid: expected 1 to 500 ASCII characters without spaces");
  if (!/^[\w+/-]{16,1000}={0,2}$/.test(text.trim()))
    throw invalid(
      "Invalid --acme-eab-key-file: it must contain only the CA's HMAC key, in base64url",
    );
  const key = Buffer.from(text.trim(), "base64url");
  const context = SEAL_CONTEXTS.acmeBindingKey;
  if (acme.binding?.keyId === keyId && key.equals(vault.open(context, acme.binding.sealedKey)))
    return settings;
  const { ingress, acmeAccount } = view.cluster() ?? {};
  // The account outlives the settings. Below feature level 4, only the digest of its last registration was stored.
  const boundId = acmeAccount?.boundKeyIds?.[acme.directoryUrl];
  const isRegistered = [acme, ingress?.acme].some(
    (it) =>
      it?.directoryUrl === acme.directoryUrl &&
      acmeAccount?.registration?.settingsDigest === settingsDigestOf(it),
  );
  const isRestored = boundId === keyId && !acme.binding;
  if ((isRegistered || boundId !== undefined) && !isRestored) {
    throw refusal(
      `Cannot change the external account binding: the cluster already has an account at ${acme.directoryUrl}, and a CA binds only new accounts. Leave the binding out, or pass the --acme-directory to which it belongs. If the CA has lost the account, first run "shoal ingress cert renew HOSTNAME", which finds that out`,
    );
  }
  const binding = { keyId, sealedKey: vault.seal(context, key), revision: newId(random) };
  return { ...settings, acme: { ...acme, binding } };
}
