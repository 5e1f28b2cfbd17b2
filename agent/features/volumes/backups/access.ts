/** Builds the settings and credentials with which restic opens a repository. */
import { z } from "zod";
import { invalid, refusal } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { BackupPolicy, ClusterBackup } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { findLabelSecret } from "../../../../core/objects/label-secrets.ts";
import type { RepositoryAccess } from "../../../../net/rpc/backup-schemas.ts";
import { openRegistryAuth, openSecret, type Vault } from "../../../platform/sealing/vault.ts";
import { isDirectoryRepository } from "../../../../core/objects/backup-labels.ts";
import { decodeText } from "../../../platform/host/text-file.ts";
import { isClusterReference } from "../../../../core/objects/image.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { imageObstacle } from "../../../../core/placement/image-fit.ts";
import { nodeLevel } from "../../../../core/store/levels.ts";
import { resolveBackupImage } from "../../../specs/images/backup-image.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { noSuchImage } from "../../../specs/validate/cluster-image.ts";
import {
  checkProxy,
  hasConnectionSettings,
  PROXY_VARIABLES,
  takeCertificates,
} from "./connection.ts";

const REQUIRED_VARIABLES = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const OPTIONAL_VARIABLES = ["AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION", "AWS_REGION"];
const VARIABLES = [...REQUIRED_VARIABLES, ...OPTIONAL_VARIABLES, ...PROXY_VARIABLES];
const VALUE_LENGTH_MAX = 4_096;
/** From this feature level on, restic can use a proxy, private CAs and an image that the cluster stores. */
export const ACCESS_LEVEL = 4;

/** Text from a secret or a file, and its name for error messages. */
export type NamedText = { name: string; text: string };

/**
 * Returns restic's environment variables. Like restic's `--password-file`, it ignores space around the password.
 * @throws {ClusterError} with code `invalid-argument`. The message never contains any of the text.
 */
