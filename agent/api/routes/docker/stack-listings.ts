/**
 * Remembers where each stack's latest `docker stack deploy` began. The command lists the stack's services before it
 * sends them one by one, and nothing else tells a service that it has sent from one that is still to come.
 */
import type { RaftIndex, UnixMs } from "../../../../core/ids.ts";
import type { Service, ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { withTakeovers } from "../../../../core/scheduler/takeover.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { perApp } from "../common/route.ts";

const STACKS_MAX = 1_000;
const KEPT_MS = 60 * 60_000;

export const stackListings = perApp(({ deps }) => {
  const listings = new Map<string, { listedVersion: RaftIndex; atMs: UnixMs }>();
  return {
    note(stack: string, services: readonly Service[]): void {
      const listedVersion = services.reduce((max, it) => Math.max(max, it.specVersion), 0);
      listings.delete(stack);
      listings.set(stack, { listedVersion, atMs: deps.nowMs() });
      if (listings.size > STACKS_MAX) listings.delete(listings.keys().next().value ?? stack);
    },
    takeoversOf(view: ClusterView, spec: ServiceSpec): Pick<Service, "takeovers"> {
      const nowMs = deps.nowMs();
      const listing = listings.get(spec.Labels?.[STACK_LABEL] ?? "");
      if (listing && nowMs - listing.atMs < KEPT_MS)
        return withTakeovers(view, spec, { listedVersion: listing.listedVersion, nowMs });
      // The listing may have gone to another manager, but more likely this is no deployment.
      if (view.serviceByName(spec.Name) || !isStateful(spec)) return {};
      return withTakeovers(view, spec, { listedVersion: Infinity, nowMs });
    },
  };
});

export const takeoverWarnings = (
  view: ClusterView,
  { Name }: ServiceSpec,
  { takeovers = [] }: Pick<Service, "takeovers">,
) =>
  takeovers.map(
    ({ serviceId, volumes }) =>
      `service ${Name} starts once ${view.service(serviceId)?.spec.Name} has been updated or removed, because both write to volume ${volumes[0]}`,
  );
