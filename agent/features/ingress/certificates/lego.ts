/** Runs one DNS-01 order with lego, in a container on the leader. lego never gets the certificate's key. */
import { DEFAULT_LEGO_IMAGE } from "../../../../core/certificates/zones.ts";
import { reasonOf } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { AcmeAccount, DnsZone } from "../../../../core/objects/certificate.ts";
import { trustedRoots } from "../../../platform/host/trusted-roots.ts";
import { provideStoredImage, RUN_DIR, startJobContainer } from "../../volumes/backups/container.ts";
import {
  execute,
  type LineConsumer,
  type Outcome,
  shellQuote,
} from "../../volumes/backups/execute.ts";
import type { AcmeContext } from "./account.ts";
import { shorten } from "./acme.ts";
import { type Credentials, openCredentials } from "./dns-credentials.ts";
import { DiagnosedError } from "./failure.ts";
import { INPUT_LENGTH_MAX } from "./key-pair.ts";
import { createLegoLog } from "./lego-log.ts";

/** lego has its own timeout for each provider's DNS propagation. The longest take an hour. */
const TIMEOUT_MINUTES = 90;
/** A shell adds the signal that has ended a command to this exit code. */
const SIGNAL_BASE = 128;

type LegoOrder = {
  account: AcmeAccount;
  zone: DnsZone;
  host: string;
  csr: Buffer;
  /** The certificate that the order names as its predecessor. */
  replacedPem: string | undefined;
};

/**
 * Returns the certificate, or its URL if only the download has failed.
 * @throws {DiagnosedError} if the order fails.
 */
export async function runLego(
  context: AcmeContext,
  order: LegoOrder,
): Promise<({ chain: string } | { url: string }) & { isReused: boolean }> {
  const { zone, host } = order;
  const credentials = openCredentials(context.vault, zone);
  const script = scriptOf(context, order, credentials);
  const log = createLegoLog({
    zone,
    host,
    credentials,
    directoryUrl: context.settings.directoryUrl,
  });
  const [limited, timeout] = [new AbortController(), AbortSignal.timeout(TIMEOUT_MINUTES * 60_000)];
  const signal = AbortSignal.any([context.signal, limited.signal, timeout]);
  let hasStarted = false;
  const outcome = await runScript({ ...context, signal }, zone, script, (line) => {
    hasStarted = true;
    log.add(line);
    // lego would sleep through a rate limit, which the next leader must know of too.
    if (log.shouldStop()) limited.abort();
    return true;
  }).catch((error: unknown) => {
    if (log.isRateLimited() || log.certificateUrl() !== undefined) return undefined;
    const message = timeout.aborted
      ? `lego did not finish within ${TIMEOUT_MINUTES} minutes; check that the managers' containers can reach the CA and the DNS provider`
      : `failed to run lego (${shorten(reasonOf(error))}); check the leader's Docker Engine, and that the image of zone ${zone.name} has lego and sh`;
    // lego logs a line before it orders. Until then, another attempt costs nothing at the CA.
    throw new DiagnosedError({
      kind: "rejected",
      message,
      retryAfterMs: undefined,
      isReceived: hasStarted,
    });
  });
  if (outcome?.code === 0) return { chain: outcome.stdout.toString(), isReused: log.isReused() };
  const url = log.certificateUrl();
  if (url !== undefined) return { url, isReused: log.isReused() };
  const diagnosis = log.diagnose(context.nowMs());
  // An abandoned order may have named the predecessor already, or that belongs to a lost account.
  if (order.replacedPem !== undefined && log.isRefused() && diagnosis.kind === "rejected")
    return runLego(context, { ...order, replacedPem: undefined });
  if (outcome && outcome.code > SIGNAL_BASE && !log.isRateLimited())
    diagnosis.message = `lego was stopped by signal ${outcome.code - SIGNAL_BASE}; unless an admin did that, check the leader's memory and Docker Engine`;
  throw new DiagnosedError(diagnosis);
}

/** The script reaches the container's tmpfs through standard input, so the engine stores none of it. */
async function runScript(
  { engine: { socketPath, loadImage }, signal, log }: AcmeContext,
  { name: zone, image = DEFAULT_LEGO_IMAGE }: DnsZone,
  script: string,
  consumeErrorLine: LineConsumer,
): Promise<Outcome> {
  await provideStoredImage(socketPath, image, loadImage, "lego");
  const names = { program: "lego", name: `shoal-lego-${zone}`, hostname: "lego" };
  const spec = { ...names, image, registryAuth: undefined, hasNetwork: true, mounts: [] };
  const { id, remove } = await startJobContainer(socketPath, spec, signal);
  const options = { signal, consumeErrorLine, stdoutBytesMax: INPUT_LENGTH_MAX };
  try {
    const written = await execute(socketPath, id, ["sh", "-c", `cat > ${RUN_DIR}/order`], {
      ...options,
      feed: (command) => command.write(Buffer.from(script)).then(command.endInput),
    });
    if (written.code !== 0) return written;
    return await execute(socketPath, id, ["sh", "-e", `${RUN_DIR}/order`], options);
  } finally {
    // This must not cost an issued certificate. The container also removes itself.
    await remove().catch((error: unknown) =>
      log.warn({ zone, err: reasonOf(error) }, "Failed to remove lego's container"),
    );
  }
}

/** Returns a script that writes lego's files, runs it with the cluster's account, and prints the chain. */
function scriptOf(
  { settings: { directoryUrl, email, caPem }, vault }: AcmeContext,
  { account, zone, host, csr, replacedPem }: LegoOrder,
  credentials: Credentials,
): string {
  const server = new URL(directoryUrl);
  const home = `accounts/${server.host.replaceAll(":", "_")}/${email}`;
  const chainPath = `certificates/${host.replace("*", "_")}.crt`;
  const registration = { body: { status: "valid" }, uri: account.registration?.url };
  const files = {
    [`${home}/account.json`]: JSON.stringify({ email, registration }),
    [`${home}/keys/${email}.key`]: Buffer.from(
      vault.open(SEAL_CONTEXTS.acmeAccountKey, account.sealedKey),
    ).toString(),
    [chainPath]: replacedPem ?? "",
    "request.pem": csr.toString(),
    "roots.pem": [...trustedRoots(), caPem ?? ""].join("\n"),
  };
  const variables = { ...credentials, LEGO_CA_CERTIFICATES: "roots.pem" };
  const args = [
    `--server=${server.href}`,
    `--email=${email}`,
    `--dns=${zone.provider}`,
    ...zone.resolvers.map((resolver) => `--dns.resolvers=${resolver}`),
    // If the CA requires a binding, lego insists on --eab for an existing account too.
    ..."--path=. --csr=request.pem --eab --cert.timeout=180".split(" "),
    ...(replacedPem === undefined ? ["run"] : ["renew", "--days=-1", "--no-random-sleep"]),
    // Otherwise the CA could skip the next validation, and wrong credentials would seem to work.
    "--always-deactivate-authorizations=true",
  ];
  return [
    `cd ${RUN_DIR}`,
    `mkdir -p certificates ${shellQuote(`${home}/keys`)}`,
    ...Object.entries(files).map(
      ([path, text]) => `printf %s ${shellQuote(text)} > ${shellQuote(path)}`,
    ),
    ...Object.entries(variables).map(([name, value]) => `export ${name}=${shellQuote(value)}`),
    // The official image has /lego.
    `PATH="$PATH:/" lego ${args.map(shellQuote).join(" ")} >&2`,
    `cat ${shellQuote(chainPath)}`,
  ].join("\n");
}
