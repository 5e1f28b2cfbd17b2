/** `shoal vault rotate`: starts a key rotation (agent/platform/sealing/data-keys.ts) and waits for it to finish. */
import { ClusterError } from "../../../../core/errors.ts";
import { plural } from "../../../../core/text.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { ApiClient } from "../../api-client.ts";
import type { VaultStatus } from "../../../platform/sealing/data-keys.ts";

/**
 * How long the command waits for the rotation. If an unreachable manager delays it further, the rotation continues in
 * the background.
 */
const ROTATION_WAIT = { periodMs: 250, timeoutMs: 120_000 };

/**
 * Starts a rotation of the key that encrypts secrets, and waits for it to finish unless `flags.detach` is set.
 * @throws {ClusterError} if the agent rejects the request, or with code `deadline` if the rotation does not finish in
 * time.
 */
export async function rotateVault(api: ApiClient, flags: { detach?: boolean }): Promise<void> {
  await api.request("/shoal/v1/vault/rotate", { method: "POST" });
  if (flags.detach === true) return;
  const read = async () => (await (await api.request("/shoal/v1/vault")).json()) as VaultStatus;
  const isDone = (status: VaultStatus) => status.nextKeyId === undefined && status.staleCount === 0;
  const status = await waitUntil(ROTATION_WAIT, read, isDone);
  if (!isDone(status)) throw new ClusterError("deadline", timeoutMessage(status));
  process.stdout.write(
    `All secrets are now encrypted with data key ${status.sealingKeyId ?? ""}.\n`,
  );
}

function timeoutMessage({ nextKeyId, lateManagers, staleCount }: VaultStatus): string {
  const detail =
    nextKeyId === undefined
      ? `${plural(staleCount, "object is", "objects are")} not re-encrypted yet`
      : `managers without the new key: ${lateManagers.join(", ")}`;
  return `The key rotation did not finish within ${ROTATION_WAIT.timeoutMs / 1_000} s and continues in the background: ${detail}. Run "shoal vault rotate" again to restart it with a new key`;
}
