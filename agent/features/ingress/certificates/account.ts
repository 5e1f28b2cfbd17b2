/** Creates and registers the cluster's ACME account. */
import { crypto as acmeCrypto } from "acme-client";
import { ClusterError } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { AcmeAccount } from "../../../../core/objects/certificate.ts";
import type { AcmeSettings } from "../../../../core/objects/ingress.ts";
import { ACME_EXTENSIONS_LEVEL, clusterLevel } from "../../../../core/store/levels.ts";
import { type AcmeClient, AcmeError, createAcmeClient } from "./acme.ts";
import type { Catalog } from "./catalog.ts";
import { accountFailure, type Diagnosis, diagnose } from "./failure.ts";
import type { LeaderDeps } from "./leader-deps.ts";
import { settingsDigestOf, stillApplies } from "./plan.ts";

const UPDATE_ATTEMPTS_MAX = 5;

export type AcmeContext = LeaderDeps & {
  catalog: Catalog;
  settings: AcmeSettings;
  /** Aborts when the settings change or the leadership ends. */
  signal: AbortSignal;
  /** Tests override this. */
  requestTimeoutMs?: number;
};

/** Stores a new key. It must be stored before it is used, because the proxies need its thumbprint. */
export async function createAccountKey(context: AcmeContext): Promise<void> {
  const key = await acmeCrypto.createPrivateEcdsaKey();
  // The library returns the members in the order that RFC 7638 requires.
  const thumbprint = Bun.SHA256.hash(JSON.stringify(acmeCrypto.getJwk(key)), "base64url");
  const sealedKey = context.vault.seal(SEAL_CONTEXTS.acmeAccountKey, key);
  await updateAccount(context, (account) => account ?? { sealedKey, thumbprint });
}

export function clientOf(
  context: AcmeContext,
  { sealedKey, registration }: AcmeAccount,
): AcmeClient {
  const { settings, signal, vault, requestTimeoutMs } = context;
  const accountKey = Buffer.from(vault.open(SEAL_CONTEXTS.acmeAccountKey, sealedKey));
  const url =
    registration?.settingsDigest === settingsDigestOf(settings)
      ? { accountUrl: registration.url }
      : {};
  const binding = settings.binding && {
    externalAccountBinding: {
      kid: settings.binding.keyId,
      hmacKey: Buffer.from(
        vault.open(SEAL_CONTEXTS.acmeBindingKey, settings.binding.sealedKey),
      ).toString("base64"),
    },
  };
  return createAcmeClient({ settings, signal, requestTimeoutMs, accountKey, ...url, ...binding });
}

/** Registers the key with the CA, or updates the email address if the CA knows the key. */
export async function registerAccount(context: AcmeContext, account: AcmeAccount): Promise<void> {
  const { settings, signal, log } = context;
  const { client } = clientOf(context, account);
  try {
    await client.createAccount({
      termsOfServiceAgreed: true,
      contact: [`mailto:${settings.email}`],
    });
    client.getAccountUrl();
  } catch (error) {
    if (signal.aborted) return;
    const diagnosis = diagnose(error, "");
    const hasBinding =
      settings.binding !== undefined ||
      (error instanceof AcmeError && error.type === "externalAccountRequired");
    const flags = `${hasBinding ? "--acme-eab-kid, --acme-eab-key-file, " : ""}--acme-email`;
    const remedy = diagnosis.kind === "rejected" ? `; check ${flags} and --acme-directory` : "";
    const message = `failed to register the ACME account: ${diagnosis.message}${remedy}`;
    log.warn(
      { directory: settings.directoryUrl, err: diagnosis.message },
      "Failed to register the ACME account",
    );
    const isRefused =
      diagnosis.kind === "rejected" &&
      error instanceof AcmeError &&
      clusterLevel(context.catalog) >= ACME_EXTENSIONS_LEVEL;
    await pauseAccount(context, { ...diagnosis, message }, isRefused);
    return;
  }
  const registration = { url: client.getAccountUrl(), settingsDigest: settingsDigestOf(settings) };
  await updateAccount(context, (stored = account) => ({
    sealedKey: stored.sealedKey,
    thumbprint: stored.thumbprint,
    registration,
    ...(clusterLevel(context.catalog) >= ACME_EXTENSIONS_LEVEL && {
      boundKeyIds: {
        [settings.directoryUrl]: settings.binding?.keyId ?? "",
        ...stored.boundKeyIds,
      },
    }),
  }));
}

export function pauseAccount(
  context: AcmeContext,
  diagnosis: Diagnosis,
  isRefused = false,
): Promise<void> {
  const { settings } = context;
  return updateAccount(context, (account) => {
    if (!account) return undefined;
    const nowMs = context.nowMs();
    const { failure, registration, ...key } = account;
    const previous = failure && stillApplies(failure, settings, nowMs) ? failure : undefined;
    const isLost = diagnosis.kind === "account-lost";
    const { [settings.directoryUrl]: _, ...others } = key.boundKeyIds ?? {};
    return {
      ...key,
      ...(registration && !isLost && { registration }),
      ...(key.boundKeyIds && isLost && { boundKeyIds: others }),
      failure: {
        ...accountFailure(diagnosis, { settings, nowMs, previous }),
        ...(isRefused && { isRefused }),
      },
    };
  });
}

/** Forgets the account's failure, unless it still pauses the orders. */
export function resumeAccount(context: AcmeContext): Promise<void> {
  return updateAccount(context, (account) => {
    if (!account?.failure || pauseEndOf(account, context) > context.nowMs()) return account;
    const { failure: _, ...rest } = account;
    return rest;
  });
}

/** Returns the time before which no request may be sent to the CA. */
export function pauseEndOf({ failure }: AcmeAccount, { settings, nowMs }: AcmeContext): number {
  return failure && stillApplies(failure, settings, nowMs()) ? failure.retryAtMs : 0;
}

async function updateAccount(
  { manager, signal }: AcmeContext,
  change: (account: AcmeAccount | undefined) => AcmeAccount | undefined,
): Promise<void> {
  for (let attempt = 1; !signal.aborted; attempt += 1) {
    const cluster = await manager.read((view) => view.cluster());
    const acmeAccount = change(cluster?.acmeAccount);
    if (!cluster || !acmeAccount || acmeAccount === cluster.acmeAccount) return;
    try {
      const { id, version } = cluster;
      await manager.propose([
        { type: "update", table: "cluster", id, ifVersion: version, set: { acmeAccount } },
      ]);
      return;
    } catch (error) {
      const isConflict = error instanceof ClusterError && error.code === "version-conflict";
      if (!isConflict || attempt >= UPDATE_ATTEMPTS_MAX) throw error;
    }
  }
}
