/** Runs one ACME order. Each step follows from the order's status at the CA, so any leader can resume it. */
import { type Authorization, crypto as acmeCrypto, type Order } from "acme-client";
import { recentOrders } from "../../../../core/certificates/limits.ts";
import { type CertificateChange, updateCertificate } from "../../../../core/certificates/update.ts";
import { zoneOf } from "../../../../core/certificates/zones.ts";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import { newId, type UnixMs } from "../../../../core/ids.ts";
import type {
  AcmeAccount,
  AcmeOrder,
  IssuedCertificate,
} from "../../../../core/objects/certificate.ts";
import { ACME_EXTENSIONS_LEVEL, clusterLevel } from "../../../../core/store/levels.ts";
import { type AcmeContext, clientOf, pauseAccount, resumeAccount } from "./account.ts";
import { type AcmeClient, AcmeError, shorten } from "./acme.ts";
import {
  DiagnosedError,
  diagnose,
  hostFailure,
  isAccountWide,
  isFreeToRepeat,
  isTransient,
} from "./failure.ts";
import { readKeyPair } from "./key-pair.ts";
import { runLego } from "./lego.ts";
import { pause } from "./pause.ts";
import type { DueOrder } from "./plan.ts";
import { renewalIdOf } from "./renewal-info.ts";

const ORDER_TIMEOUT_MS = 180_000;
const POLL_DELAY_MS = { first: 250, max: 5_000 };
/** How often one attempt continues after a transient error. */
const REPEATS_MAX = 3;
/** An order outlasts this many such attempts, because a new one may count against the CA's limit on certificates. */
const MISSES_MAX = 3;
const NAMED_ATTEMPTS_MAX = 2;

/**
 * Obtains the certificate, or records why that failed.
 * @throws {ClusterError} if the state cannot be changed, for example because it no longer matches `due`.
 */
export async function runOrder(
  context: AcmeContext,
  account: AcmeAccount,
  due: DueOrder,
): Promise<void> {
  const { catalog } = context;
  const ended = new AbortController();
  // The outcome of an order with a zone's former settings must not delay the next one.
  catalog.onChange(() => {
    if (zoneOf(due.host, catalog.cluster()?.dnsZones)?.revision !== due.zone?.revision)
      ended.abort();
  }, ended.signal);
  const signal = AbortSignal.any([context.signal, ended.signal]);
  await attempt({ ...context, signal }, account, due).finally(() => ended.abort());
}

