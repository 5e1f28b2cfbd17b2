/** Builds the ingress proxy's image for a lab from Debian's HAProxy package, without installing the package. */
import { buildArtifact, importImage } from "../../test/lab/support/apps/images.ts";
import type { Host } from "./host.ts";

/** The value for `shoal ingress enable --image`. With the registry `localhost`, no pull leaves the host. */
export const PROXY_IMAGE = "localhost/lab-haproxy:1";

/** `stable` is the HAProxy of this machine's Debian release, and `newest` that of Debian sid. */
export type ProxyRelease = "stable" | "newest";

/** Returns the path of the image's root file system, a tar file for `docker import`. It is built on first use. */
export async function proxyRootTar(release: ProxyRelease = "stable"): Promise<string> {
  return (await buildArtifact(release === "stable" ? "haproxy" : "haproxy-sid")).path;
}

/** Imports the image into each host's engine as `PROXY_IMAGE`. */
export async function loadProxyImage(
  hosts: readonly Host[],
  release?: ProxyRelease,
): Promise<void> {
  const path = await proxyRootTar(release);
  await Promise.all(hosts.map((host) => importImage(host, path, ["lab-haproxy"])));
}
