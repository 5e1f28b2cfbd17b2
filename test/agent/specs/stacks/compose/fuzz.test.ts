import { parseEnvFile } from "../../../../../agent/specs/stacks/compose/env-file.ts";
import { convertStack } from "../../../../../agent/specs/stacks/compose/inputs.ts";
import { KEY_SECTIONS } from "../../../../../agent/specs/stacks/compose/keys.ts";
import { lookupIn } from "../../../../../agent/specs/stacks/compose/model.ts";
import { fuzz, numbered } from "../../../../fixtures/fuzz.ts";
import { base64, fileOf } from "./compose-of.ts";

const env = { PWD: "/project", HOME: "/root", SET: "value", LARGE: "x".repeat(100_000) };
/** An input that starts with this line is read as `docker stack deploy` reads it, and any other as a project. */
const STACK = "# stack\n";

const DOUBLING = base64(`A=${"x".repeat(16)}\n${"A=$A$A\n".repeat(16)}A=1`);

function convert(text: string, envFile = "A=b\n"): void {
  const Paths = Object.fromEntries(
    [".", "data", ...text.matchAll(/(?<=\.\/)d\d+/g).map(([path]) => path)].map((path) => [
      path,
      { Type: "directory" as const, Files: [] },
    ]),
  );
  const project = { Files: ["a.yml"], Profiles: [], Paths };
  const files = [{ name: "a.yml", text }];
  const input = {
    stack: "s",
    env,
    contents: { "a.env": base64(envFile), "doubling.env": DOUBLING },
  };
  const other = { name: "b.yml", text: "services: {base: {image: a, ports: [81]}}" };
  convertStack(
    text.startsWith(STACK) ? { ...input, files } : { ...input, files: [...files, other], project },
  );
}

const COMMON = `x-base: &base
  image: "nginx:\${TAG:-1.27}"
  restart: always
services:
  web:
    <<: *base
    command: sh -c 'echo "$$A"'
    environment: [A=b, "C={{.Task.Slot}}", SET]
    env_file: a.env
    ports:
      - 8000-8002:80/tcp
    volumes:
      - data:/data:ro
      - ./data:/more
    networks:
      front: {aliases: [a]}
    depends_on:
      - db
    secrets: [key]
    extra_hosts: {a: 10.0.0.1}
  db:
    image: postgres
    healthcheck: {test: [CMD, a], interval: 1m30s}
    ulimits: {nofile: 0x100}
    labels:
      a: 1.50
      b: |
        text
    deploy:
      resources: {limits: {cpus: "0.5", memory: 1.5gb}}
      placement: {constraints: [node.role == manager]}
networks:
  front:
    ipam: {config: [{subnet: 10.1.0.0/24}]}
volumes:
  data:
secrets:
  key: {environment: SET}
`;
const PROJECT = `include:
  - b.yml
services:
  one:
    build: {context: ., args: [A=b]}
    extends: {file: b.yml, service: base}
    volumes: [/a:/a]
  two:
    extends: one
    ports: !reset []
    links:
      - one:alias
    volumes_from:
      - one:ro
    tmpfs: /run:size=1m
    devices: [/dev/a:/dev/b:rw]
  three: {image: a, profiles: [debug]}
`;
const VARIABLES = "$ $$ ${ } ${A:- ${A:? ${SET:+ $SET $A$A { \\n \u2028 \ud800".split(" ");
const services = (count: number, body: (index: number) => string) =>
  `services:\n${numbered(count, (index) => `  s${index}: {image: a, ${body(index)}}\n`)}`;
const repeated = (body: string) =>
  `x-a: &a {image: a, ${body}}\nservices:\n${numbered(500, (index) => `  s${index}: *a\n`)}`;
const list = (count: number, item: (index: number) => string) =>
  numbered(count, (index) => `${item(index)}, `);
const CHARACTERS = /exceed 8388608 characters/;
const VALUES = /more than 200000 values/;

