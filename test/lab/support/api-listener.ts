/** Serves a lab host's API over TLS, for tests that connect as a user with a role. */
import { join } from "node:path";
import type { Host } from "../../../scripts/lab/host.ts";

/** Returns the agent's flags for the certificates that `listenWithTls` has created in `dir`. */
export function tlsFlags(host: Host, dir: string): string[] {
  const server = join(dir, `server-${host.address}`);
  return [
    "--api-listen=tcp://0.0.0.0:2376",
    `--tlscacert=${server}/ca.pem`,
    `--tlscert=${server}/cert.pem`,
    `--tlskey=${server}/key.pem`,
  ];
}

/**
 * Starts the host's agent with a TLS listener. The returned function creates a user with the flags of
 * `shoal api-certs`, and returns that user's environment as `NAME=value` words.
 */
export async function listenWithTls(
  host: Host,
  dir: string,
): Promise<(user: string, ...flags: string[]) => Promise<string[]>> {
  await host.run(["shoal", "api-certs", dir, "--host", host.address]);
  await host.startAgent(tlsFlags(host, dir));
  return async (user, ...flags) => {
    await host.run(["shoal", "api-certs", dir, "--client", user, ...flags]);
    return [
      `DOCKER_HOST=tcp://${host.address}:2376`,
      "DOCKER_TLS_VERIFY=1",
      `DOCKER_CERT_PATH=${join(dir, `client-${user}`)}`,
    ];
  };
}
