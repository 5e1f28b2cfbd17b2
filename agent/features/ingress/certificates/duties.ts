/** Starts the distribution of certificates, and the ACME rounds once the settings name a CA. */
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import type { Pass } from "../../../manager/controller.ts";
import { loadCatalog } from "./catalog.ts";
import { createDistributor } from "./distributor.ts";
import type { CertificatesHandler, LeaderDeps } from "./leader-deps.ts";
import { settingsDigestOf } from "./plan.ts";

/** @throws {ClusterError} if there is no quorum. */
export async function startDuties(
  deps: LeaderDeps,
  signal: AbortSignal,
  wake: () => void,
): Promise<{ serve: CertificatesHandler; pass: Pass }> {
  const catalog = await loadCatalog(deps);
  const settingsOf = () =>
    isRehearsal(catalog.cluster()) ? undefined : catalog.cluster()?.ingress?.acme;
  let acme: { digest: string; abort: AbortController; pass: Pass } | undefined;
  catalog.onChange(() => {
    const settings = settingsOf();
    // A change of the settings cancels the requests to the previous CA. Encrypting them again does not.
    if (!settings || acme?.digest !== settingsDigestOf(settings)) acme?.abort.abort();
    wake();
  }, signal);
  const pass = async () => {
    if (!settingsOf()) return undefined;
    const { createAcmePass } = await import("./controller.ts");
    const settings = settingsOf();
    if (!settings) return undefined;
    if (!acme || acme.abort.signal.aborted) {
      const abort = new AbortController();
      const context = {
        ...deps,
        catalog,
        settings,
        signal: AbortSignal.any([signal, abort.signal]),
      };
      acme = { digest: settingsDigestOf(settings), abort, pass: createAcmePass(context, wake) };
    }
    return acme.pass();
  };
  return { serve: createDistributor(deps, catalog, signal), pass };
}
