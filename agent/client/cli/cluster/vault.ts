/** `shoal vault rotate`: starts a key rotation (agent/platform/sealing/data-keys.ts) and waits for it to finish. */
import { ClusterError } from "../../../../core/errors.ts";
import type { ApiClient } from "../../api-client.ts";
import type { VaultStatus } from "../../../platform/sealing/data-keys.ts";

const POLL_MS = 250;
/**
 * How long the command waits for the rotation. If an unreachable manager delays it further, the rotation continues in
 * the background.
 */
const WAIT_MS = 120_000;

/**
 * Starts a rotation of the key that encrypts secrets, and waits for it to finish unless `flags.detach` is set.
 * @throws {ClusterError} if the agent rejects the request, or with code `deadline` if the rotation does not finish in
 * time.
 */
export async function rotateVault(api: ApiClient, flags: { detach?: boolean }): Promise<void> {
  await api.request("/shoal/v1/vault/rotate", { method: "POST" });
  if (flags.detach === true) return;
  const deadlineMs = performance.now() + WAIT_MS;
  for (;;) {
    const response = await api.request("/shoal/v1/vault");
    const status = (await response.json()) as VaultStatus;
    if (status.nextKeyId === undefined && status.staleCount === 0) {
      process.stdout.write(
        `All secrets are now encrypted with data key ${status.sealingKeyId ?? ""}.\n`,
      );
      return;
    }
    if (performance.now() > deadlineMs) throw new ClusterError("deadline", timeoutMessage(status));
    await Bun.sleep(POLL_MS);
  }
}

function timeoutMessage({ nextKeyId, lateManagers, staleCount }: VaultStatus): string {
  const detail =
    nextKeyId === undefined
      ? `${staleCount} objects are not re-encrypted yet`
      : `managers without the new key: ${lateManagers.join(", ")}`;
  return `The key rotation did not finish within ${WAIT_MS / 1_000} s and continues in the background: ${detail}. Run "shoal vault rotate" again to restart it with a new key`;
}
