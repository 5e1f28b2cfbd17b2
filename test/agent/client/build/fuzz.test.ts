import { expect } from "bun:test";
import { imagesUsedBy } from "../../../../agent/client/build/dockerfile-images.ts";
import { parseDockerignore } from "../../../../agent/client/build/dockerignore.ts";
import {
  declaredPlatformArgs,
  imagesOf,
  parseDockerfile,
} from "../../../../agent/features/images/builds/dockerfile.ts";
import { renderDockerfile } from "../../../../agent/features/images/builds/render.ts";
import { fuzz, numbered } from "../../../fixtures/fuzz.ts";

const platform = "linux/amd64";
const options = { args: { GIVEN: "1" }, platform };

/** Counts the lines outside of here-documents. As in BuildKit, any `<<` in RUN, COPY or ADD may start one. */
function countInstructions(text: string): number {
  const lines = text.split("\n");
  let count = 0;
  for (let at = 0; at < lines.length; count++) {
    const line = lines[at++] ?? "";
    for (const marker of /^(?:RUN|COPY|ADD) /.test(line) ? (line.match(/<<\S*/g) ?? []) : []) {
      const [, dash, , end] = /^<<(-?)(["']?)([\w.-]+)\2$/.exec(marker) ?? [];
      const trimmed = (body = "") =>
        body.replace(dash ? /^\t+/ : /^/, "").replace(/(?<!\r)\r+$/, "");
      while (trimmed(lines[at++]) !== end) if (at > lines.length) return Number.NaN;
    }
  }
  return count;
}

fuzz("Dockerfiles", {
  run: (input) => {
    imagesUsedBy(input, { ...options, builderPlatform: platform, skipsUnusedStages: true });
    const file = parseDockerfile(input, { ...options, isAdmin: false });
    declaredPlatformArgs(file, platform);
    const text = renderDockerfile(file, {
      images: new Map(imagesOf(file).map((it) => [it, "id"])),
      firstSteps: ["USER 0"],
      ...(file.needsBuildKit ? { buildKit: { stack: "a", hasHereDocuments: true } } : {}),
    });
    // The engine must see the instructions that were checked, one on each line.
    const count = file.stages.reduce((sum, { steps }) => sum + 2 + steps.length, 0);
    const seen = file.needsBuildKit ? countInstructions(text) : text.split("\n").length;
    expect(seen).toBe(2 + file.globalArgs.length + count);
  },
  samples: [
    '# syntax=docker/dockerfile:1\nARG A=alpine B="${A:-b}:3" GIVEN\nFROM --platform=$BUILDPLATFORM $B AS one\nRUN a \\\n  # b\n  && echo "<<c" $((1<<d))\nFROM one\nCOPY --from=0 --chown=a:b a b\n',
    '# escape=`\r\nFROM scratch AS a\r\nADD ["a", "b"]\r\nENV A=b `\r\n C=d\r\nFROM a AS b\r\nCOPY --from=nginx a b\r\nCMD ["a"]\r\n',
    "FROM a\nRUN --mount=type=cache,target=/c <<A cat <<-'B'\nADD a:b c\nA\n\tB\nCOPY --link <<A ${D}/\nRUN a\nA\nRUN echo '<<A'\n",
  ],
  words: [
    ...'$ ${ } ${A:- $A$A << <<- <<A (( ) [ ] ` # -- --a --from= --mount=from=a, \\" \\\n \u2028'.split(
      " ",
    ),
    "FROM a\n",
    "ONBUILD ",
    "RUN <<A\n",
    "A\n",
    "ARG A=$A$A\n",
    "# a=b\n",
    " AS ",
    " <<'",
    ' <<"',
  ],
  cases: 1_000,
  fullExtremes: {
    "a long flag": [() => `FROM --${"a".repeat(1_000_000)} a`, /not available/],
    "many instructions": [() => `FROM a\n${"USER a\n".repeat(100_000)}`],
    "many stages": [() => `FROM a AS s0\n${numbered(30_000, (i) => `FROM s${i} AS s${i + 1}\n`)}`],
    "many here-documents": [() => `FROM a\nRUN${" <<A".repeat(60_000)}${"\nA".repeat(60_000)}`],
  },
});

fuzz(".dockerignore", {
  run: (input) => {
    const rules = parseDockerignore(input);
    for (const path of ["a/b.log", `${"a".repeat(60)}/b`, `${"a/".repeat(30)}a`]) {
      rules.ignores(path);
      rules.mayIncludeBelow(path);
    }
  },
  samples: ["# a\n**/*.log\n!a/b?.log\n/a/[^b-d]*/\n**.tmp\r\na\\*b/**\n"],
  words: "* ** **/ *a ? [ ] [^ [b-a] ! ../ \ud800 \u{1f600}".split(" "),
  cases: 500,
  extremes: { "a pattern with many wildcards": [() => `${"*a".repeat(9)}b*`] },
});
