/** Packs the archive for one platform. The same binary and date give the same bytes. */
import { $ } from "bun";
import { join } from "node:path";
import { COMPLETION_SCRIPTS } from "../../agent/client/cli/completion-scripts.ts";
import { VERSION } from "../../agent/platform/host/version.ts";
import { ROOT } from "./lock-file.ts";
import { manPage } from "./man-page.ts";
import { thirdPartyNotices } from "./notices.ts";
import { executableName, type Platform } from "./platforms.ts";
import { normalize, type Packaging, stageExecutable, stageFile } from "./staging.ts";

/** Returns the path of the archive, which is in `workDir`. */
export async function packArchive(
  platform: Platform,
  { binary, workDir, date }: Packaging,
): Promise<string> {
  const name = `shoal-${VERSION.version}-${platform}`;
  const dir = join(workDir, name);
  stageExecutable(join(dir, executableName("shoal", platform)), binary);
  stageFile(join(dir, "THIRD-PARTY-NOTICES.txt"), thirdPartyNotices());
  for (const [shell, script] of Object.entries(COMPLETION_SCRIPTS))
    stageFile(join(dir, "completions", `shoal.${shell}`), script);
  stageFile(join(dir, "man/shoal.1"), manPage(date));
  if (platform.startsWith("linux-"))
    stageExecutable(join(dir, "install.sh"), join(ROOT, "scripts/install.sh"));
  const members = [name, ...normalize(dir, date).map((path) => join(name, path))];

  // The tools get no other variables, because TAR_OPTIONS, GZIP and ZIPOPT would change their output.
  const env = { PATH: process.env["PATH"], TZ: "UTC" };
  if (platform.startsWith("windows-")) {
    await $`zip --quiet -X ${name}.zip ${members}`.cwd(workDir).env(env);
    return `${dir}.zip`;
  }
  const format = ["--format=ustar", "--owner=0", "--group=0", "--numeric-owner", "--no-recursion"];
  await $`tar --create ${format} --use-compress-program ${"gzip --no-name"} --file ${name}.tar.gz ${members}`
    .cwd(workDir)
    .env(env);
  return `${dir}.tar.gz`;
}
