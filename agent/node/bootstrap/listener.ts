/**
 * Transport for bootstrap messages: RPC on the manager port with a throwaway certificate. Peers are authenticated by
 * the shared secret, which encrypts every message.
 */
import { randomUUID } from "node:crypto";
import { reasonOf } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import type { Random } from "../../../core/random.ts";
import { createKeyAndCsr, createRootCa, issueCertificate } from "../../../net/pki/issue.ts";
import { connectRpc, fetchPresentedCa } from "../../../net/rpc/client.ts";
import { type RpcServer, startRpcServer } from "../../../net/rpc/server.ts";
import { DEFAULT_RPC_PORT } from "../../platform/host/address.ts";
import type { PeerReport } from "./decide.ts";
import {
  type BootstrapResponse,
  type BootstrapRequest,
  type BootstrapKey,
  openResponse,
  openRequest,
  sealResponse,
  sealRequest,
} from "./message.ts";

const QUERY_TIMEOUT_MS = 3_000;
/**
 * The lifetime of the temporary self-made certificate. The certificate proves no identity, but TLS requires that it has
 * not expired.
 */
const CERTIFICATE_LIFETIME_MS = 10 * 365 * 86_400_000;

export type BootstrapListener = {
  /**
   * Opens or closes the listener.
   * @throws {ClusterError} with code `unavailable` if the port is in use.
   */
  setListening(shouldListen: boolean): Promise<void>;
};

/**
 * Creates the bootstrap listener. `answer` supplies this host's bootstrap state, which is sent to peers that know the
 * shared secret.
 */
export function createBootstrapListener(options: {
  key: BootstrapKey;
  random: Random;
  answer(): Omit<BootstrapResponse, "number">;
}): BootstrapListener {
  const { key } = options;
  let server: RpcServer | undefined;
  let pendingChange: Promise<void> = Promise.resolve();
  const listen = async () => {
    if (server) return;
    const nowMs = Date.now();
    const ca = await createRootCa({ nowMs, name: "shoal-formation" });
    const { keyPem, csrPem } = await createKeyAndCsr();
    const certificatePem = await issueCertificate({
      ca,
      csrPem,
      nodeId: newId(options.random),
      role: "manager",
      clusterId: "formation",
      lifetimeMs: CERTIFICATE_LIFETIME_MS,
      nowMs,
    });
    server = await startRpcServer({
      host: "0.0.0.0",
      port: DEFAULT_RPC_PORT,
      tls: { certificatePem, keyPem, caCertificatePem: ca.certificatePem },
      handlers: {
        form: async ({ sealed }) => {
          const { number } = openRequest(key, sealed);
          return { sealed: sealResponse(key, { ...options.answer(), number }) };
        },
      },
    });
  };
  const closeListener = async () => {
    const current = server;
    server = undefined;
    await current?.close();
  };
  return {
    // Run open and close requests one at a time, because opening the listener is slow.
    setListening: (shouldListen) => {
      // Ignore the previous request's failure, such as a port in use, so that this request still runs.
      pendingChange = pendingChange
        .catch(() => undefined)
        .then(shouldListen ? listen : closeListener);
      return pendingChange;
    },
  };
}

/** Queries a peer's bootstrap state. A failure is returned in the report, not thrown. */
export async function queryPeer(
  addr: string,
  key: BootstrapKey,
  self: Omit<BootstrapRequest, "number">,
): Promise<PeerReport> {
  const timeoutMs = QUERY_TIMEOUT_MS;
  try {
    const caCertificatePem = await fetchPresentedCa({ addr, timeoutMs });
    const connection = await connectRpc({ addr, caCertificatePem, timeoutMs });
    try {
      const request = { number: randomUUID(), ...self };
      const params = { sealed: sealRequest(key, request) };
      const { sealed } = await connection.request("form", params, { timeoutMs });
      return { addr, answer: openResponse(key, sealed, request) };
    } finally {
      connection.close();
    }
  } catch (error) {
    return { addr, failure: reasonOf(error) };
  }
}