export function resticEnv(password: NamedText, credentials?: NamedText): RepositoryAccess["env"] {
  const unusable = ({ name }: NamedText, problem: string) => invalid(`${name} ${problem}`);
  const RESTIC_PASSWORD = password.text.trim();
  if (
    RESTIC_PASSWORD === "" ||
    RESTIC_PASSWORD.length > VALUE_LENGTH_MAX ||
    /[\p{Cc}\uFFFD]/u.test(RESTIC_PASSWORD)
  ) {
    throw unusable(
      password,
      `must contain the repository's password: one line of 1 to ${VALUE_LENGTH_MAX} printable characters`,
    );
  }
  if (!credentials) return { RESTIC_PASSWORD };
  const { rest, env: certificates } = takeCertificates(credentials.name, credentials.text);
  const env: RepositoryAccess["env"] = { RESTIC_PASSWORD, ...certificates };
  const variables = new Map<string, string>();
  for (const [index, line] of rest.split("\n").entries()) {
    if (/^\s*(?:#|$)/.test(line)) continue;
    // The pattern's time is quadratic in the length of a run of spaces.
    const compact = line.replace(/\s+/g, " ");
    const [, name = "", , value = ""] =
      /^\s*(?:export\s+)?(\w+)\s*=\s*?(["']?)([!-~]*?)\2(?:\s+#.*|\s*)$/s.exec(compact) ?? [];
    if (!VARIABLES.includes(name) || value.length > VALUE_LENGTH_MAX) {
      throw unusable(
        credentials,
        `is invalid in line ${index + 1}: use NAME=VALUE with the names ${VARIABLES.join(", ")}, or a certificate in PEM format`,
      );
    }
    variables.set(name, value);
  }
  // restic reads only AWS_DEFAULT_REGION, and AWS's own tools prefer AWS_REGION.
  const region = variables.get("AWS_REGION");
  if (region && region !== (variables.get("AWS_DEFAULT_REGION") || region))
    throw unusable(
      credentials,
      "has different values for AWS_REGION and AWS_DEFAULT_REGION: remove one",
    );
  for (const [name, value] of variables)
    if (value !== "") env[name === "AWS_REGION" ? "AWS_DEFAULT_REGION" : name] = value;
  // Without both variables, restic would use the credentials of the host's cloud instance.
  const missing = REQUIRED_VARIABLES.find((name) => env[name] === undefined);
  if (missing !== undefined) throw unusable(credentials, `lacks the line ${missing}=...`);
  return env;
}

/**
 * Decodes a password or credentials. Replacing invalid bytes would change a password, so that plain restic could not
 * open the repository with the same file.
 */
export function decodeKeys(name: string, bytes: Uint8Array): string {
  const text = decodeText(bytes);
  if (text !== undefined) return text;
  throw invalid(`${name} is not valid UTF-8 text: save it as UTF-8, or encode it with base64`);
}

/** Like `resticEnv`, for the contents of `--password-file` and `--credentials-file`. */
export function repositoryEnv(
  repository: string,
  password: string,
  credentials: string | undefined,
): RepositoryAccess["env"] {
  if (isDirectoryRepository(repository) !== (credentials === undefined)) {
    const problem =
      credentials === undefined
        ? "an S3 repository needs credentials: specify"
        : "a directory needs no credentials: remove";
    throw invalid(`${problem} --credentials-file`);
  }
  const name = "the credentials file";
  const env = resticEnv(
    { name: "the password file", text: password },
    credentials === undefined ? undefined : { name, text: credentials },
  );
  checkProxy(name, repository, env);
  return env;
}

/** @throws {ClusterError} if one of the policy's secrets is missing or invalid. */
export function serviceAccess(
  view: ClusterView,
  vault: Pick<Vault, "open">,
  { spec }: Service,
  { repository, image: imageName, passwordSecret, credentialsSecret }: BackupPolicy,
): RepositoryAccess {
  const image = requireBackupImage(view, imageName, spec.Labels?.[STACK_LABEL]);
  const read = (name: string): NamedText => {
    const secret = findLabelSecret(view, spec.Labels?.[STACK_LABEL], name);
    if (!secret) {
      throw refusal(`secret ${name} no longer exists: create it again`);
    }
    const { Data = "" } = openSecret(vault, secret.id, secret.spec);
    return {
      name: `secret ${name}`,
      text: decodeKeys(`secret ${name}`, Buffer.from(Data, "base64")),
    };
  };
  const env = resticEnv(
    read(passwordSecret),
    credentialsSecret ? read(credentialsSecret) : undefined,
  );
  checkProxy(`secret ${credentialsSecret}`, repository, env);
  const { Image, PullOptions } = spec.TaskTemplate.ContainerSpec;
  // The service's registry credentials must not be sent to another registry.
  if (!PullOptions || registryOf(Image) !== registryOf(image)) return { repository, image, env };
  return {
    repository,
    image,
    env,
    registryAuth: openRegistryAuth(vault, PullOptions.RegistryAuth),
  };
}

/** Like `resolveBackupImage`, but refuses a reference to a stored image that is gone or belongs to another stack. */
export function requireBackupImage(view: ClusterView, name: string, stack?: string): string {
  const reference = resolveBackupImage(view, name, stack);
  if (reference === undefined && isClusterReference(name)) throw noSuchImage(name);
  return reference ?? name;
}

/** Names the part of the settings that needs ACCESS_LEVEL, if there is one. */
export function newAccessFeature({ image, env }: RepositoryAccess): string | undefined {
  if (hasConnectionSettings(env)) return "a proxy or a CA in a backup's credentials";
  return isClusterReference(image) ? "a stored image for backups" : undefined;
}

/** @throws {ClusterError} if the node would ignore a part of the settings, or cannot run their image. */
export function requireAccessOn(node: NodeObject, access: RepositoryAccess): void {
  const feature = newAccessFeature(access);
  if (feature !== undefined && nodeLevel(node) < ACCESS_LEVEL)
    throw refusal(`node ${nodeName(node)} runs a shoal version without ${feature}: upgrade it`);
  if (imageObstacle(access.image, node) !== "architecture") return;
  throw refusal(
    `node ${nodeName(node)} cannot run the restic image ${access.image}: use an image from a registry`,
  );
}

/** Returns the registry in an image name, or "" for the default registry. */
function registryOf(image: string): string {
  return /^(?:localhost|[^/]*[.:][^/]*)(?=\/)/.exec(image)?.[0] ?? "";
}

export function sealClusterKeys(vault: Vault, env: RepositoryAccess["env"]): string {
  return vault.seal(SEAL_CONTEXTS.backupKeys, Buffer.from(JSON.stringify(env)));
}

export function clusterAccess(
  vault: Vault,
  { repository, image, sealedKeys }: ClusterBackup,
): RepositoryAccess {
  const text = Buffer.from(vault.open(SEAL_CONTEXTS.backupKeys, sealedKeys)).toString();
  return { repository, image, env: z.record(z.string(), z.string()).parse(JSON.parse(text)) };
}
