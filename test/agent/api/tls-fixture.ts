/** Certificates and a TLS listener on loopback, for tests of remote API users. */
import { join } from "node:path";
import {
  type ApiTlsFiles,
  startTlsListener,
  type TlsListener,
  type TlsListenerOptions,
} from "../../../agent/api/tls-listener.ts";
import { makeApiCertificates } from "../../../agent/client/cli/cluster/credentials.ts";

type CertificateOptions = Omit<Parameters<typeof makeApiCertificates>[1], "days">;

/** Runs `shoal api-certs` in `dir` once for each entry, without printing. */
export async function makeCertificates(
  dir: string,
  entries: readonly CertificateOptions[],
): Promise<void> {
  const { log } = console;
  console.log = () => undefined;
  try {
    for (const entry of entries) await makeApiCertificates(dir, { days: "30", ...entry });
  } finally {
    console.log = log;
  }
}

/** Returns the paths of the PEM files in a server or client folder. */
export function tlsFilesIn(folder: string): ApiTlsFiles {
  return {
    tlscacert: join(folder, "ca.pem"),
    tlscert: join(folder, "cert.pem"),
    tlskey: join(folder, "key.pem"),
  };
}

/** Issues certificates for the server and for each client (in `dir/client-NAME`), and listens on a free port. */
export async function startTlsApi(
  dir: string,
  clients: readonly CertificateOptions[],
  options: Pick<TlsListenerOptions, "upstreams" | "limits">,
): Promise<TlsListener> {
  await makeCertificates(dir, [{ host: ["127.0.0.1"] }, ...clients]);
  const files = tlsFilesIn(join(dir, "server-127.0.0.1"));
  return startTlsListener({ host: "127.0.0.1", port: 0, files, ...options });
}
