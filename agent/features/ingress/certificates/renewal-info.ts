/** Asks the CA when to renew each certificate (ARI, RFC 9773). It moves that time forward if it revokes one. */
import { X509Certificate } from "node:crypto";
import { AsnConvert } from "@peculiar/asn1-schema";
import * as asn from "@peculiar/asn1-x509";
import { z } from "zod";
import { ORDER_WINDOW_MS } from "../../../../core/certificates/limits.ts";
import { isIssued, type UsableCertificate } from "../../../../core/certificates/select.ts";
import { updateCertificate } from "../../../../core/certificates/update.ts";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { IssuedCertificate } from "../../../../core/objects/certificate.ts";
import { ACME_EXTENSIONS_LEVEL, clusterLevel } from "../../../../core/store/levels.ts";
import { type AcmeContext, clientOf, pauseEndOf } from "./account.ts";
import { AcmeError, shorten } from "./acme.ts";
import { diagnose } from "./failure.ts";
import { pause } from "./pause.ts";
import { renewalTimeOf } from "../../../../core/certificates/renewal.ts";

const HOUR_MS = 3_600_000;
const CHECK_DELAY_MS = { usual: 6 * HOUR_MS, failed: HOUR_MS, max: 24 * HOUR_MS };
const REQUEST_GAP_MS = 200;

const time = z.iso.datetime({ offset: true }).transform(Date.parse);
const infoSchema = z.object({
  suggestedWindow: z.object({ start: time, end: time }).refine(({ start, end }) => start < end),
});

/** Returns the ID by which the CA knows the certificate. One without an authority key identifier has none. */
export function renewalIdOf({ chainPem }: Pick<IssuedCertificate, "chainPem">): string | undefined {
  const { raw } = new X509Certificate(chainPem);
  const { extensions, serialNumber } = AsnConvert.parse(raw, asn.Certificate).tbsCertificate;
  const found = extensions?.find(({ extnID }) => extnID === asn.id_ce_authorityKeyIdentifier);
  const keyId =
    found && AsnConvert.parse(found.extnValue, asn.AuthorityKeyIdentifier).keyIdentifier;
  return (
    keyId &&
    [keyId.buffer, serialNumber].map((it) => Buffer.from(it).toString("base64url")).join(".")
  );
}

/** Returns a function that checks the certificates that are due, one at a time. A new leader checks all of them. */
export function createRenewalCheck(context: AcmeContext): () => Promise<void> {
  const { catalog, settings, signal, nowMs, log } = context;
  /** By the digest of the chain. */
  const nextCheckMs = new Map<string, UnixMs>();
  let resumeAtMs = 0;
  const usableAccount = () => {
    const account = catalog.cluster()?.acmeAccount;
    const isPaused = !account || Math.max(resumeAtMs, pauseEndOf(account, context)) > nowMs();
    return isPaused || signal.aborted ? undefined : account;
  };
  const isDue = ({ issued, unusedSinceMs }: UsableCertificate) =>
    issued.directoryUrl === settings.directoryUrl &&
    unusedSinceMs === undefined &&
    renewalTimeOf(issued) > nowMs() &&
    !nextCheckMs.has(issued.digest);

  return async () => {
    for (const [digest, atMs] of nextCheckMs) if (atMs <= nowMs()) nextCheckMs.delete(digest);
    const [account, due] = [usableAccount(), catalog.certificates().filter(isIssued).filter(isDue)];
    if (!account || due.length === 0 || clusterLevel(catalog) < ACME_EXTENSIONS_LEVEL) return;
    const acme = clientOf(context, account);
    for (const record of due) {
      if (!usableAccount()) return;
      let delayMs = CHECK_DELAY_MS.max;
      try {
        const [base, id] = [await acme.renewalInfoUrl(), renewalIdOf(record.issued)];
        if (base && id) {
          await storeWindow(context, record, await acme.get(`${base.replace(/\/$/, "")}/${id}`));
          delayMs = Math.min(acme.retryAfterMs() ?? CHECK_DELAY_MS.usual, CHECK_DELAY_MS.max);
        }
      } catch (error) {
        if (signal.aborted) return;
        if (error instanceof ClusterError) throw error;
        const { kind, retryAfterMs = 0 } = diagnose(error, record.name);
        delayMs = Math.max(retryAfterMs, CHECK_DELAY_MS.failed);
        if (kind !== "rejected") resumeAtMs = nowMs() + delayMs;
        const err = shorten(reasonOf(error));
        log.warn({ host: record.name, err }, "Failed to get renewal information; keeping the time");
      }
      // A certificate whose check always fails must not be the first after every pause.
      nextCheckMs.set(record.issued.digest, Math.max(nowMs(), resumeAtMs) + delayMs);
      await pause(REQUEST_GAP_MS, signal);
    }
  };
}

async function storeWindow(
  { manager }: AcmeContext,
  record: UsableCertificate,
  response: unknown,
): Promise<void> {
  const window = infoSchema.safeParse(response).data?.suggestedWindow;
  if (!window) throw new AcmeError(undefined, "the response has no valid window", { status: 400 });
  const { start: startMs, end: endMs } = window;
  const { renewal: known, ...plain } = record.issued;
  if (known?.startMs === startMs && known.endMs === endMs) return;
  // The digest spreads the certificates evenly over their windows.
  const share = Number.parseInt(plain.digest.slice(0, 8), 16) / 2 ** 32;
  // A CA that always asks for an immediate renewal must not cause a loop of orders.
  const earliestMs = Math.min(
    (plain.formerStoredAtMs ?? 0) + ORDER_WINDOW_MS,
    renewalTimeOf(plain),
  );
  const atMs = Math.max(Math.round(startMs + share * (endMs - startMs)), earliestMs);
  const issued = { ...plain, renewal: { startMs, endMs, atMs } };
  const event =
    known && endMs < known.startMs
      ? `the CA asks for an earlier renewal, by ${new Date(endMs).toISOString()}`
      : undefined;
  await manager.propose([updateCertificate(record, { issued, event })]);
}
