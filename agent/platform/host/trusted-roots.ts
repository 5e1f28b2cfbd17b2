import { getCACertificates } from "node:tls";

/** Returns the CA certificates that outgoing HTTPS requests trust: those built into the binary, and the host's own. */
export function trustedRoots(): string[] {
  return [...new Set([...getCACertificates("default"), ...getCACertificates("system")])];
}
