/**
 * Returns an X-Registry-Auth value as padded base64url. The engine treats any other base64 variant as "no credentials"
 * without an error, and both older clients and stored specs have unpadded values.
 */
export function canonicalRegistryAuth(registryAuth: string): string {
  const bare = registryAuth.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  return bare.padEnd(Math.ceil(bare.length / 4) * 4, "=");
}
