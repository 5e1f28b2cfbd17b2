/** Reads and writes the proxy's directory. It is on a tmpfs, so private keys never reach a disk. */
import { chmodSync, existsSync, mkdirSync, readdirSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import type { ProxyCertificate } from "../../core/objects/ingress.ts";
import { readText, writeAtomically } from "../pki/atomic-file.ts";
import { createRootCa } from "../pki/issue.ts";
import { type CertificateFile, isCertificateFile, listEntry } from "./certificates.ts";
import { CONFIG_DIR, CONFIG_FILE, LEAVING_FILE, RUN_DIR, STARTED_FILE } from "./layout.ts";
import { CERTIFICATE_LIST, MAPS, type Maps } from "./render.ts";

/** The IDs and names of the listed certificates, for the next agent. */
const INDEX_FILE = "certificates.json";
/**
 * HAProxy 2.6 cannot unload the first certificate in its list. This self-signed one takes that place, and is never
 * served.
 */
const PLACEHOLDER_FILE = "placeholder.pem";

/** Creates the accessor of the proxy's directory `dir`, which need not exist. */
export function createProxyFiles(dir: string) {
  const configDir = join(dir, CONFIG_DIR);
  const pathOf = (name: string) => join(configDir, name);
  /** The digests of the files that this process has written. */
  const written = new Map<string, string>();
  const put = (name: string, text: string) => {
    const digest = Bun.SHA256.hash(text, "base64");
    if (written.get(name) === digest) return;
    writeAtomically(pathOf(name), text, 0o600);
    written.set(name, digest);
  };
  const removeWhere = (isStale: (name: string) => boolean) => {
    for (const name of existsSync(configDir) ? readdirSync(configDir).filter(isStale) : []) {
      rmSync(pathOf(name), { force: true });
      written.delete(name);
    }
  };

  return {
    /** Returns a value that changes whenever a container starts or waits, or undefined if none ever did. */
    startMark: () => statSync(join(dir, RUN_DIR, STARTED_FILE), { throwIfNoEntry: false })?.mtimeMs,
    isLeaving: () =>
      Boolean(statSync(join(dir, RUN_DIR, LEAVING_FILE), { throwIfNoEntry: false })?.size),
    hasConfig: () => existsSync(pathOf(CONFIG_FILE)),
    savedCertificates: (): ProxyCertificate[] => {
      try {
        const index = JSON.parse(readText(pathOf(INDEX_FILE)) ?? "[]") as CertificateFile[];
        return index.map(({ id, names, file }) => ({
          id,
          names,
          pem: readText(pathOf(file)) ?? "",
        }));
      } catch {
        return [];
      }
    },
    /** Writes each file before the files that refer to it, because a container may start at any moment. */
    write: async (config: string, maps: Maps, certificates: readonly CertificateFile[]) => {
      if (written.size === 0 || !existsSync(pathOf(CONFIG_FILE))) {
        written.clear();
        mkdirSync(configDir, { recursive: true });
        // The engine creates the directories with mode 755, and any user can connect to the relay sockets.
        chmodSync(dir, 0o700);
      }
      if (!existsSync(pathOf(PLACEHOLDER_FILE))) {
        const { certificatePem, keyPem } = await createRootCa({ name: "placeholder.invalid" });
        put(PLACEHOLDER_FILE, certificatePem + keyPem);
      }
      for (const { file, pem } of certificates) if (!written.has(file)) put(file, pem);
      const entries = new Set([`${PLACEHOLDER_FILE} !*`, ...certificates.map(listEntry)]);
      put(CERTIFICATE_LIST, lines([...entries]));
      put(INDEX_FILE, JSON.stringify(certificates, ["id", "names", "file"]));
      for (const name of MAPS) put(name, lines([...maps[name]].map((entry) => entry.join(" "))));
      put(CONFIG_FILE, config);
      const files = new Set(certificates.map(({ file }) => file));
      removeWhere((name) => isCertificateFile(name) && !files.has(name));
    },
    remove: () => {
      removeWhere(() => true);
      rmSync(join(dir, RUN_DIR, STARTED_FILE), { force: true });
    },
  };
}

function lines(rows: readonly string[]): string {
  return rows.map((row) => `${row}\n`).join("");
}