fuzz("Compose files", {
  run: convert,
  samples: [STACK + COMMON, COMMON, PROJECT],
  words: [
    ...VARIABLES,
    ..."[ ] {{ *base &base !reset !override !!set <<: | > # --- %YAML ../ 1-1000 1e999 1s".split(
      " ",
    ),
    "- ",
    "? ",
    ": ",
    "a: ",
    "[a, ",
    "{a: ",
    "*base, ",
    ...Object.keys(KEY_SECTIONS["service"] ?? {}).map((key) => `\n    ${key}: `),
  ],
  cases: 60,
  extremes: {
    "5,000 services": [
      () => services(5_000, (i) => `volumes: [./${i}:/a], depends_on: [s${i + 1}, other]`),
      /^a\.yml:2:3: services: more than 500 services are defined: split the stack$/,
    ],
    "200,000 nested brackets": [() => `a: ${"[".repeat(200_000)}`, /nested more than 60 levels/],
    "200,000 nested lists": [() => "- ".repeat(200_000), /nested more than 60 levels/],
    "300,000 directives": [() => "%A\n".repeat(300_000), /Unknown directive/],
    "a large variable in every service": [
      () => repeated("environment: [LARGE]"),
      /exceed 33554432/,
    ],
    "a long volume name in every service": [
      () => `${repeated(`volumes: ["v:/a"]`)}volumes: {v: {name: ${"a".repeat(500_000)}}}`,
      CHARACTERS,
    ],
    "a long network name in every service": [
      () => `${repeated("networks: [n]")}networks: {n: {name: ${"a".repeat(500_000)}}}`,
      CHARACTERS,
    ],
    "190,000 includes": [
      () => `include: [${"b,".repeat(190_000)}]`,
      /include: the list has more than 2000 entries/,
    ],
    "an error that aliases repeat": [
      () => `x-a: &a {${"a: 1, ".repeat(2_000)}}\nx-b: [${"*a, ".repeat(20_000)}]`,
      /duplicate key/,
    ],
  },
  fullExtremes: {
    "500,000 values": [() => `x-a: [${"a,".repeat(500_000)}]`, VALUES],
    "values that are too many only in sum": [
      () => `x-a: [${"a,".repeat(199_000)}]\nx-b:\n${"- a\n".repeat(150_000)}`,
      /the file has more than 200000 values/,
    ],
    "an alias of 199,000 values": [
      () => `x-a: &a\n${"- a\n".repeat(199_000)}x-b: *a`,
      /the file has more than 200000 values after expanding aliases/,
    ],
    "398,000 empty lists": [
      () => `x-a: [${"[[]],".repeat(199_000)}]`,
      /the file has more than 200000 values/,
    ],
    "port ranges in every service": [() => STACK + repeated("ports: [1-1000, 1001-2000]"), VALUES],
    "a long command in every service": [() => repeated(`command: ${"a ".repeat(8_000)}`), VALUES],
    "a long value that every service extends": [
      () => `${services(499, () => "extends: a")}  a: {image: a, user: ${"a".repeat(500_000)}}`,
      CHARACTERS,
    ],
    "many mounts that every service extends through a long chain": [
      () =>
        `${services(499, (i) => `volumes: [/b:/b], extends: ${i ? `s${Math.min(i - 1, 27)}` : "a"}`)}  a: {volumes: [${list(1_900, (i) => `/a:/${i}`)}]}`,
      VALUES,
    ],
    "many mounts that every service copies": [
      () =>
        `${services(499, () => "volumes_from: [a]")}  a: {volumes: [${list(1_900, (i) => `/a:/${i}`)}]}`,
      VALUES,
    ],
    "an env file that doubles its values, in every service": [
      () => STACK + repeated(`env_file: [${"doubling.env, ".repeat(20)}]`),
      CHARACTERS,
    ],
    "a directory with many volumes below it, mounted many times": [
      () => fileOf(`volumes: [${list(300, (i) => `./d${i}:/d${i}, ./:/p${i}`)}]`),
      /the limit of 5000/,
    ],
    "many unknown keys": [
      () => fileOf(numbered(5_000, (i) => `key${i}: 1\n`)),
      /at least \d+ more problems/,
    ],
    "many links": [() => fileOf(`links: [${list(20_000, (i) => `l${i}`)}]`), /l0 is not defined/],
    "many defaults with an open brace": [() => fileOf(`user: "${"${A:-{}".repeat(50_000)}"`)],
    "a fraction with many zeros": [
      () => fileOf(`cpus: "0.${"0".repeat(500_000)}1"`),
      /number of CPUs/,
    ],
    "500 services with 50 dependencies each": [
      () => services(500, (i) => `depends_on: [${list(Math.min(i, 50), (j) => `s${i - j - 1}`)}]`),
    ],
  },
});

fuzz("env files", {
  run: (input) => {
    parseEnvFile(input, { path: ".env", env: lookupIn(env) });
    convert(STACK + fileOf("env_file: a.env"), input);
  },
  samples: ["# a\nA=b # c\r\nB=${A:-d}$SET\nSET\n\nC='e'\nD=\"g\\n\\0101 $A\"\n"],
  words: [...VARIABLES, "export ", "#", " #", "#\n", "A=", 'A="', "A='", "\nA=$A$A", '\\"'],
  cases: 100,
  extremes: {
    "many overridden values beside a long one": [
      () => `${numbered(8_000, (index) => `B=\${A:-d${index}}\n`)}A=${"b # cA=".repeat(36_000)}\n`,
    ],
  },
});
