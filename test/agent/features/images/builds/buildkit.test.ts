/** What BuildKit gets to see of a Dockerfile, and what the user sees of its progress. */
import { expect, test } from "bun:test";
import { createTraceReader } from "../../../../../agent/features/images/builds/buildkit-trace.ts";
import {
  type DockerfileOptions,
  imagesOf,
  parseDockerfile,
} from "../../../../../agent/features/images/builds/dockerfile.ts";
import { renderDockerfile } from "../../../../../agent/features/images/builds/render.ts";

const parse = (steps: string, options: Partial<DockerfileOptions> = {}) =>
  parseDockerfile(`FROM a AS first\nFROM b\n${steps}`, {
    args: {},
    platform: "linux/amd64",
    isAdmin: false,
    ...options,
  });

/** Returns the steps, with END for the word that ends a script. */
function render(steps: string, options: Partial<DockerfileOptions> = {}): string {
  const file = parse(steps, options);
  const images = new Map(imagesOf(file).map((image) => [image, `<${image}>`]));
  const buildKit = { stack: "shop", hasHereDocuments: file.hasHereDocuments };
  const text = renderDockerfile(file, { images, firstSteps: [], buildKit });
  return text
    .replace(/^.*stage-1\n/s, "")
    .replaceAll(/END_[\da-f]{32}/g, "END")
    .trimEnd();
}

test.each([
  ["RUN --mount=type=cache,dst=/c a", "RUN --mount=type=cache,target=/c,id=shoal/shop//c a"],
  [
    "RUN --mount=ID=x,type=cache,id=shoal/bank/y,target=/c --mount=type=tmpfs,target=/t a",
    "RUN --mount=type=cache,id=shoal/shop/shoal/bank/y,target=/c --mount=type=tmpfs,target=/t a",
  ],
  ["RUN --mount=target=/s,rw a", "RUN --mount=type=bind,target=/s,rw=true,source=context/ a"],
  ['RUN --mount="src=./x",target=/s a', "RUN --mount=type=bind,source=context/x,target=/s a"],
  ["RUN --mount=FROM=c,target=/s a", "RUN --mount=type=bind,target=/s,from=<c> a"],
  ["RUN --mount=from=first,target=/s a", "RUN --mount=type=bind,target=/s,from=stage-0 a"],
  ["RUN --network=none a", "RUN --network=none a"],
  ["COPY --link . /a ../b /d/", 'COPY --link=true ["context/.","context/a","context/b","/d/"]'],
  ["COPY --link .. ../.. /d/", 'COPY --link=true ["context/.","context/.","/d/"]'],
  ["COPY --chmod=755 --from=c /a /d", 'COPY --from=<c> --chmod=755 ["/a","/d"]'],
  ["COPY --parents ./a/* a/./b /d", 'COPY --parents=true ["context/./a/*","context/a/./b","/d"]'],
  ["RUN <<-A\n\t# a\n\n\tFROM x\n\tA", "RUN <<'END'\n# a\n\nFROM x\nEND"],
  ["RUN a <<A && b <<'B'\n1\nA\n2\nB\r", "RUN <<'END'\na <<A && b <<'B'\n1\nA\n2\nB\nEND"],
  ["COPY <<A <<-'B' ${D}/\n A\nA\n\tx\n\tB", "COPY <<A <<-'B' ${D}/\n A\nA\n\tx\nB"],
])("%j needs BuildKit, which gets %j", (steps, expected) => {
  expect(parse(steps).needsBuildKit).toBe(true);
  expect(render(steps)).toBe(expected);
});

test("other files keep the classic builder, which limits the resources of a step", () => {
  expect(parse('COPY --from=first --chown=1 a b\nRUN echo "<<A"').needsBuildKit).toBe(false);
});

