/**
 * Converts an X-Registry-Auth value to padded base64url. The engine silently treats any other base64 variant as "no
 * credentials". Older clients send unpadded values, and stored specs may contain them.
 */
export function canonicalRegistryAuth(registryAuth: string): string {
  const bare = registryAuth.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  return bare.padEnd(Math.ceil(bare.length / 4) * 4, "=");
}
