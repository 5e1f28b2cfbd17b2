/**
 * The release artifacts. The short form packs a stand-in for the binary; test/lab/install/deb.test.ts installs the
 * package.
 */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { VERSION } from "../../agent/platform/host/version.ts";
import { LONG_HANG_MS, run, tryRun } from "../../scripts/lab/command.ts";
import { commandPath, sortedCommands } from "../../scripts/reference/cli.ts";
import { manPage, roff } from "../../scripts/release/man-page.ts";
import { thirdPartyNotices } from "../../scripts/release/notices.ts";
import { unpackRuntime } from "../../scripts/release/runtimes.ts";
import { fullTest } from "../fixtures/full.ts";

const ROOT = join(import.meta.dir, "../..");
const { version } = VERSION;
const workDir = mkdtempSync(join(tmpdir(), "shoal release "));
afterAll(() => rmSync(workDir, { recursive: true, force: true }));

const standIn = join(workDir, "stand-in");
writeFileSync(standIn, "#!/bin/sh\necho 1.2.3\n");
const RELEASE = [process.execPath, join(ROOT, "scripts/release.ts")];
const sh = (dir: string, script: string) => run(["sh", "-ec", `cd "$0"; ${script}`, dir]);
const hasTools = ["dpkg-deb", "zip", "unzip", "groff"].every((tool) => Bun.which(tool) !== null);

describe.skipIf(!hasTools)("the artifacts", () => {
  const out = join(workDir, "out");
  const name = `shoal-${version}-linux-amd64`;
  const pack = async (dir: string, settings: string) => {
    for (const only of ["linux-amd64,deb-amd64", "windows-amd64"]) {
      const command = [...RELEASE, "--only", only, "--binary", standIn, "--out", dir];
      await run(["sh", "-c", `${settings}; exec "$@"`, "sh", ...command], {
        env: { SOURCE_DATE_EPOCH: "1700000000" },
      });
    }
  };
  beforeAll(() => pack(out, "umask 022"));

  test("SHA256SUMS covers the artifacts of all runs", async () => {
    const names = [`${name}.tar.gz`, `shoal-${version}-windows-amd64.zip`];
    names.push(`shoal_${version}_amd64.deb`);
    expect(readdirSync(out).toSorted()).toEqual(["SHA256SUMS", ...names]);
    expect(await sh(out, "sha256sum --check SHA256SUMS")).toBe(
      names.map((it) => `${it}: OK`).join("\n"),
    );
  });

  test("do not depend on the directory, the time, the umask or the time zone", async () => {
    const other = join(workDir, "other");
    await pack(other, "umask 077; export TZ=XYZ-9");
    expect(await sh(other, "cat SHA256SUMS")).toBe(await sh(out, "cat SHA256SUMS"));
  });

  test("the Linux archive installs itself, with completions and the man page, and uninstalls", async () => {
    await sh(workDir, `tar xf out/${name}.tar.gz; ${name}/install.sh --root "$PWD/root"`);
    expect((await sh(workDir, "find root/usr -type f")).split("\n").toSorted()).toEqual([
      "root/usr/local/bin/shoal",
      "root/usr/local/share/bash-completion/completions/shoal",
      "root/usr/local/share/fish/vendor_completions.d/shoal.fish",
      "root/usr/local/share/man/man1/shoal.1",
      "root/usr/local/share/zsh/site-functions/_shoal",
    ]);
    await sh(workDir, `${name}/install.sh --uninstall --root "$PWD/root"`);
    expect(await sh(workDir, "find root -type f")).toBe("");
  });

  test("the Windows archive has the client and the notices, but no installer", async () => {
    const listing = await sh(out, "unzip -Z1 *.zip");
    expect(listing).toMatch(/\/THIRD-PARTY-NOTICES\.txt$.*\/shoal\.exe$/ms);
    expect(listing).not.toContain("install.sh");
  });

  test("the package's unit is that of install.sh, with the package's binary", async () => {
    await sh(workDir, `dpkg-deb --extract out/*.deb deb`);
    const installer = [join(ROOT, "scripts/install.sh"), "--binary", standIn];
    await run([...installer, "--root", join(workDir, "script")]);
    const unit = (dir: string) => sh(workDir, `cat ${dir}/systemd/system/shoal.service`);
    expect(await unit("deb/usr/lib")).toBe(
      (await unit("script/etc")).replace("/usr/local/bin", "/usr/bin"),
    );
  });

  test("the man page renders every command and option without a warning", async () => {
    const groff = ["groff", "-man", "-ww", "-Tutf8", "-P-cbou", "-rLL=300n"];
    const { stdout, stderr } = await tryRun(groff, { stdin: manPage(new Date(0)) });
    expect(stderr).toBe("");
    for (const command of sortedCommands()) {
      expect(stdout).toContain(commandPath(command));
      for (const { flags } of command.options.filter(({ hidden }) => !hidden))
        expect(stdout).toContain(flags);
    }
  });
});

