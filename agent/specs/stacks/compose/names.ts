/** Derives the names of cluster objects from the keys and paths in a Compose file. */
import { createHash, createHmac } from "node:crypto";
import { pathWords } from "../../../../core/objects/local-data.ts";

export type Naming = { stack: string; isProject: boolean };

const DIGEST_LENGTH = 10;
export const DATA_NAME_LENGTH_MAX = 64;
const SERVICE_NAME_LENGTH_MAX = 63;

/**
 * Returns `<stack>_<key>`. A service name is a DNS label, so in a project a dot or a trailing separator in the key is
 * replaced, and a long name is truncated. A digest of the key then keeps the names distinct. DNS still resolves the
 * key, as an alias. `docker stack deploy` rejects such keys.
 */
export function serviceName({ stack, isProject }: Naming, key: string): string {
  const name = `${stack}_${key}`;
  if (!isProject) return name;
  if (name.length <= SERVICE_NAME_LENGTH_MAX && /^[\w-]*[a-zA-Z0-9]$/.test(key)) return name;
  const prefix = `${stack}_${key.replaceAll(/[^\w-]/g, "-")}`;
  return `${prefix.slice(0, SERVICE_NAME_LENGTH_MAX - DIGEST_LENGTH - 1)}-${digestOf(key)}`;
}

/** Returns a name for the image of a service that has `build` but no `image`. */
export function builtImageName(stack: string, key: string): string {
  const words = `${stack}-${key}`.toLowerCase();
  // An image name allows only these separators, and none at its end.
  return words
    .replaceAll(/[._-]+/g, (text) => (/^(?:\.|__?|-+)$/.test(text) ? text : "-"))
    .replace(/[._-]+$/, "");
}

/** Returns a readable key for a path of the project. The digest keeps `a/b` and `a-b` distinct. */
export function pathKey(path: string): string {
  return `${pathWords(path)}-${digestOf(path).slice(0, 6)}`;
}

export const bundleName = (path: string) => `files/${pathKey(path).toLowerCase()}`;

/** Names the volume that stands in for an image's `VOLUME`. A global service has no slot. */
export function imageVolumeName(service: string, path: string, slot: string | undefined): string {
  return `${service}_${pathKey(path)}${slot === undefined ? "" : `-${slot}`}`;
}

/**
 * Appends a digest of the data to the name of a secret or config. If the name must be truncated to fit, the full name
 * is hashed with the data, so that truncated names stay distinct.
 */
export function digestName(name: string, data: Buffer, templating: string | undefined): string {
  const prefixLengthMax = DATA_NAME_LENGTH_MAX - DIGEST_LENGTH - 1;
  if (name.length <= prefixLengthMax) return `${name}-${digestOf(data, templating)}`;
  const dataWithName = Buffer.concat([data, Buffer.from(`\0${name}`)]);
  return `${name.slice(0, prefixLengthMax)}-${digestOf(dataWithName, templating)}`;
}

/** Replaces the digest in a result of `digestName` with one that cannot be computed without `key`. */
export function keyedName(name: string, key: string, input: readonly string[]): string {
  const hmac = createHmac("sha256", key).update(JSON.stringify(["secret name", name, ...input]));
  return name.slice(0, -DIGEST_LENGTH) + hmac.digest("hex").slice(0, DIGEST_LENGTH);
}

/** Returns the digest by which a revision's inputs refer to the data of a secret or config. */
export function dataDigest(data: Uint8Array | string): string {
  return createHash("sha256").update(data).digest("base64");
}

function digestOf(data: Uint8Array | string, templating?: string): string {
  const hash = createHash("sha256").update(data);
  if (templating) hash.update(`\0${templating}`);
  return hash.digest("hex").slice(0, DIGEST_LENGTH);
}
