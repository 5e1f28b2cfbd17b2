/**
 * Looks up registry credentials in the Docker CLI's order: DOCKER_AUTH_CONFIG, the registry's credential helper, the
 * default credential store, config.json.
 *
 * Source: docker CLI, cli/config/configfile and credentials; docker-credential-helpers.
 */
import { join } from "node:path";
import { z } from "zod";
import { ClusterError } from "../../core/errors.ts";
import {
  dockerConfigDir,
  type Env,
  goObject,
  parseDockerJson,
  readOptionalFile,
} from "./docker-config.ts";
import { DOCKER_HUB, registryOfImage } from "../specs/images/image-name.ts";
import { canonicalRegistryAuth } from "../specs/request/registry-auth.ts";

/** The timeout is long because a credential helper may prompt the user for a passphrase. */
const HELPER_TIMEOUT_MS = 120_000;
/** The user name that a credential helper returns when the secret is an identity token. */
const TOKEN_NAME = "<token>";
/** The key under which `docker login` stores Docker Hub credentials. */
const HUB_SERVER = "https://index.docker.io/v1/";

const optionalText = z.string().nullish();
const authsSchema = z
  .record(
    z.string(),
    goObject({
      auth: optionalText,
      username: optionalText,
      password: optionalText,
      identitytoken: optionalText,
      registrytoken: optionalText,
    }),
  )
  .nullish();
const configSchema = goObject({
  auths: authsSchema,
  credsStore: optionalText,
  credHelpers: z.record(z.string(), z.string()).nullish(),
});
type Auths = z.output<typeof authsSchema>;
type Credentials = {
  username?: string;
  password?: string;
  identitytoken?: string;
  registrytoken?: string;
  serveraddress: string;
};

/**
 * Returns the X-Registry-Auth value for each registry that `images` use. Other registries are skipped, because the
 * cluster does not need their credentials and their helpers may fail or prompt.
 * @throws {ClusterError} with code `invalid-argument` if config.json is unreadable or a required credential helper
 * fails.
 */
export function registryAuths(
  images: readonly string[],
  env: Env = process.env,
): Record<string, string> {
  const path = join(dockerConfigDir(env), "config.json");
  const config = parseDockerJson(path, readOptionalFile(path) ?? "", configSchema);
  const envAuths = authsFromEnv(env);
  const lookUp = (registry: string) => {
    const fromEnv = storedCredentials(envAuths, registry);
    if (fromEnv) return fromEnv;
    const helperKey = keyFor(config.credHelpers, registry);
    // In `credHelpers`, an empty helper name means that this registry's credentials are in config.json, even if
    // `credsStore` sets a default helper.
    const helper = helperKey === undefined ? config.credsStore : config.credHelpers?.[helperKey];
    if (!helper) return storedCredentials(config.auths, registry);
    const server = helperKey ?? keyFor(config.auths, registry) ?? serverOf(registry);
    return helperCredentials(path, helper, server);
  };
  const found: Record<string, string> = {};
  for (const registry of new Set(images.map(registryOfImage))) {
    const credentials = lookUp(registryOf(registry));
    if (!credentials) continue;
    found[registry] = canonicalRegistryAuth(
      Buffer.from(JSON.stringify(credentials)).toString("base64"),
    );
  }
  return found;
}

/**
 * Reads credentials from DOCKER_AUTH_CONFIG. As in the Docker CLI, a malformed value only causes a warning, because CI
 * systems also set this variable for other purposes.
 */
function authsFromEnv(env: Env): Auths {
  const text = env["DOCKER_AUTH_CONFIG"] ?? "";
  try {
    return parseDockerJson("DOCKER_AUTH_CONFIG", text, goObject({ auths: authsSchema })).auths;
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    process.stderr.write(`warning: ${error.message}; using config.json instead\n`);
    return undefined;
  }
}

/**
 * Finds a registry's key in a map from Docker's config.json. A key may be a host name or a URL. If several keys match,
 * prefers the one that `docker login` would write.
 */
function keyFor(entries: object | null | undefined, registry: string): string | undefined {
  const keys = Object.keys(entries ?? {}).filter((key) => registryOf(key) === registry);
  return keys.find((key) => key === serverOf(registry)) ?? keys[0];
}

function serverOf(registry: string): string {
  return registry === DOCKER_HUB ? HUB_SERVER : registry;
}

function storedCredentials(auths: Auths, registry: string): Credentials | undefined {
  const serveraddress = keyFor(auths, registry);
  const entry = serveraddress === undefined ? undefined : auths?.[serveraddress];
  if (serveraddress === undefined || !entry) return undefined;
  const { auth, identitytoken, registrytoken } = entry;
  const [username = "", ...rest] = auth
    ? Buffer.from(auth, "base64").toString("utf8").split(":")
    : [entry.username ?? "", entry.password ?? ""];
  if (!username && !identitytoken && !registrytoken) return undefined;
  return {
    username,
    password: rest.join(":").replaceAll("\0", ""),
    ...(identitytoken ? { identitytoken } : {}),
    ...(registrytoken ? { registrytoken } : {}),
    serveraddress,
  };
}

const helperResponseSchema = z.object({ Username: z.string(), Secret: z.string() });

/** Returns undefined if the helper has no credentials for the server. */
function helperCredentials(path: string, helper: string, server: string): Credentials | undefined {
  const response = helperResponseSchema.safeParse(runHelper(path, helper, server)).data;
  if (!response) return undefined;
  const { Username: username, Secret } = response;
  const secret =
    username === TOKEN_NAME ? { identitytoken: Secret } : { username, password: Secret };
  return { ...secret, serveraddress: server };
}

function runHelper(path: string, helper: string, server: string): unknown {
  const program = `docker-credential-${helper}`;
  const fail = (reason: string) =>
    new ClusterError(
      "invalid-argument",
      `Cannot use --with-registry-auth: ${path} stores credentials in ${program}, ${reason}`,
    );
  const found = /^[\w.-]+$/.test(helper)
    ? Bun.which(program, { PATH: process.env["PATH"] ?? "" })
    : null;
  if (found === null) throw fail("which is not installed");
  const { exitCode, stdout } = Bun.spawnSync([found, "get"], {
    stdin: Buffer.from(server),
    stderr: "inherit",
    timeout: HELPER_TIMEOUT_MS,
  });
  const text = stdout.toString("utf8").trim();
  if (exitCode !== 0) {
    if (/credentials not found/.test(text)) return undefined;
    throw fail(`which failed for ${server}`);
  }
  try {
    return JSON.parse(text || "null");
  } catch (error) {
    if (error instanceof SyntaxError) throw fail("which did not return valid JSON");
    throw error;
  }
}

/** Converts a server address from config.json to the registry name used in image references. */
function registryOf(server: string): string {
  const host = server.replace(/^https?:\/\//, "").split("/")[0] ?? "";
  return host === "index.docker.io" ? DOCKER_HUB : host;
}
