/** Stores the HTTP routes that each service holds (agent/features/ingress/routes/DESIGN.md). */
import { grantRoutes } from "../ingress/ownership.ts";
import { type PlanDraft, updateService } from "../placement/plan-draft.ts";

/** Updates the services whose granted routes have changed. */
export function allocateRoutes(draft: PlanDraft): void {
  const services = draft.view.services();
  // Only a new spec changes the result, or the removal of a service for whose route another service is waiting.
  const isDue = services.some(
    ({ endpoint, specVersion, routing }) =>
      endpoint?.specVersion !== specVersion || routing?.problems !== undefined,
  );
  if (!isDue) return;
  const granted = grantRoutes(services);
  for (const service of services) {
    const routing = granted.get(service.id);
    if (JSON.stringify(routing) === JSON.stringify(service.routing)) continue;
    if (routing) updateService(draft, service, { routing });
    else updateService(draft, service, {}, ["routing"]);
  }
}