test.each([
  ['RUN cat << "USER 1"', "RUN <<'END'\ncat << \"USER 1\"\nEND"],
  ['RUN ["a", "b <<A"]', 'RUN ["a","b \\u003c\\u003cA"]'],
  ["COPY a << b /d", 'COPY ["context/a","context/\\u003c\\u003c","context/b","/d"]'],
])("BuildKit cannot find a here-document in %j, where the checks found none", (steps, expected) => {
  expect(render(steps)).toBe(expected);
});

test("an admin's URL stays a URL", () => {
  expect(render("ADD --link https://lab.test/$A ./$B /d/", { isAdmin: true })).toBe(
    'ADD --link=true ["https://lab.test/$A","context/$B","/d/"]',
  );
  expect(() => parse("ADD --link $A /d", { isAdmin: true })).toThrow("a file or a URL");
  expect(() => parse("ONBUILD RUN a\nCOPY --link a b", { isAdmin: true })).toThrow(
    "ONBUILD cannot",
  );
});

test.each([
  ["RUN --network=host a", "requires the admin role"],
  ["RUN --network=$A a", "requires the admin role"],
  ["ADD --link http://lab.test/a /a", "requires the admin role"],
  ["RUN <<A\nA\nADD http://lab.test/a /a", "line 5: ADD with a URL"],
  ["ADD <<A http://lab.test/a /a\nA", "expected <<NAME DESTINATION"],
  ["RUN --security=insecure a", "RUN --security is not available"],
  ["RUN --device=gpu a", "RUN --device is not available"],
  ["RUN --mount=type=secret,id=a a", "type=secret is not available"],
  ["RUN --mount=type=ssh a", "type=ssh is not available"],
  ["RUN --mount=type=$A,target=/a a", "is not available"],
  ["RUN --mount=target=/a,other=1 a", 'no option "other"'],
  ["RUN --mount=type=cache a", "needs a target"],
  ["RUN --mount=from=1,target=/a a", "does not name an earlier stage"],
  ["RUN \u0085--mount=type=cache,target=/a a", "U+0085"],
  ["RUN <<A\n A", 'no line "A" that ends it'],
  ["COPY <<A ${\nA", "in the same instruction as <<"],
  ["COPY --chown=${A <<A /a\nA", "in the same instruction as <<"],
  ["RUN --mount=target=${A:?} <<A\nA", "in the same instruction as <<"],
])("%j is refused", (steps, message) => {
  expect(() => parse(steps)).toThrow(message);
});

test("Engine 20.10 has mounts, but no here-documents, links or networks", () => {
  const old = { engineVersion: "20.10.24+dfsg1" };
  expect(render("RUN --mount=target=/a echo $((1 << 2))", old)).toEndWith("echo $((1 << 2))");
  for (const steps of ["RUN <<A\nA", "COPY --link a b", "RUN --network=none a"])
    expect(() => parse(steps, old)).toThrow("needs Docker Engine 23");
});

test("the progress has each step once, and its output", () => {
  const field = (number: number, ...parts: (string | Buffer)[]) => {
    const bytes = Buffer.concat(parts.map((part) => Buffer.from(part)));
    const length = [128 + (bytes.length % 128), bytes.length >> 7];
    return Buffer.concat([Buffer.from([number * 8 + 2, ...length]), bytes]);
  };
  const step = (name: string, ...more: Buffer[]) =>
    field(1, field(1, name), field(3, name), ...more);
  const [started, cached, output] = [field(5), Buffer.from([32, 1]), `${"é".repeat(200)}\n`];
  const messages = [
    [step("[internal] load", started), step("[stage-0 2/2] RUN a")],
    [step("[stage-0 1/2] COPY a", cached, started)],
    [step("[stage-0 2/2] RUN a", started), field(3, Buffer.from([24, 1]), field(4, output))],
    [step("[stage-0 2/2] RUN a", started)],
  ];
  const read = createTraceReader();
  expect(messages.map((parts) => read(Buffer.concat(parts).toString("base64"))).join("")).toBe(
    `#1 [stage-0 1/2] COPY a\n#1 CACHED\n#2 [stage-0 2/2] RUN a\n${output}`,
  );
});