test("descriptions stay text in the man page", () => {
  expect(roff('.env, "a\\b"\n--é `x`')).toBe(String.raw`\&.env, \(dqa\eb\(dq \-\-\[u00E9] \fBx\fR`);
});

test("the notices cover Bun and every dependency, but no development tool", () => {
  const notices = thirdPartyNotices();
  const { dependencies } = JSON.parse(readFileSync(join(ROOT, "package.json"), "utf8"));
  for (const entry of Object.entries(dependencies)) expect(notices).toContain(entry.join(" "));
  expect(notices).toContain(readFileSync(join(ROOT, "node_modules/zod/LICENSE"), "utf8").trim());
  expect(notices).toMatch(/JavaScriptCore.*GNU LIBRARY GENERAL PUBLIC LICENSE/s);
  expect(notices).not.toContain("\nplaywright-core ");
});

test("a cached runtime that does not match the lock file is deleted, not used", async () => {
  const cache = join(workDir, "cache");
  mkdirSync(cache);
  const tarball = join(cache, `bun-${Bun.version}-darwin-arm64.tgz`);
  writeFileSync(tarball, "truncated");
  expect(await unpackRuntime("darwin-arm64", workDir, cache).catch(String)).toContain(
    "did not match",
  );
  expect(readdirSync(cache)).toEqual([]);
});

test.each([
  [["--only", "linux-386"], 'Unknown artifact "linux-386"; choose from linux-amd64'],
  [["--only", ""], 'Unknown artifact ""'],
  [["--binary", standIn], "--binary needs --only"],
  [["--only", "linux-amd64", "--binary", "absent"], "absent does not exist"],
])("refuses %j before it writes anything", async (args, message) => {
  const out = join(workDir, "refused");
  const { code, stderr } = await tryRun([...RELEASE, ...args, "--out", out]);
  expect([code, stderr, existsSync(out)]).toEqual([1, expect.stringContaining(message), false]);
});

fullTest(
  "every artifact has a binary for its platform",
  async () => {
    const out = join(workDir, "all");
    await run([...RELEASE, "--out", out], { timeoutMs: LONG_HANG_MS });
    expect((await sh(out, "sha256sum --check SHA256SUMS")).split("\n")).toHaveLength(7);
    // The magic number and the CPU type of ELF and Mach-O files.
    const [elf, machO] = ["7f454c46.{28}", "cffaedfe"];
    for (const [extract, head] of [
      ["tar xOf *linux-amd64* --wildcards '*/shoal'", `${elf}3e00`],
      ["tar xOf *linux-arm64* --wildcards '*/shoal'", `${elf}b700`],
      ["dpkg-deb --fsys-tarfile *amd64.deb | tar xO ./usr/bin/shoal", `${elf}3e00`],
      ["dpkg-deb --fsys-tarfile *arm64.deb | tar xO ./usr/bin/shoal", `${elf}b700`],
      ["tar xOf *darwin-amd64* --wildcards '*/shoal'", `${machO}07000001`],
      ["tar xOf *darwin-arm64* --wildcards '*/shoal'", `${machO}0c000001`],
      ["unzip -p *.zip '*/shoal.exe'", "4d5a"],
    ]) {
      const hex = await sh(out, `${extract} | od -An -v -N20 -tx1 | tr -d ' \\n'`);
      expect(`${extract}: ${hex}`).toMatch(new RegExp(`: ${head}`));
    }
  },
  2 * LONG_HANG_MS,
);
