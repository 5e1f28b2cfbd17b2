/** Collects the licence notices of the software inside the binary: the Bun runtime and the bundled npm packages. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { lockedPackages, ROOT } from "./lock-file.ts";

const NOTICE_FILE = /^(?:licen[cs]e|copying|notice)/i;
/** Bun's notice only names these licences, which require a copy of their text. Debian's base-files has them. */
const RUNTIME_LICENSES = ["LGPL-2", "LGPL-2.1", "Apache-2.0"];

export function thirdPartyNotices(): string {
  const bun = readFileSync(join(ROOT, "node_modules/bun-types/docs/project/license.mdx"), "utf8");
  const sections = [
    "The shoal binary contains the Bun runtime and npm packages, under the licences below.\n" +
      "To use a modified JavaScriptCore, build Bun as described below and run shoal's scripts/build.ts with it.",
    section(`Bun ${Bun.version} (MIT), https://github.com/oven-sh/bun`, [
      bun.replace(/^---\n[\s\S]*?\n---\n/, "").replaceAll(/ {2,}|(?<=---)-+/g, " "),
    ]),
    ...packageSections(),
    ...RUNTIME_LICENSES.map((name) =>
      section(`${name}, for parts of Bun`, [
        readFileSync(join("/usr/share/common-licenses", name), "utf8"),
      ]),
    ),
  ];
  return `${sections.join("\n\n")}\n`;
}

/** Lists every production dependency, including the few that the build replaces with stubs. */
function packageSections(): string[] {
  return [...lockedPackages()]
    .filter(([dir, { dev }]) => dev !== true && !dir.startsWith("node_modules/@oven/"))
    .map(([dir, { version, license }]) => {
      const name = dir.split("node_modules/").at(-1);
      const texts = readdirSync(join(ROOT, dir))
        .filter((file) => NOTICE_FILE.test(file))
        .toSorted()
        .map((file) => readFileSync(join(ROOT, dir, file), "utf8"));
      if (texts.length === 0 && license === undefined)
        throw new Error(`Cannot distribute ${name}: the package declares no licence`);
      const title = `${name} ${version}${license === undefined ? "" : ` (${license})`}`;
      return section(title, texts.length > 0 ? texts : ["The package contains no licence file."]);
    });
}

function section(title: string, texts: readonly string[]): string {
  const rule = "=".repeat(80);
  return `${rule}\n${title}\n${rule}\n\n${texts.map((text) => text.trim()).join("\n\n")}`;
}
