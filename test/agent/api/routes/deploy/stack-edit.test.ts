/** Edits of stacks that were deployed with the requests of the real commands. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { InputsResponse } from "../../../../../agent/api/routes/deploy/stack-edit.ts";
import type {
  PlanResponse,
  StackDetails,
} from "../../../../../agent/api/routes/deploy/stack-responses.ts";
import { buildRequest } from "../../../../../agent/client/cli/deploy/stack-files.ts";
import { findProject } from "../../../../../agent/client/project/load.ts";
import { planReseal } from "../../../../../agent/platform/sealing/data-keys.ts";
import { openRegistryAuth, openSecret } from "../../../../../agent/platform/sealing/vault.ts";
import { openInputs } from "../../../../../agent/specs/stacks/stored-inputs.ts";
import { parseClusterReference } from "../../../../../core/objects/image.ts";
import { type ApiLab, at, createLab } from "../../lab.ts";

/** Every value that must stay unreadable contains "hush". */
const STACK = {
  "compose.yaml": `services:
  web:
    image: registry.example/web:\${TAG}
    env_file: [web.env]
    environment: { MODE: "\${MODE:-dev}", OVERRIDDEN: x, PASSED: , HAS_TOKEN: "\${TOKEN:+yes}" }
    volumes: ["./static:/static"]
    secrets: [key, password]
    configs: [site]
    deploy: { resources: { limits: { memory: "\${MEMORY}" } } }
  db:
    image: db:1@sha256:${"a".repeat(64)}
    secrets: [password]
secrets:
  key: { file: "\${KEY_FILE}" }
  password: { environment: PASSWORD }
configs:
  site: { file: site.conf }
`,
  "prod.yaml": "services:\n  web:\n    deploy: { replicas: 2 }\n",
  ".env":
    "KEY_FILE=./key.bin\nTAG=7\nMODE=prod\nMEMORY=64M\nPASSED=through\nPASSWORD=hush-password\nTOKEN=hush-token\nUNUSED=hush-unused\n",
  "web.env": "# OLD=hush-comment\r\nCOLOUR=green\r\nOVERRIDDEN=hush-overridden\r\n",
  "key.bin": Buffer.from("hush-key\xff\x00", "latin1"),
  "site.conf": "listen 80\n",
};
const PROJECT = {
  "compose.yaml": `include: [db/compose.yaml]
services:
  web:
    extends: { file: base.yaml, service: base }
    build: { context: ., args: { NPM_TOKEN: "\${NPM_TOKEN}" } }
    env_file: web.env
    volumes: ["./conf:/conf:ro", "./data:/data"]
  debug: { image: debug, profiles: [debug], environment: { LEVEL: "\${LEVEL}" } }
  admin: { image: admin, profiles: [admin], environment: { KEY: "\${ADMIN_KEY}" } }
`,
  "base.yaml": "services:\n  base: { stop_grace_period: '${GRACE}' }\n",
  "db/compose.yaml": "services:\n  db: { image: 'db:${DB_TAG}' }\n",
  "db/.env": 'DB_TAG=16\nOTHER="hush-other\nhush-line"\n',
  ".env": "NPM_TOKEN=hush-npm\nADMIN_KEY=hush-admin\nLEVEL=trace\nGRACE=1m30s\nHOST=db.internal\n",
  "web.env": 'URL="postgres://${HOST}/shop"\n',
  "conf/site.conf": "listen 80\n",
  "conf/empty": "",
  "conf/tls.pem": "-----BEGIN PRIVATE KEY-----\nhush-pem\n",
};

let lab: ApiLab;
let dir: string;
beforeEach(() => {
  lab = createLab();
  dir = mkdtempSync(join(tmpdir(), "shoal-edit-"));
});
afterEach(async () => {
  await lab.engine.stop();
  rmSync(dir, { recursive: true });
});

const call = (method: string, path = "", body?: unknown, headers?: Record<string, string>) =>
  lab.call(method, `/shoal/v1/stacks/shop${path}`, body, headers);
const stack = () => lab.ports.rows.stackByName("shop")!;
const container = (key: string) =>
  lab.ports.rows.serviceByName(`shop_${key}`)!.spec.TaskTemplate.ContainerSpec;
const AS_BOB = {
  "shoal-caller": encodeURIComponent(JSON.stringify({ name: "bob", access: "all" })),
};

function write(files: Record<string, string | Buffer>): void {
  for (const [name, data] of Object.entries(files)) {
    mkdirSync(dirname(join(dir, name)), { recursive: true });
    writeFileSync(join(dir, name), data);
  }
}

async function deployStack() {
  write(STACK);
  const composeFile = ["compose.yaml", "prod.yaml"].map((name) => join(dir, name));
  const request = buildRequest({ composeFile, prune: true, resolveImage: "always" });
  const response = await call("PUT", "", {
    ...request,
    RegistryAuth: { "registry.example": "login" },
  });
  expect(response).toMatchObject({ status: 200 });
  return response.body as PlanResponse;
}

