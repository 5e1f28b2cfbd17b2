/** Starts the distribution of certificates, and the ACME controller once the settings name a CA. */
import { ClusterError } from "../../../../core/errors.ts";
import { crash } from "../../../../core/threads/crash.ts";
import { type Catalog, loadCatalog } from "./catalog.ts";
import { createDistributor } from "./distributor.ts";
import type { CertificatesHandler, LeaderDeps } from "./leader.ts";
import { pause } from "./pause.ts";

const RETRY_DELAY_MS = 1_000;

/** Returns the handler of the nodes' requests, or undefined if `signal` aborts before the state can be read. */
export async function startDuties(
  deps: LeaderDeps,
  signal: AbortSignal,
): Promise<CertificatesHandler | undefined> {
  while (!signal.aborted) {
    try {
      const catalog = await loadCatalog(deps, signal);
      followAcmeSettings(deps, catalog, signal);
      return createDistributor(deps, catalog, signal);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      await pause(RETRY_DELAY_MS, signal);
    }
  }
  return undefined;
}

/** Restarts the controller whenever the ACME settings change, which cancels its requests to the previous CA. */
function followAcmeSettings(deps: LeaderDeps, catalog: Catalog, signal: AbortSignal): void {
  let current: { json: string | undefined; abort: AbortController } | undefined;
  const follow = () => {
    const settings = catalog.cluster()?.ingress?.acme;
    const json = JSON.stringify(settings);
    if (json === current?.json) return;
    current?.abort.abort();
    current = { json, abort: new AbortController() };
    if (!settings) return;
    const either = AbortSignal.any([signal, current.abort.signal]);
    import("./controller.ts")
      .then(({ runController }) => runController({ ...deps, catalog, settings, signal: either }))
      .catch(crash);
  };
  catalog.onChange(follow, signal);
  follow();
}
