/**
 * Tracks the proxy's certificates. One that HAProxy rejects would prevent it from starting, so a certificate is listed
 * on disk only after a running worker has accepted it.
 */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { reasonOf } from "../../core/errors.ts";
import type { ProxyCertificate } from "../../core/objects/ingress.ts";
import { decodeCertificates, encodePem } from "../pki/pem.ts";
import { isHostName, quote } from "./model.ts";
import { CERTIFICATE_LIST } from "./render.ts";
import type { Runtime } from "./runtime.ts";

/** A command and its payload must fit in HAProxy's buffer of 16 KiB. */
export const PEM_LENGTH_MAX = 15_000;
/** HAProxy's limit on the words in a line of a certificate list is 2,048, and its buffer applies here too. */
export const NAMES_LENGTH_MAX = 8_000;
/** How long one pass loads certificates, so that many of them do not delay a change of routes. */
const LOAD_MS_MAX = 250;

/** A checked certificate. `file` changes with the contents, so a file is never replaced. */
export type CertificateFile = ProxyCertificate & { file: string };

export const isCertificateFile = (name: string) => /^cert-[0-9a-f]{32}\.pem$/.test(name);

export const listEntry = ({ file, names }: CertificateFile) => `${file} ${names.join(" ")}`;

/** Returns the certificate with its PEM data re-encoded, so that no other text reaches HAProxy. */
function check({ id, names, pem: given }: ProxyCertificate): CertificateFile {
  if (names.length === 0 || !names.every(isHostName)) throw new Error("its names are invalid");
  if (names.join(" ").length > NAMES_LENGTH_MAX) throw new Error("it has too many names");
  const chain = decodeCertificates(given).map((der) => new X509Certificate(der));
  const key = createPrivateKey(given);
  if (!chain[0]?.checkPrivateKey(key)) throw new Error("the private key does not match");
  const pem = [
    ...chain.map(({ raw }) => encodePem("CERTIFICATE", raw)),
    encodePem("PRIVATE KEY", key.export({ type: "pkcs8", format: "der" })),
  ].join("");
  if (pem.length > PEM_LENGTH_MAX) {
    throw new Error(`its chain and key are longer than ${PEM_LENGTH_MAX} bytes`);
  }
  const digest = Bun.SHA256.hash(`${names.join(" ")}\n${pem}`, "hex").slice(0, 32);
  return { id, names, pem, file: `cert-${digest}.pem` };
}

/** Creates the set. `saved` are the certificates on disk, which stay until `replace` is called. */
export function createCertificates(saved: readonly ProxyCertificate[]) {
  let desired: CertificateFile[] = [];
  let invalid: string[] = [];
  /** Parsing is slow, and most certificates are the same in the next update. */
  let checked = new Map<string, CertificateFile>();
  const rejected = new Map<string, string>();
  const skipped = (id: string, reason: string) => `skipped certificate ${quote(id)}: ${reason}`;

  const replace = (certificates: readonly ProxyCertificate[]) => {
    const before = checked;
    checked = new Map();
    invalid = [];
    for (const certificate of certificates) {
      const key = Bun.SHA256.hash(JSON.stringify(certificate), "base64");
      try {
        checked.set(key, before.get(key) ?? check(certificate));
      } catch (error) {
        invalid.push(skipped(certificate.id, reasonOf(error)));
      }
    }
    desired = [...checked.values()];
  };
  replace(saved);
  let accepted = desired;

  return {
    replace,
    /** Returns the certificates that a worker has accepted. */
    accepted: () => accepted,
    isComplete: () => accepted.length >= desired.length,
    /** Call while no worker runs. With `isSuspect`, HAProxy will start without certificates and check each again. */
    withoutWorker: (isSuspect: boolean) => {
      const files = new Set(isSuspect ? [] : accepted.map(({ file }) => file));
      accepted = desired.filter(({ file }) => files.has(file));
      rejected.clear();
    },
    /** Loads and unloads certificates in the worker. Returns false if some remain for the next call. */
    sync: async (runtime: Runtime, present: ReadonlySet<string>): Promise<boolean> => {
      const goal = desired;
      const loaded = new Set(present);
      const endMs = performance.now() + LOAD_MS_MAX;
      const isMissing = ({ file }: CertificateFile) => !loaded.has(file) && !rejected.has(file);
      for (const certificate of goal) {
        if (!isMissing(certificate) || performance.now() > endMs) continue;
        const reason = await load(runtime, certificate);
        if (reason === undefined) loaded.add(certificate.file);
        else rejected.set(certificate.file, reason);
      }
      const ready = goal.filter(({ file }) => loaded.has(file));
      const files = new Set(goal.map(({ file }) => file));
      // Old certificates go last, so that a hostname is never without one.
      if (goal.some(isMissing)) {
        const kept = accepted.filter(({ file }) => loaded.has(file) && !files.has(file));
        accepted = [...ready, ...kept];
        return false;
      }
      accepted = ready;
      for (const file of rejected.keys()) if (!files.has(file)) rejected.delete(file);
      const stale = [...loaded].filter((file) => isCertificateFile(file) && !files.has(file));
      await runtime.run(
        stale.flatMap((file) => [
          `del ssl crt-list ${CERTIFICATE_LIST} ${file}`,
          `del ssl cert ${file}`,
        ]),
      );
      return true;
    },
    problems: () => [
      ...invalid,
      ...desired.flatMap(({ id, file }) =>
        rejected.has(file) ? [skipped(id, `HAProxy rejected it: ${rejected.get(file)}`)] : [],
      ),
    ],
  };
}

/** Returns HAProxy's error, or undefined if the worker now serves the certificate. */
async function load(runtime: Runtime, certificate: CertificateFile): Promise<string | undefined> {
  const { file, pem } = certificate;
  // An interrupted attempt may have left a transaction or the certificate behind.
  const pending = /^\*(\S+)$/m.exec(await runtime.ask("show ssl cert"))?.[1];
  if (pending !== undefined) await runtime.ask(`abort ssl cert ${pending}`);
  await runtime.ask(`new ssl cert ${file}`);
  const steps = [
    [`set ssl cert ${file} <<\n${pem}`, "Transaction"],
    [`commit ssl cert ${file}`, "Success!"],
    [`add ssl crt-list ${CERTIFICATE_LIST} <<\n${listEntry(certificate)}\n`, "Success!"],
  ] as const;
  for (const [command, expected] of steps) {
    const output = await runtime.ask(command);
    if (output.includes(expected)) continue;
    await runtime.run([`abort ssl cert ${file}`, `del ssl cert ${file}`]);
    return output.replaceAll(/\s+/g, " ").trim().slice(0, 300) || "no response";
  }
  return undefined;
}
