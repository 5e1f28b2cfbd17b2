/**
 * Converts an X-Registry-Auth value to padded base64url. The engine silently treats any other base64 variant as "no
 * credentials", and unpadded values occur in older clients' requests and in stored specs.
 */
export function canonicalRegistryAuth(registryAuth: string): string {
  const bare = registryAuth.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  return bare.padEnd(Math.ceil(bare.length / 4) * 4, "=");
}
