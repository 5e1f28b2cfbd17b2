import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { registryAuths } from "../../../../agent/client/registry-auth.ts";

let dir: string;
const path = process.env["PATH"];
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-auth-"));
  process.env["PATH"] = `${dir}:${path}`;
});
afterEach(() => {
  process.env["PATH"] = path;
  rmSync(dir, { recursive: true });
});

const IMAGES = [
  "app",
  "r.example:5000/app",
  "empty.example/a",
  "token.example/a",
  "unknown.example/a",
];
const authsOf = (config: unknown, images = IMAGES, env = {}) => {
  const file = join(dir, "config.json");
  writeFileSync(file, typeof config === "string" ? config : JSON.stringify(config));
  return Object.fromEntries(
    Object.entries(registryAuths(images, { DOCKER_CONFIG: dir, ...env })).map(
      ([registry, auth]) => [
        registry,
        JSON.parse(Buffer.from(auth, "base64url").toString()) as unknown,
      ],
    ),
  );
};
/** Installs a credential helper that has the credentials of one server. */
const helper = (name: string) =>
  writeFileSync(
    join(dir, `docker-credential-${name}`),
    `#!/bin/sh
read -r server || true
case "$server" in
  *docker.io*) echo '{"ServerURL":"x","Username":"me","Secret":"s3cret"}';;
  token.example) echo '{"ServerURL":"x","Username":"<token>","Secret":"t0ken"}';;
  *) echo "credentials not found in native keychain"; exit 1;;
esac
`,
    { mode: 0o755 },
  );

describe("registryAuths()", () => {
  test("reads passwords and tokens from config.json by registry", () => {
    const auths = {
      "https://index.docker.io/v1/": { auth: btoa("me:a:b") },
      "r.example:5000": { auth: btoa("<token>:"), identitytoken: "idt" },
      "empty.example": {},
    };
    expect(authsOf({ auths })).toEqual({
      "docker.io": {
        username: "me",
        password: "a:b",
        serveraddress: "https://index.docker.io/v1/",
      },
      "r.example:5000": {
        username: "<token>",
        password: "",
        identitytoken: "idt",
        serveraddress: "r.example:5000",
      },
    });
  });

  test("queries per-registry helpers and the default credential store", () => {
    helper("test");
    const credHelpers = { "token.example": "test", "unknown.example": "test" };
    expect(authsOf({ credsStore: "test", credHelpers })).toEqual({
      "docker.io": {
        username: "me",
        password: "s3cret",
        serveraddress: "https://index.docker.io/v1/",
      },
      "token.example": { identitytoken: "t0ken", serveraddress: "token.example" },
    });
  });

  test("reports a missing helper, and does not quote an invalid file", () => {
    expect(() => authsOf({ credsStore: "gone" })).toThrow(
      "stores credentials in docker-credential-gone, which is not installed",
    );
    expect(() => authsOf({ credsStore: "../x" })).toThrow("not installed");
    expect(() => authsOf('{"auths": hunter2}')).toThrow("it is not valid JSON");
    expect(() => authsOf({ auths: { a: { auth: 5 } } })).toThrow("auths.a.auth has the wrong type");
  });

  test("is empty without a file", () => {
    expect(registryAuths(IMAGES, { DOCKER_CONFIG: join(dir, "none") })).toEqual({});
  });

  test.each(["pass", "pass1", "pass12", "???>>>~~~"])(
    "encodes password %s as padded base64url",
    (password) => {
      const DOCKER_AUTH_CONFIG = JSON.stringify({
        auths: { "r.example": { auth: btoa(`me:${password}`) } },
      });
      const auth =
        registryAuths(["r.example/a"], { DOCKER_CONFIG: dir, DOCKER_AUTH_CONFIG })["r.example"] ??
        "";
      expect(auth).toMatch(/^(?:[\w-]{4})*(?:[\w-]{2}==|[\w-]{3}=)?$/);
      expect(JSON.parse(Buffer.from(auth, "base64url").toString())).toMatchObject({ password });
    },
  );

  test("ignores the helpers and credentials of registries that no image uses", () => {
    const auths = { "r.example": { auth: btoa("me:a") }, "other.example": { auth: btoa("me:b") } };
    const config = {
      auths,
      credsStore: "gone",
      credHelpers: { "x.example": "gone", "r.example": "" },
    };
    expect(authsOf(config, ["r.example/app"])).toEqual({
      "r.example": { username: "me", password: "a", serveraddress: "r.example" },
    });
  });

  test("prefers DOCKER_AUTH_CONFIG, and falls back to config.json for other registries", () => {
    const config = {
      auths: { "b.example": { auth: btoa("file:b") } },
      credHelpers: { "a.example": "gone" },
    };
    const DOCKER_AUTH_CONFIG = JSON.stringify({
      auths: { "https://a.example": { auth: btoa("env:a") } },
    });
    expect(authsOf(config, ["a.example/x", "b.example/x"], { DOCKER_AUTH_CONFIG })).toMatchObject({
      "a.example": { username: "env" },
      "b.example": { username: "file" },
    });
  });

  test("finds Docker Hub credentials under each of its names", () => {
    const auths = { "https://index.docker.io/v1/": { auth: btoa("me:a") } };
    const found = authsOf({ auths }, ["team/app", "index.docker.io/team/app"]);
    expect(Object.keys(found)).toEqual(["docker.io", "index.docker.io"]);
  });
});
