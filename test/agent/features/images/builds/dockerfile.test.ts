import { describe, expect, test } from "bun:test";
import {
  declaredPlatformArgs,
  type DockerfileOptions,
  imagesOf,
  parseDockerfile,
} from "../../../../../agent/features/images/builds/dockerfile.ts";
import { renderDockerfile } from "../../../../../agent/features/images/builds/render.ts";

const parse = (text: string, options: Partial<DockerfileOptions> = {}) =>
  parseDockerfile(text, { args: {}, platform: "linux/amd64", isAdmin: false, ...options });

function render(text: string, options: Partial<DockerfileOptions> = {}): string[] {
  const file = parse(text, options);
  const images = new Map(imagesOf(file).map((image) => [image, `<${image}>`]));
  return renderDockerfile(file, { images, firstSteps: ["LABEL first=1"] })
    .trimEnd()
    .split("\n");
}

describe("the canonical form", () => {
  test("has one instruction per line, IDs for images, and a first step in every stage", () => {
    const text = [
      "\uFEFF# syntax=docker/dockerfile:1",
      "ARG VERSION=22",
      "from node:${VERSION} as Build",
      "RUN npm ci \\",
      "  # a comment inside an instruction",
      "",
      "  && npm test",
      'COPY --chown="app:app" package.json src/ /app/',
      "FROM scratch",
      'COPY --from=BUILD ["/app/a b", "/"]',
      "COPY --from=0 /x /y",
      "COPY --from=busybox /bin/sh /bin/",
      "ADD app.tar $HOME/",
    ].join("\r\n");
    expect(render(text)).toEqual([
      "# escape=\\",
      "ARG VERSION=22",
      "FROM <node:22> AS stage-0",
      "LABEL first=1",
      "RUN npm ci   && npm test",
      'COPY --chown=app:app ["package.json","src/","/app/"]',
      "FROM scratch AS stage-1",
      "LABEL first=1",
      'COPY --from=stage-0 ["/app/a b","/"]',
      'COPY --from=stage-0 ["/x","/y"]',
      'COPY --from=<busybox> ["/bin/sh","/bin/"]',
      'ADD ["app.tar","$HOME/"]',
    ]);
  });

  test("keeps the escape character", () => {
    expect(render("# escape=`\nFROM a\nRUN dir c:\\ `\n /w")).toEqual([
      "# escape=`",
      "FROM <a> AS stage-0",
      "LABEL first=1",
      "RUN dir c:\\  /w",
    ]);
  });

  test("ends with the target, so later stages are neither pulled nor checked", () => {
    const text = "FROM a AS one\nFROM one AS two\nFROM b\nRUN --mount=type=ssh true";
    expect(imagesOf(parse(text, { target: "Two" }))).toEqual(["a"]);
    expect(() => parse("FROM a AS one", { target: "two" })).toThrow('no stage named "two"');
  });

  test("a space that only the engine recognizes cannot introduce a flag", () => {
    expect(render("FROM a\nCOPY \u0085--from=other /a /b").at(-1)).toBe(
      'COPY ["\u0085--from=other","/a","/b"]',
    );
    expect(() => parse("FROM a\nCOPY --chown=1\u0085--from=other /a /b")).toThrow("invalid value");
  });
});

test.each([
  ["ARG A=x\nFROM $A", {}, "x"],
  ["ARG A=x\nFROM $A", { A: "y" }, "y"],
  ['ARG A="r/x" B=2\nARG C=${A}:$B\nFROM ${C}', {}, "r/x:2"],
  ["ARG A\nFROM x:${A:-1}${A:+-set}", {}, "x:1"],
  ["ARG A\nFROM x:${A:-1}${A:+-set}", { A: "2" }, "x:2-set"],
  ["FROM x$UNDECLARED", { UNDECLARED: "y" }, "x"],
  ["ARG constructor\nFROM x$constructor", {}, "x"],
  ["FROM --platform=$BUILDPLATFORM x:$TARGETARCH", {}, "x:amd64"],
])("%j with %j starts from %s", (text, args, image) => {
  expect(imagesOf(parse(text, { args }))).toEqual([image]);
});

test("declared platform arguments get BuildKit's values", () => {
  const file = parse("FROM a\nARG TARGETARCH\nARG OTHER");
  expect(declaredPlatformArgs(file, "linux/arm64")).toEqual({ TARGETARCH: "arm64" });
});

test.each([
  "ADD http://lab.test/a /a",
  "add a https://lab.test/a /a/",
  "AD\\\nD http://lab.test/a /a",
  'ADD "ht"tp://lab.test/a /a',
  'ADD ["http\\u003a//lab.test/a", "/a"]',
  "ADD --chown=1:1 $URL /a",
  "ONBUILD ADD a /a",
])("only an admin may use %j", (line) => {
  const text = `FROM a\n${line}`;
  expect(() => parse(text)).toThrow(
    expect.objectContaining({ code: "forbidden", message: expect.stringContaining("line 2") }),
  );
  expect(parse(text, { isAdmin: true }).stages).toHaveLength(1);
});

test.each([
  ["", "has no FROM"],
  ["RUN true", "before the first FROM"],
  ["FROM a b", "expected FROM IMAGE"],
  ["FROM $A", "is empty"],
  ["FROM a\nCOPY --from=1 a b", "does not name an earlier stage"],
  ["FROM ${A#x}", "expands only"],
  ["FROM --platform=linux/arm64 a", "the node is linux/amd64"],
  ["FROM a\nFETCH b", 'line 2: unknown instruction "FETCH"'],
  ["FROM a\nRUN a \\\\", "ends with"],
  ["# escape=x\nFROM a", "escape directive"],
  ["# syntax=lab.test/frontend\nFROM a", "is not available"],
  [`ARG A=xx\n${"ARG A=$A$A\n".repeat(40)}FROM a`, "expands to more than"],
])("%j is refused", (text, message) => {
  expect(() => parse(text, { isAdmin: true })).toThrow(message);
});

test("a shift or a quoted << is not a here-document", () => {
  expect(render('FROM a\nRUN echo $((1 << 2)) "a <<b"').at(-1)).toBe(
    'RUN echo $((1 << 2)) "a <<b"',
  );
});

test.each(["$((1 <<N))", "$(( (1 + 1) <<N ))", "a; ((b = 1 <<N))", '"a \\" <<b"'])(
  "RUN echo %s has no here-document, but can be followed by one",
  (text) => {
    expect(render(`FROM a\nRUN echo ${text}`).at(-1)).toBe(`RUN echo ${text}`);
    expect(() => parse(`FROM a\nRUN echo ${text}; cat <<EOF`)).toThrow("here-document");
  },
);

test.each([
  ["linux/x86_64", "linux/amd64"],
  ["linux/x86-64", "linux/amd64"],
  ["Linux/AMD64", "linux/amd64"],
  ["amd64", "linux/amd64"],
  ["linux/aarch64/v8", "linux/arm64"],
])("--platform=%s is %s", (written, platform) => {
  expect(imagesOf(parse(`FROM --platform=${written} a`, { platform }))).toEqual(["a"]);
});
