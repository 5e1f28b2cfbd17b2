/** Packs the Debian package for one architecture (DESIGN.md). */
import { $ } from "bun";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { COMPLETION_SCRIPTS } from "../../agent/client/cli/completion-scripts.ts";
import { VERSION } from "../../agent/platform/host/version.ts";
import { ROOT } from "./lock-file.ts";
import { manPage } from "./man-page.ts";
import { thirdPartyNotices } from "./notices.ts";
import type { Platform } from "./platforms.ts";
import { normalize, type Packaging, stageExecutable, stageFile } from "./staging.ts";

const MAINTAINER = "shoal maintainers <maintainers@shoal.invalid>";
const MAINTAINER_SCRIPTS = ["preinst", "postinst", "prerm", "postrm"];
const COMPLETION_PATHS = {
  bash: "usr/share/bash-completion/completions/shoal",
  zsh: "usr/share/zsh/vendor-completions/_shoal",
  fish: "usr/share/fish/vendor_completions.d/shoal.fish",
} as const;

const copyright = (
  date: Date,
) => `Copyright ${date.getUTCFullYear()} the shoal maintainers. shoal has no public licence.

The binary contains third-party software. Its licences are in THIRD-PARTY-NOTICES.txt.gz in this directory.
`;

const LINTIAN_OVERRIDES = `# The binary is Bun's prebuilt runtime with shoal's code appended, so it cannot be relinked or stripped.
shoal: embedded-library
shoal: hardening-no-pie
shoal: hardening-no-relro
shoal: unstripped-binary-or-object
`;

/** Returns the path of the package, which is in `workDir`. Tests pass a `version` to stand in for a later release. */
export async function packDeb(
  platform: Platform,
  { binary, workDir, date }: Packaging,
  version = VERSION.version,
): Promise<string> {
  const architecture = platform.replace("linux-", "");
  const dir = join(workDir, "package");
  const stage = (path: string, content: string) =>
    stageFile(join(dir, path), path.endsWith(".gz") ? gzip(content) : content);
  const installer = join(dir, "usr/share/shoal/install.sh");
  stageExecutable(join(dir, "usr/bin/shoal"), binary);
  stageExecutable(installer, join(ROOT, "scripts/install.sh"));
  await $`${installer} --package-units --root ${dir}`;
  for (const shell of ["bash", "zsh", "fish"] as const)
    stage(COMPLETION_PATHS[shell], COMPLETION_SCRIPTS[shell]);
  stage("usr/share/man/man1/shoal.1.gz", manPage(date));
  stage("usr/share/doc/shoal/copyright", copyright(date));
  stage("usr/share/lintian/overrides/shoal", LINTIAN_OVERRIDES);
  stage("usr/share/doc/shoal/THIRD-PARTY-NOTICES.txt.gz", thirdPartyNotices());
  stage("usr/share/doc/shoal/changelog.gz", changelog(version, date));

  const files = normalize(dir, date).filter((path) => statSync(join(dir, path)).isFile());
  const kibibytes = files.map((path) => Math.ceil(statSync(join(dir, path)).size / 1024));
  const installedSize = kibibytes.reduce((sum, size) => sum + size);
  stage("DEBIAN/control", control({ version, architecture, installedSize }));
  stage("DEBIAN/md5sums", await $`md5sum ${files}`.cwd(dir).text());
  for (const name of MAINTAINER_SCRIPTS) {
    const source = join(import.meta.dir, "debian", `${name}.sh`);
    stageExecutable(join(dir, "DEBIAN", name), source);
    stage(`DEBIAN/${name}`, readFileSync(source, "utf8").replaceAll("@VERSION@", version));
  }
  normalize(dir, date);

  const path = join(workDir, `shoal_${version}_${architecture}.deb`);
  const env = { PATH: process.env["PATH"], SOURCE_DATE_EPOCH: String(date.getTime() / 1000) };
  // Every dpkg reads gzip, and xz would take minutes for this binary.
  await $`dpkg-deb --root-owner-group -Zgzip -z6 --build ${dir} ${path}`.env(env).quiet();
  return path;
}

const gzip = (text: string) => Bun.gzipSync(text, { level: 9 });

/** Each engine brings its own CLI. Naming the CLI here could make apt replace the installed engine with another. */
function control(fields: { version: string; architecture: string; installedSize: number }): string {
  return `Package: shoal
Version: ${fields.version}
Architecture: ${fields.architecture}
Maintainer: ${MAINTAINER}
Installed-Size: ${fields.installedSize}
Depends: libc6 (>= 2.17), docker-ce (>= 5:20.10) | docker.io (>= 20.10) | moby-engine (>= 20.10), iptables, iproute2, kmod, procps
Recommends: nftables, rsync
Suggests: btrfs-progs
Section: admin
Priority: optional
Description: container orchestrator with Docker Swarm's API
 shoal runs Docker hosts as one cluster, beside an unmodified Docker Engine.
 This package contains the node agent and the command-line client.
`;
}

function changelog(version: string, date: Date): string {
  return `shoal (${version}) stable; urgency=medium

  * Release ${version}. For the upgrade notes, run "shoal help release-notes".

 -- ${MAINTAINER}  ${date.toUTCString().replace("GMT", "+0000")}
`;
}
