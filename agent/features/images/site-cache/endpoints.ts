/**
 * Determines the URLs and TLS settings that the local engine would use for a registry, from the engine's configuration
 * (GET /info) and its certs.d directory. Source: moby registry/service_v2.go, config.go.
 */
import { lookup } from "node:dns/promises";
import { readdir, readFile } from "node:fs/promises";
import { isIP } from "node:net";
import { join } from "node:path";
import { rootCertificates } from "node:tls";
import { ClusterError } from "../../../../core/errors.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { isInRange, type ProxySettings, proxyFor } from "./engine-proxy.ts";
import { DOCKER_HUB } from "../../../specs/images/image-name.ts";

export type Endpoint = {
  /** The base URL. Only a mirror's URL may include a path. */
  url: URL;
  tls: { ca: string[]; cert?: string; key?: string; rejectUnauthorized: boolean };
  /** True if this is a registry mirror. Requests to mirrors never carry credentials. */
  isMirror: boolean;
  /**
   * Returns the HTTP proxy to use for the URL, or undefined for a direct connection.
   * @throws {ClusterError} with code `failed-precondition` if the proxy requires credentials.
   */
  proxyFor(url: URL): string | undefined;
};

/** The fields of the Engine API's SystemInfo that are used here. */
type Info = ProxySettings & {
  RegistryConfig?: {
    InsecureRegistryCIDRs?: string[] | null;
    IndexConfigs?: Record<string, { Secure?: boolean }> | null;
    Mirrors?: string[] | null;
  };
};

const HUB_URL = "https://registry-1.docker.io";
const CERTS_DIR = "/etc/docker/certs.d";
/** The files in which Go looks for the system's root certificates. Source: crypto/x509 root_linux.go. */
const SYSTEM_ROOTS = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
  "/etc/ssl/cert.pem",
];

/**
 * Returns the registry's endpoints in the order in which to try them.
 * @throws {ClusterError} with code `unavailable` or `docker` if the request to the engine fails.
 */
export async function endpointsOf(
  engine: Pick<Engine, "getJson">,
  registry: string,
  certsDir = CERTS_DIR,
): Promise<Endpoint[]> {
  // The response needs no validation, because the local engine is trusted and every field is optional.
  const info = (await engine.getJson("/info")) as Info;
  const { RegistryConfig: config = {} } = info;
  const endpoint = async (text: string, isSecure: boolean, isMirror = false) => {
    const url = new URL(text);
    // The certs.d directory is named after the registry exactly as written. `url.host` would drop an explicit port 443.
    const own = await certificatesFor(join(certsDir, isMirror ? url.host : registry));
    const { ca, ...client } = own;
    const tls = { ca: [...(await systemRoots()), ...ca], ...client, rejectUnauthorized: isSecure };
    return { url, tls, isMirror, proxyFor: (target: URL) => proxyFor(target, info) };
  };
  if (!URL.canParse(`https://${registry}`)) {
    throw new ClusterError("invalid-argument", `Invalid registry address "${registry}"`);
  }
  if (registry === DOCKER_HUB) {
    const mirrors = (config.Mirrors ?? []).map((url) => endpoint(url, true, true));
    return Promise.all([...mirrors, endpoint(HUB_URL, true)]);
  }
  const isSecure =
    config.IndexConfigs?.[registry]?.Secure ??
    !(await isInRanges(config.InsecureRegistryCIDRs ?? [], registry));
  const secure = await endpoint(`https://${registry}`, isSecure);
  return isSecure ? [secure] : [secure, { ...secure, url: new URL(`http://${registry}`) }];
}

async function isInRanges(ranges: readonly string[], registry: string): Promise<boolean> {
  const host = new URL(`http://${registry}`).hostname.replace(/^\[|\]$/g, "");
  const addresses =
    isIP(host) === 0
      ? await lookup(host, { all: true }).then(
          (found) => found.map(({ address }) => address),
          () => [],
        )
      : [host];
  return addresses.some((address) => ranges.some((range) => isInRange(range, address)));
}

/** Reads the CA certificates and the client certificate that an administrator installed for one registry. */
async function certificatesFor(
  dir: string,
): Promise<{ ca: string[]; cert?: string; key?: string }> {
  const names = await readdir(dir).catch((): string[] => []);
  const read = (name: string) => readFile(join(dir, name), "utf8");
  const ca = await Promise.all(names.filter((name) => name.endsWith(".crt")).map(read));
  const client = names.find((name) => name.endsWith(".cert"));
  const keyName = client?.replace(/\.cert$/, ".key");
  if (client === undefined || keyName === undefined || !names.includes(keyName)) return { ca };
  return { ca, cert: await read(client), key: await read(keyName) };
}

async function systemRoots(): Promise<readonly string[]> {
  for (const path of SYSTEM_ROOTS) {
    const text = await readFile(path, "utf8").catch(() => "");
    if (text !== "") return [text];
  }
  return rootCertificates;
}