async function deployProject() {
  write(PROJECT);
  const options = { files: [], name: "shop", envFiles: [], profiles: ["debug"], cwd: dir, env: {} };
  const { request } = findProject(options).load(false);
  const BuiltImages = { web: storeImage() };
  expect(await call("PUT", "", { ...request, BuiltImages })).toMatchObject({ status: 200 });
}

function storeImage(): string {
  const hex = "b".repeat(64);
  const reference = `shoal.internal/amd64/shop-web@sha256:${hex}`;
  const blob = { digest: `sha256:${hex}`, size: 1 };
  lab.ports.rows.put("image", {
    id: parseClusterReference(reference)!.id,
    version: 1,
    createdAtMs: 1,
    updatedAtMs: 1,
    stack: "shop",
    tags: [],
    repository: "shop-web",
    isKept: false,
    architecture: "amd64",
    config: blob,
    layers: [blob],
    copies: [],
    usedAtMs: 1,
  });
  return reference;
}

type Edit = { replace?: [string, string]; Unset?: string[] } & Record<string, unknown>;
async function editOf({ replace = ["", ""], Unset = [], ...rest }: Edit = {}) {
  const { Files, Revision } = (await call("GET")).body as StackDetails;
  const edited = Files.map(({ Name, Text }) => ({ Name, Text: Text.replace(...replace) }));
  return { Files: edited, Base: { Revision, Unset }, ...rest };
}
const plan = async (edit?: Edit) => call("POST", "/plan", await editOf(edit));
const deploy = async (edit?: Edit) => call("PUT", "", await editOf(edit));
const changesIn = ({ body, text }: { body: unknown; text: string }) =>
  (body as Partial<PlanResponse>).Changes?.filter(({ Action }) => Action !== "keep").map(
    ({ Action, Kind, Name }) => `${Action} ${Kind === "service" ? Name : Kind}`,
  ) ?? [text];
const inputs = async (revision = 1) =>
  at((await call("GET", `/revisions/${revision}?inputs=1`)).body, "Inputs") as InputsResponse;

describe.each([
  ["a stack", deployStack, { MODE: "test" }, "web"],
  ["a project", deployProject, { HOST: "other" }, "web"],
])("%s", (_, start, Env, service) => {
  beforeEach(async () => {
    await start();
  });

  test("has no changes without an edit, also after an edit and a rollback", async () => {
    const expectNoChanges = async () => {
      const count = lab.ports.proposed.length;
      expect(await deploy()).toMatchObject({ body: { IsChange: false } });
      expect(lab.ports.proposed).toHaveLength(count);
    };
    await expectNoChanges();
    expect(changesIn(await deploy({ Env }))).toEqual([`update shop_${service}`]);
    await expectNoChanges();
    await call("POST", "/rollback?revision=1");
    await expectNoChanges();
    expect(await inputs(3)).toEqual(await inputs(1));
  });

  test("stores and shows no value that the services do not show", async () => {
    const [revision] = stack().revisions;
    expect(JSON.stringify(openInputs(lab.ports.vault, stack().id, revision!))).not.toContain(
      "hush",
    );
    // The sealed inputs are random letters, which may spell so short a value.
    expect(JSON.stringify(stack())).not.toMatch(/hush|\b64M\b|1m30s/);
    expect(JSON.stringify(await inputs())).not.toContain("hush");
  });

  test("can be edited after the data key is rotated", async () => {
    const { vault, rows } = lab.ports;
    vault.setKeyIds({ sealingId: vault.createNextKey(0) });
    await lab.ports.propose(planReseal(rows, vault, () => {}));
    expect(vault.isCurrent(stack().revisions[0]!.sealedInputs!)).toBe(true);
    expect(await plan()).toMatchObject({ body: { IsChange: false } });
  });
});

