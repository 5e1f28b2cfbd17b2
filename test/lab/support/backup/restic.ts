/** A restic image that is laid out like the official one, and plain restic for checking repositories. */
import { copyFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { run } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { buildArtifact } from "../apps/images.ts";
import { s3CaPath } from "./s3.ts";

export const RESTIC_IMAGE = "localhost/restic:1";

export type ResticSnapshot = { id: string; short_id: string; tags: string[] };

/** Imports RESTIC_IMAGE. It trusts the lab's S3 server, as the official image trusts a public one. */
export async function importResticImage(
  lab: Pick<Lab, "dir">,
  hosts: readonly Pick<Host, "engine">[],
): Promise<void> {
  const [tar, ca] = [join(lab.dir, "restic-image.tar"), s3CaPath(lab)];
  copyFileSync((await buildArtifact("restic")).path, tar);
  await run(["tar", "-rf", tar, "-C", dirname(ca), "--xform=s,^,etc/ssl/certs/,", basename(ca)]);
  await importRoot(hosts, tar, RESTIC_IMAGE);
}

/** Imports an image that trusts only public CAs, under the given name. */
export async function importStockRestic(
  hosts: readonly Host[],
  artifact: "restic" | "restic-0.14",
  name: string,
): Promise<void> {
  await importRoot(hosts, (await buildArtifact(artifact)).path, name);
}

async function importRoot(
  hosts: readonly Pick<Host, "engine">[],
  tar: string,
  name: string,
): Promise<void> {
  const entrypoint = 'ENTRYPOINT ["/usr/bin/restic"]';
  await Promise.all(hosts.map((host) => host.engine("import", "-c", entrypoint, tar, name)));
}

/** Returns a function that runs this machine's restic in the lab's client namespace. */
export function plainRestic(lab: Lab, env: Record<string, string>) {
  const variables = Object.entries({ SSL_CERT_FILE: s3CaPath(lab), ...env }).map(
    ([name, value]) => `${name}=${value}`,
  );
  const restic = (...args: string[]) =>
    lab.client.run(["env", ...variables, "restic", "--no-cache", ...args]);
  const snapshots = async (tags: string) =>
    JSON.parse(await restic("--no-lock", "snapshots", "--json", "--tag", tags)) as ResticSnapshot[];
  return Object.assign(restic, { snapshots });
}