async function attempt(context: AcmeContext, account: AcmeAccount, due: DueOrder): Promise<void> {
  const { manager, settings, signal, nowMs, log } = context;
  const { host, record, zone } = due;
  const acme = clientOf(context, account);
  const { id, orderedAtMs } = await begin(context, due);
  const save = async (change: CertificateChange) => {
    if (!signal.aborted) await manager.propose([updateCertificate({ id }, change)]);
  };
  let order = record?.order;
  const { count = 0, unreceivedCount = 0 } = record?.failure ?? {};
  const obtain = async (): Promise<IssuedCertificate> => {
    if (order) return complete(context, acme, { id, host, order });
    const { directoryUrl } = settings;
    const key = await acmeCrypto.createPrivateEcdsaKey();
    // The data key can be rotated while lego runs.
    const own = () => ({
      directoryUrl,
      sealedKey: context.vault.seal(SEAL_CONTEXTS.certificateKey(id), key),
    });
    // Naming the predecessor is optional, so a CA that fails on it must not block the renewal.
    // An admin's retry clears the failure, but not the times of the orders.
    const failed = record?.orderedAtMs?.filter((atMs) => atMs > (record.issued?.storedAtMs ?? 0));
    const isNamed = Math.max(count - unreceivedCount, failed?.length ?? 0) < NAMED_ATTEMPTS_MAX;
    const current =
      isNamed && record?.issued?.directoryUrl === directoryUrl ? record.issued : undefined;
    if (zone) {
      const [, csr] = await acmeCrypto.createCsr({ altNames: [host] }, key);
      const replacedPem = current?.chainPem;
      const result = await runLego(context, { account, zone, host, csr, replacedPem });
      const reuse = result.isReused && { isUnchallenged: true as const };
      if ("chain" in result)
        return {
          ...checkChain(result.chain, key, { host, nowMs: nowMs() }),
          ...own(),
          ...reuse,
        };
      order = { url: result.url, isIssued: true, ...own(), ...reuse };
    } else order = { url: await createOrder(acme, host, current), ...own() };
    await save({ order });
    return complete(context, acme, { id, host, order });
  };
  try {
    const issued = await obtain();
    const event = `${record?.issued ? "renewed" : "issued"} by ${issued.issuer}, valid until ${new Date(issued.notAfterMs).toISOString()}`;
    await save({
      issued: {
        ...issued,
        ...(record?.issued && { formerStoredAtMs: record.issued.storedAtMs }),
        ...(order?.isUnchallenged && { isUnchallenged: true }),
      },
      order: undefined,
      failure: undefined,
      isRenewalRequested: order?.isOutdated,
      event,
    });
    log.info({ host }, `Certificate ${event}`);
  } catch (error) {
    if (signal.aborted) return;
    if (error instanceof ClusterError) throw error;
    const diagnosis = diagnose(error, host);
    if (order && isTransient(error) && (order.missCount ?? 0) < MISSES_MAX) {
      order = { ...order, missCount: (order.missCount ?? 0) + 1 };
      diagnosis.kind = "delayed";
      diagnosis.message = `the CA cannot continue the order yet (${error.message})`;
    }
    const { kind, message } = diagnosis;
    log.warn({ host, err: message }, "Failed to obtain a certificate");
    // The pause is stored first, so that a leader change in between cannot lose it.
    if (isAccountWide(diagnosis)) await pauseAccount(context, diagnosis);
    const circumstances = { settings, nowMs: nowMs(), previous: record?.failure, orderedAtMs };
    const failure = hostFailure(diagnosis, {
      ...circumstances,
      expiresAtMs: record?.issued?.notAfterMs,
    });
    const isFree = isFreeToRepeat(diagnosis);
    // Unlike other outages, status 500 can be the CA's response to the predecessor.
    const isReceived = !isFree || (error instanceof AcmeError && error.status === 500);
    if (clusterLevel(context.catalog) >= ACME_EXTENSIONS_LEVEL)
      failure.unreceivedCount = unreceivedCount + (isReceived ? 0 : 1);
    await save({
      failure,
      order: kind === "rejected" || kind === "account-lost" ? undefined : order,
      // An outage must not use up the limit with orders that the CA never received.
      orderedAtMs: isFree && !order ? orderedAtMs.slice(0, -1) : orderedAtMs,
      event: `order failed: ${message}`,
    });
    if (isAccountWide(diagnosis)) return;
  }
  if (account.failure) await resumeAccount(context);
}

/** Records the attempt. The proposal is rejected if the record has changed, so two leaders cannot both order. */
async function begin({ manager, random, nowMs }: AcmeContext, { host, stack, record }: DueOrder) {
  const earlier = recentOrders(record ?? {}, nowMs());
  const orderedAtMs: UnixMs[] = record?.order ? earlier : [...earlier, nowMs()];
  const id = record?.id ?? newId(random);
  const object = { id, source: "acme" as const, name: host, names: [host], stack, orderedAtMs };
  await manager.propose([
    record
      ? updateCertificate(record, { stack, orderedAtMs })
      : { type: "create", table: "certificate", object },
  ]);
  return { id, orderedAtMs };
}

type Subject = { id: string; host: string };

/** Returns the URL of a new order. `current` is the certificate of the same CA that it replaces. */
async function createOrder(
  { client, renewalInfoUrl }: AcmeClient,
  host: string,
  current: IssuedCertificate | undefined,
): Promise<string> {
  const request = { identifiers: [{ type: "dns", value: host }] };
  // Let's Encrypt exempts an order that names its predecessor from the rate limits.
  const replaces = current && (await renewalInfoUrl()) ? renewalIdOf(current) : undefined;
  const { url } = await client
    .createOrder({ ...request, ...(replaces && { replaces }) })
    .catch((error: unknown) => {
      // An abandoned order may have named it already, or it belongs to a lost account.
      if (!replaces || diagnose(error, host).kind !== "rejected") throw error;
      return client.createOrder(request);
    });
  return url;
}

