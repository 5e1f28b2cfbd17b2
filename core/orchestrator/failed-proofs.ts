/** Finds the verifications whose failure still stands. */
import { LOAD_LABEL } from "../objects/backup-labels.ts";
import type { Service } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";

/**
 * Only a pass of that snapshot or a later one of its slot clears a failed verification. A new snapshot alone does not,
 * because it reuses the files of a damaged one. Nor does a pass that checks less, or loads as no recovery would.
 */
export function failedProofsOf(view: ClusterView, { id: serviceId, spec }: Service) {
  const proofs = view
    .operations()
    .flatMap(({ details, ...operation }) =>
      details.kind === "verify" && details.serviceId === serviceId ? { ...operation, details } : [],
    );
  return proofs.flatMap(({ id, state, isCancelled, version, details }) => {
    const { pending, check, policy } = details;
    const [slot] = pending;
    if (state !== "failed" || isCancelled || !slot) return [];
    const loads = [spec.Labels?.[LOAD_LABEL], policy.load];
    const isCleared = proofs
      .filter(
        (it) => it.version > version && (!slot.isDump || loads.includes(it.details.policy.load)),
      )
      .flatMap((it) => (check && !it.details.check ? [] : (it.details.passed ?? [])))
      .some((it) => it.key === slot.key && it.snapshotAtMs >= slot.snapshotAtMs);
    return isCleared ? [] : { id, version, slot };
  });
}
