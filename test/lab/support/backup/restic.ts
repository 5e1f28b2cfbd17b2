/** A restic image built from this machine's Debian package, and plain restic for checking repositories. */
import { copyFileSync, mkdirSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { run } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { importImage } from "../apps/images.ts";

export const RESTIC_IMAGE = "localhost/restic:1";

export type ResticSnapshot = { id: string; short_id: string; tags: string[] };

/** SHOAL_TEST_RESTIC selects another restic binary for the image, to test other versions. */
export async function importResticImage(lab: Lab, hosts: readonly Host[]): Promise<void> {
  const root = join(lab.dir, "restic-image");
  const binary = process.env["SHOAL_TEST_RESTIC"] ?? Bun.which("restic") ?? "restic";
  const copy = (from: string, to: string) => {
    mkdirSync(dirname(join(root, to)), { recursive: true });
    copyFileSync(from, join(root, to));
  };
  copy(binary, "bin/restic");
  copy("/bin/busybox", "bin/busybox");
  mkdirSync(join(root, "tmp"));
  // ldd omits the loader of a binary without libraries, so the shell's are added.
  const listing = Bun.spawnSync(["ldd", binary, "/bin/sh"]).stdout.toString();
  const libraries = listing.match(/\/\S+(?= \()/g) ?? [];
  for (const library of libraries) copy(library, library);
  for (const applet of (await run(["/bin/busybox", "--list"])).split("\n")) {
    if (applet !== "busybox") symlinkSync("busybox", join(root, "bin", applet));
  }
  await run(["tar", "-C", root, "-cf", `${root}.tar`, "."]);
  await Promise.all(hosts.map((host) => importImage(host, `${root}.tar`, ["restic"])));
}

/** Returns a function that runs this machine's restic in the lab's client namespace. */
export function plainRestic(lab: Lab, env: Record<string, string>) {
  const variables = Object.entries(env).map(([name, value]) => `${name}=${value}`);
  const restic = (...args: string[]) =>
    lab.client.run(["env", ...variables, "restic", "--no-cache", ...args]);
  const snapshots = async (tags: string) =>
    JSON.parse(await restic("--no-lock", "snapshots", "--json", "--tag", tags)) as ResticSnapshot[];
  return Object.assign(restic, { snapshots });
}