async function complete(
  context: AcmeContext,
  acme: AcmeClient,
  { id, host, order: { url, sealedKey, directoryUrl, isIssued } }: Subject & { order: AcmeOrder },
): Promise<IssuedCertificate> {
  const { client } = acme;
  const key = Buffer.from(context.vault.open(SEAL_CONTEXTS.certificateKey(id), sealedKey));
  const wait = createPoller(context.signal);
  const requested = new Set<string>();
  /** Takes one step. Returns the chain once there is one. */
  const advance = async () => {
    if (isIssued) return client.getCertificate({ status: "valid", certificate: url } as Order);
    const order = await client.getOrder({ url } as Order);
    if (order.status === "valid") return client.getCertificate(order);
    if (order.status === "ready") {
      const [, csr] = await acmeCrypto.createCsr({ altNames: [host] }, key);
      await client.finalizeOrder(order, csr);
    } else if (order.status !== "processing") {
      const authorizations = await client.getAuthorizations(order);
      const error = validationError(order, authorizations);
      if (error) throw error;
      for (const challenge of authorizations.flatMap(challengeOf)) {
        // Some CAs list a challenge as pending while they validate it.
        if (challenge.status !== "pending" || requested.has(challenge.url)) continue;
        await client.completeChallenge(challenge);
        requested.add(challenge.url);
      }
    }
    return undefined;
  };
  let repeatCount = 0;
  for (;;) {
    const chain = await advance().catch((error: unknown) => {
      repeatCount += 1;
      if (!isTransient(error) || repeatCount > REPEATS_MAX) throw error;
    });
    if (chain !== undefined)
      return {
        ...checkChain(chain, key, { host, nowMs: context.nowMs() }),
        sealedKey,
        directoryUrl,
      };
    await wait(acme.retryAfterMs());
  }
}

function challengeOf({ status, challenges }: Authorization) {
  if (status !== "pending") return [];
  const challenge = challenges.find(({ type }) => type === "http-01");
  if (!challenge) throw new AcmeError(undefined, "it offers no HTTP-01 challenge", { status: 400 });
  return [challenge];
}

function validationError(order: Order, authorizations: Authorization[]): AcmeError | undefined {
  const failed = authorizations.find(({ status }) => status !== "pending" && status !== "valid");
  const problem = failed?.challenges.find(({ error }) => error)?.error;
  if (problem) return new AcmeError(problem, "no reason given");
  if (!failed && order.status === "pending") return undefined;
  return new AcmeError(order.error, "the order has expired or is invalid", { status: 400 });
}

/** Returns a function that waits before the next poll, and throws once the order has taken too long. */
function createPoller(signal: AbortSignal) {
  const deadlineMs = performance.now() + ORDER_TIMEOUT_MS;
  let delayMs = POLL_DELAY_MS.first;
  return async (retryAfterMs: number | undefined) => {
    const waitMs = Math.max(delayMs, retryAfterMs ?? 0);
    if (performance.now() + waitMs > deadlineMs)
      throw new DiagnosedError({
        kind: "delayed",
        message: "the CA has not completed the order yet",
        retryAfterMs,
      });
    await pause(waitMs, signal);
    delayMs = Math.min(delayMs * 1.5, POLL_DELAY_MS.max);
  };
}

function checkChain(chain: unknown, key: Buffer, { host, nowMs }: { host: string; nowMs: UnixMs }) {
  try {
    const { keyPem: _, names, ...issued } = readKeyPair(String(chain), key.toString(), nowMs);
    if (!names.includes(host)) throw new Error(`it is for ${names.join(", ")}`);
    return issued;
  } catch (error) {
    throw new AcmeError(
      undefined,
      `it returned an unusable certificate: ${shorten(reasonOf(error))}`,
      { status: 400 },
    );
  }
}