describe("an edit of a stack", () => {
  beforeEach(async () => {
    await deployStack();
  });

  test("lists the inputs", async () => {
    expect(await inputs()).toEqual({
      Variables: [
        { Name: "KEY_FILE", Value: "./key.bin" },
        { Name: "MEMORY", Value: "64M" },
        { Name: "MODE", Value: "prod" },
        { Name: "PASSED", Value: "through" },
        { Name: "PWD", Value: dir },
        { Name: "TAG", Value: "7" },
        { Name: "TOKEN" },
        { Name: "PASSWORD", IsSecret: true },
      ],
      Files: [
        { Name: "web.env", Kind: "env", Text: expect.stringContaining("COLOUR=green") },
        { Name: "./key.bin", Kind: "secret" },
        { Name: "site.conf", Kind: "config", Text: "listen 80\n" },
      ],
      Built: [],
    });
  });

  test("replaces one secret, and keeps the other's data and the registry credentials", async () => {
    const response = await deploy({ Env: { PASSWORD: "new" } });
    expect(changesIn(response)).toEqual(["create secret", "update shop_db", "update shop_web"]);
    const { vault, rows } = lab.ports;
    const data = container("web").Secrets!.map(({ SecretID }) => {
      const { id, spec } = rows.secret(String(SecretID))!;
      return openSecret(vault, id, spec).Data;
    });
    expect(data).toEqual([STACK["key.bin"].toBase64(), btoa("new")]);
    expect(openRegistryAuth(vault, container("web").PullOptions!.RegistryAuth)).toBe("login");
  });

  test("replaces a referenced file, unsets a variable, and reports unused values", async () => {
    const Contents = { "web.env": btoa("COLOUR=red"), typo: btoa("x") };
    const response = await deploy({ Contents, Unset: ["MODE"], Env: { TYPO: "1" } });
    expect(container("web").Env).toEqual(expect.arrayContaining(["COLOUR=red", "MODE=dev"]));
    expect(response.text).toMatch(/variable TYPO is not used.*file typo is not used/);
  });

  test.each([
    ["a secret's variable in the environment", "OVERRIDDEN: x", "A: $PASSWORD"],
    ["a secret's variable passed through", "OVERRIDDEN: x", "OVERRIDDEN: x, PASSWORD: "],
    ["a secret's variable as a config", "{ file: site.conf }", "{ environment: PASSWORD }"],
    ["a secret's variable in an error", "${MEMORY}", "${PASSWORD}"],
    ["a secret's file as a config", "file: site.conf", "file: ./key.bin"],
    ["a secret's file as an env file", "[web.env]", "[./key.bin]"],
    ["an env file as a config", "file: site.conf", "file: web.env"],
    ["an overridden line", "OVERRIDDEN: x,", ""],
    ["a variable that was only tested", "${TOKEN:+yes}", "${TOKEN}"],
    ["a variable that was not used", "${MODE:-dev}", "${UNUSED:?}"],
  ])("cannot reveal %s", async (_, from, to) => {
    const { status, text } = await plan({ replace: [from, to] });
    expect(status).toBe(400);
    expect(text).not.toContain("hush");
  });

  test("cannot use the inputs of another stack", async () => {
    const other = await lab.call("POST", "/shoal/v1/stacks/bank/plan", await editOf());
    expect(other.status).toBe(409);
  });

  test("is rejected after another deployment, which records its author", async () => {
    const stale = await editOf({ Env: { MODE: "mine" } });
    await call("PUT", "", await editOf({ Env: { MODE: "theirs" } }), AS_BOB);
    for (const response of [await call("POST", "/plan", stale), await call("PUT", "", stale)]) {
      expect(response).toMatchObject({ status: 409, text: expect.stringContaining("revision 2") });
    }
    expect(container("web").Env).toContain("MODE=theirs");
    expect(at((await call("GET", "/revisions/2")).body, "Author")).toBe("bob");
  });

  test("removes only the services that it deletes from the files", async () => {
    const Labels = { "com.docker.stack.namespace": "shop" };
    await lab.createService({ Name: "shop_kept", Labels });
    expect(changesIn(await plan({ replace: ["  db:", "  cache:"] }))).toEqual([
      "remove shop_db",
      "create shop_cache",
    ]);
  });
});

describe("an edit of a project", () => {
  beforeEach(deployProject);

  test("adds and mounts new files", async () => {
    const Contents = { "conf/new.conf": btoa("a"), "extra.conf": btoa("b") };
    const replace: [string, string] = ["./data:/data", "./extra.conf:/x:ro"];
    expect(changesIn(await deploy({ Contents, replace }))).toEqual([
      "create config",
      "create config",
      "update shop_web",
    ]);
    expect(await plan()).toMatchObject({ body: { IsChange: false } });
  });

  test("needs the variable of a profile that was not selected, and cannot build", async () => {
    const replace: [string, string] = ["[admin]", "[debug]"];
    expect((await plan({ replace })).text).toContain("value of ADMIN_KEY is not available");
    expect(changesIn(await plan({ replace, Env: { ADMIN_KEY: "k" } }))).toEqual([
      "create shop_admin",
    ]);
    expect((await plan({ replace: ["image: debug", "build: ."] })).text).toContain("shoal deploy");
  });
});

test("a revision without inputs cannot be edited until the same files are deployed again", async () => {
  const cluster = lab.ports.rows.cluster()!;
  lab.ports.put("cluster", { ...cluster, level: 2 });
  await deployStack();
  expect(Object.keys(stack().revisions[0]!)).not.toContain("sealedInputs");
  expect(await inputs()).toBeUndefined();
  expect((await plan()).text).toContain("does not store its variables");
  lab.ports.put("cluster", cluster);
  expect(await deployStack()).toMatchObject({ IsChange: false, Revision: 1 });
  expect(await plan()).toMatchObject({ body: { IsChange: false } });
});
