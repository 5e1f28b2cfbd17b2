/** Routes for /services. Source: Docker Engine API, tag Service; moby daemon/cluster/services.go. */
import { refuseLeavingData } from "../../../../core/orchestrator/project-data.ts";
import { refuseSharedFiles } from "../../../specs/stacks/shared-files.ts";
import type { Context } from "hono";
import { refuseSecondServer } from "../../../specs/validate/second-server.ts";
import {
  hiddenDataWarnings,
  scaleDownWarnings,
  refuseDroppedMount,
  refuseProjectPathBind,
  surplusCopyWarnings,
} from "../../../specs/stacks/hidden-data.ts";
import {
  checkFormerVolumes,
  refuseLeftVolumes,
  replacedDataWarnings,
} from "../../../specs/stacks/plan-renames.ts";
import { type Sender, withTakeovers } from "../../../../core/scheduler/takeover.ts";
import { guardingWriters, refuseForeignTwin } from "../../../specs/stacks/twins.ts";
import { imageVolumePaths } from "../../../../core/objects/local-data.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { isSameTemplate } from "../../../../core/placement/task-dirty.ts";
import {
  mountingPaths,
  refuseUnguardedData,
  statefulVolumesOf,
  withStatefulVolumes,
} from "../../../specs/stacks/image-volumes.ts";
import { refuseRepeatedStep } from "../../../specs/stacks/completed-steps.ts";
import {
  refuseFormerDatabase,
  refuseRecordedReturn,
} from "../../../specs/stacks/network-copies.ts";
import { refuseFormerId } from "../../../specs/stacks/id-volumes.ts";
import { keepVips } from "../../../../core/allocator/former-vips.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { nextRunAfter, SCHEDULE_LABEL } from "../../../../core/objects/job-schedule.ts";
import {
  modeOf,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../../core/objects/service.ts";
import { serviceStatus } from "../../../../core/placement/service-status.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  keepShoalFields,
  resolveContainerOptions,
} from "../../../specs/options/container-options.ts";
import { holdForSuccessor } from "../../../../core/volumes/guarded.ts";
import { readBody } from "../../../specs/request/body.ts";
import { type ApiContext, authorize, proposeWithRetry, registryAuth } from "../common/context.ts";
import {
  type Filters,
  matchesExactly,
  matchesLabels,
  matchesPrefix,
  parseFilters,
} from "../../../specs/request/filters.ts";
import { goTime, parseFlag, parseVersion } from "../../../specs/request/go-values.ts";
import { isSwarmNetwork } from "../../../platform/engine/swarm.ts";
import { swarmNetworkText } from "../../../platform/host/beside-swarm.ts";
import { findScopedService, isServiceInScope, scopedView } from "../../authz/stack-scope.ts";
import { splitVersion } from "../../request/paths.ts";
import { NETWORK_ID_LABEL } from "../../../../net/mesh/plan/docker-network.ts";
import { CLIENT_PINS_SINCE, pinImage } from "../common/pin-image.ts";
import { controlError } from "../../../specs/request/problem.ts";
import { renderService } from "../../../specs/render/render.ts";
import {
  createServiceAction,
  keptAuth,
  rollbackAction,
  leftVolumeActions,
  rejectImmutableChanges,
  sameAuth,
  sealedAuth,
  canaryWarnings,
  updateAction,
  withAuth,
} from "../../../specs/validate/service-change.ts";
import { type ParsedServiceSpec, serviceSpecSchema } from "../../../specs/request/spec-schema.ts";
import {
  normaliseServiceSpec,
  resolveNetworks,
  requireImageVolumes,
  validateServiceSpec,
} from "../../../specs/validate/validate.ts";
import { droppedFieldWarnings, specWarnings } from "../../../specs/validate/spec-warnings.ts";
import { isOlder } from "../../../platform/engine/api-version.ts";
import { randomName } from "./name-generator.ts";
import { listedStack, stackListings, takeoverWarnings } from "./stack-listings.ts";
import { route } from "../common/route.ts";
import { resolveServiceImage } from "../common/image-names.ts";
import {
  rejectProxyChange,
  ruleWarnings,
  validateRoutesInStack,
} from "../../../specs/validate/routes.ts";
import { engineNetworkSchema } from "./engine-networks.ts";

const FILTERS = ["id", "label", "mode", "name", "runtime"] as const;

export const SERVICE_ROUTES = [
  route({
    method: "GET",
    path: "/services",
    role: "look",
    scope: "filtered",
    handler: async (c, context) => {
      const filters = parseFilters(c.req.query("filters"), FILTERS);
      const withStatus = clientSupports(c, "1.41") && parseFlag("status", c.req.query("status"));
      // `docker stack deploy --prune` removes whatever this list has and its file lacks.
      const stack = listedStack(filters);
      const services = await context.deps.read((view) => {
        const listed = view
          .services()
          .filter(({ oneOff }) => !(oneOff && stack !== undefined))
          .filter((service) => isServiceInScope(service) && matches(service, filters));
        if (stack !== undefined && !withStatus)
          stackListings(context).noteServices(c, stack, view.services());
        return listed.map((service) => ({
          ...renderService(service, view, { insertDefaults: false }),
          ...(withStatus ? { ServiceStatus: serviceStatus(service, view) } : {}),
        }));
      });
      return c.json(services);
    },
  }),

  route({
    method: "POST",
    path: "/services/create",
    role: "steer",
    scope: "label",
    handler: async (c, context) => {
      const { deps } = context;
      const { spec: requestedSpec, warnings } = await readPinnedSpec(context, c);
      const auth = sealedAuth(deps.vault, registryAuth(c));
      const declared = await statefulVolumesOf(
        deps.declaredVolumes,
        requestedSpec,
        undefined,
        registryAuth(c),
      );
      const id = newId(deps.random);
      const nowMs = deps.nowMs();
      let resolved: ServiceSpec = requestedSpec;
      let planWarnings: string[] = [];
      const plan = (sender: Sender) =>
        readSpec(context, requestedSpec, (view, spec) => {
          planWarnings = [];
          const name = spec.Name || freshName(view, context);
          const namedSpec = withStatefulVolumes(
            view,
            resolveContainerOptions(withAuth({ ...spec, Name: name }, auth)),
            view.serviceByName(name) ? [] : (declared ?? []),
            planWarnings,
          );
          validateServiceSpec(view, namedSpec);
          checkFormerVolumes(view, namedSpec, declared === undefined);
          validateRoutesInStack(view, deps.vault, namedSpec);
          if (view.serviceByName(name)) {
            throw controlError(
              "name-conflict",
              `name conflicts with an existing object: service ${name} already exists`,
            );
          }
          refuseLeftVolumes(view, namedSpec);
          refuseFormerId(view, namedSpec);
          refuseSecondServer(view, namedSpec);
          refuseForeignTwin(view, namedSpec);
          if (sender.deploymentId !== undefined) refuseRecordedReturn(view, namedSpec);
          planWarnings.push(
            ...specWarnings(view, namedSpec),
            ...replacedDataWarnings(view, namedSpec),
            ...surplusCopyWarnings(view, namedSpec),
          );
          const waits = withTakeovers(view, namedSpec, { ...sender, nowMs });
          planWarnings.push(...takeoverWarnings(view, namedSpec, waits));
          resolved = namedSpec;
          const action = createServiceAction(view, id, namedSpec, nowMs, waits);
          return { ...action, ...guardingWriters(view, namedSpec, sender) };
        });
      await stackListings(context).sending(c, { spec: requestedSpec, isNew: true }, (sender) =>
        proposeWithRetry(context, () => plan(sender)),
      );
      warnings.push(...planWarnings);
      const firstMs = nextRunAfter(resolved, nowMs);
      if (firstMs !== undefined) {
        warnings.push(
          `${resolved.Name} first runs at ${goTime(firstMs)} (label ${SCHEDULE_LABEL}); without --detach the client waits until then`,
        );
      }
      return c.json({ ID: id, ...(warnings.length > 0 ? { Warnings: warnings } : {}) }, 201);
    },
  }),

  route({
    method: "GET",
    path: "/services/:id",
    role: "look",
    scope: "object",
    handler: async (c, context) => {
      const insertDefaults = parseFlag("insertDefaults", c.req.query("insertDefaults"));
      const rendered = await context.deps.read((view) => {
        const service = findScopedService(view, c.req.param("id"));
        stackListings(context).noteInspection(c, service);
        return renderService(service, view, { insertDefaults });
      });
      return c.json(rendered);
    },
  }),

  route({
    method: "POST",
    path: "/services/:id/update",
    role: "run",
    scope: "object",
    handler: async (c, context) => {
      const { deps } = context;
      const version = parseVersion("service", c.req.query("version"));
      const rollback = c.req.query("rollback") ?? "";
      if (!["", "none", "previous"].includes(rollback)) {
        throw new ClusterError("invalid-argument", `unrecognized rollback option ${rollback}`);
      }
      const ref = c.req.param("id");
      if (rollback === "previous") {
        let held: string[] = [];
        await proposeWithRetry(context, () =>
          deps.read((view) => {
            const service = findScopedService(view, ref);
            const spec = service.previousSpec ?? service.spec;
            refuseSharedFiles(view, service, spec);
            refuseLeavingData(view, service, spec);
            refuseRecordedReturn(view, spec, { isRollback: true });
            refuseRepeatedStep(view, service);
            refuseForeignTwin(view, spec);
            const waits = withTakeovers(view, spec, { isRollback: true, nowMs: deps.nowMs() });
            held = [...takeoverWarnings(view, spec, waits), ...ruleWarnings(view, spec)];
            const action = rollbackAction(view, service, { version, nowMs: deps.nowMs(), waits });
            return [
              { ...action, ...guardingWriters(view, spec) },
              ...leftVolumeActions(view, service),
            ];
          }),
        );
        return c.json({ Warnings: held.length > 0 ? held : null });
      }
      const { spec: requestedSpec, warnings } = await readPinnedSpec(context, c, ref);
      const requestAuth = registryAuth(c);
      const auth = sealedAuth(deps.vault, requestAuth);
      const authFrom = c.req.query("registryAuthFrom") || "spec";
      const running = isStateful(requestedSpec)
        ? await deps.read((view) => findScopedService(view, ref).spec)
        : undefined;
      const declared =
        running && !keepsTasks(running, requestedSpec)
          ? ((await statefulVolumesOf(deps.declaredVolumes, requestedSpec, running, requestAuth)) ??
            [])
          : [];
      let updateWarnings: string[] = [];
      const plan = (sender: Sender) =>
        readSpec(context, requestedSpec, (view, spec) => {
          const service = findScopedService(view, ref);
          rejectImmutableChanges(service.spec, spec);
          const withOptions = keepShoalFields(spec, service.spec);
          const written = resolveContainerOptions(
            withAuth(
              withOptions,
              sameAuth(deps.vault, service, requestAuth) ?? auth ?? keptAuth(service, authFrom),
            ),
          );
          const added: string[] = [];
          const known = isStateful(written) ? imageVolumePaths(service.spec.TaskTemplate) : [];
          const kept = mountingPaths(written, known, []);
          if (kept !== written)
            added.push(
              `service ${kept.Name} keeps the volumes that stand in for those of its image: to start empty there, mount an anonymous volume`,
            );
          const newSpec = keepsTasks(service.spec, kept)
            ? kept
            : withStatefulVolumes(view, kept, declared, added);
          validateServiceSpec(view, newSpec, service);
          requireImageVolumes(service.spec, newSpec);
          refuseLeavingData(view, service, newSpec);
          refuseUnguardedData(view, service, newSpec);
          if (sender.deploymentId !== undefined && !sender.isByHand) {
            refuseFormerDatabase(view, service, newSpec);
            refuseRecordedReturn(view, newSpec);
            refuseProjectPathBind(view, service.spec, newSpec);
          }
          refuseDroppedMount(view, service.spec, newSpec);
          refuseSecondServer(view, newSpec, service);
          refuseForeignTwin(view, newSpec);
          validateRoutesInStack(view, deps.vault, newSpec, service);
          const waits = withTakeovers(view, newSpec, { ...sender, nowMs: deps.nowMs() });
          const options = { version, nowMs: deps.nowMs(), waits };
          const action = updateAction(view, service, newSpec, options);
          updateWarnings = [
            ...takeoverWarnings(view, newSpec, waits),
            ...added,
            ...hiddenDataWarnings(service.spec, newSpec),
            ...scaleDownWarnings(view, service.spec, newSpec),
            ...specWarnings(view, newSpec),
            ...canaryWarnings(service, action),
          ];
          return { ...action, ...guardingWriters(view, newSpec, sender) };
        });
      await stackListings(context).sending(c, { spec: requestedSpec, isNew: false }, (sender) =>
        proposeWithRetry(context, () => plan(sender)),
      );
      const all = [...warnings, ...updateWarnings];
      return c.json({ Warnings: all.length > 0 ? all : null });
    },
  }),

  route({
    method: "DELETE",
    path: "/services/:id",
    role: "steer",
    scope: "object",
    handler: async (c, context) => {
      const { deps } = context;
      const service = await deps.read((view) => findScopedService(view, c.req.param("id")));
      rejectProxyChange(service.spec);
      const removal = { type: "remove", table: "service", id: service.id } as const;
      const holds = stackListings(context).isPruning(c, service)
        ? await deps.read((view) => holdForSuccessor(view, service, deps.nowMs()))
        : [];
      if (holds.length > 0) {
        // The caller need not be allowed to change the records of external volumes.
        await authorize(context, [removal]);
        await deps.propose(holds);
      }
      const remove = () =>
        proposeWithRetry(context, async () => [
          removal,
          ...(await deps.read((view) => keepVips(view, service, deps.nowMs()))),
        ]);
      // Concurrent removals all write their stack, and only one would win each attempt.
      const writesStack = await deps.read((view) => keepVips(view, service, 0).length > 0);
      await (writesStack ? context.serialize(remove) : remove());
      return c.body(null, 200);
    },
  }),
];

/** Returns whether the client uses at least this API version. A path without a version means the newest. */
function clientSupports(c: Context, version: string): boolean {
  const clientVersion = splitVersion(c.req.url).version;
  return clientVersion === undefined || !isOlder(clientVersion, version);
}

/**
 * Reads the service spec from the request, dropping fields that the client's API version does not have. Fields added
 * after API 1.41 are always accepted, because an old local engine forces even new clients to negotiate a low version.
 * Source: moby daemon/server/router/swarm/helpers.go.
 */
async function readServiceSpec(c: Context): Promise<ParsedServiceSpec> {
  const spec = await readBody(c, serviceSpecSchema);
  const { ContainerSpec: container, Placement, Resources } = spec.TaskTemplate;
  if (!clientSupports(c, "1.40")) {
    delete container?.Sysctls;
    delete Placement?.MaxReplicas;
  }
  if (!clientSupports(c, "1.41")) {
    delete container?.CapabilityAdd;
    delete container?.CapabilityDrop;
    delete container?.Ulimits;
    delete Resources?.Limits?.Pids;
    delete spec.Mode.ReplicatedJob;
    delete spec.Mode.GlobalJob;
  }
  return spec;
}

function matches(service: Service, filters: Filters): boolean {
  return (
    matchesPrefix(filters, "id", service.id) &&
    matchesPrefix(filters, "name", service.spec.Name) &&
    matchesLabels(filters, "label", service.spec.Labels) &&
    matchesExactly(filters, "mode", modeOf(service.spec)) &&
    matchesExactly(filters, "runtime", service.spec.TaskTemplate.Runtime || "container")
  );
}

const NAME_ATTEMPTS_MAX = 20;

function freshName(view: ClusterView, context: ApiContext): string {
  for (let attempt = 0; attempt < NAME_ATTEMPTS_MAX; attempt += 1) {
    const name = randomName(context.deps.random);
    if (!view.serviceByName(name)) return name;
  }
  return `service_${newId(context.deps.random)}`;
}

/**
 * Resolves the network references in a service spec. Then calls `use` with the resolved spec and the view of the
 * cluster state that was used to resolve it.
 * @throws {ClusterError} with code `not-found` if a network is unknown, or `forbidden` if it is a local network.
 */
async function readSpec<T>(
  context: ApiContext,
  requestedSpec: ServiceSpec,
  use: (view: ClusterView, spec: ServiceSpec) => T,
): Promise<T> {
  const result = await context.deps.read((view) => {
    const { spec, unknown } = resolveNetworks(view, requestedSpec);
    return unknown === undefined ? { value: use(view, spec) } : { unknown };
  });
  if ("value" in result) return result.value;
  throw await unknownNetworkError(context, result.unknown);
}

async function unknownNetworkError(context: ApiContext, ref: string): Promise<ClusterError> {
  const notFound = new ClusterError("not-found", `network ${ref} not found`);
  const response = await context.engine.request(`/networks/${encodeURIComponent(ref)}`);
  if (response.status !== 200) return notFound;
  const network = engineNetworkSchema.safeParse(await response.json());
  if (!network.success || network.data.Labels?.[NETWORK_ID_LABEL] !== undefined) return notFound;
  if (isSwarmNetwork(network.data))
    return new ClusterError("forbidden", swarmNetworkText(network.data.Name));
  return new ClusterError(
    "forbidden",
    `The network ${network.data.Name} cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver.`,
  );
}

/**
 * Reads the spec of a request that creates a service or updates the service `ref`. Pins the names of cluster images,
 * and for old clients also other images.
 */
async function readPinnedSpec(context: ApiContext, c: Context, ref?: string) {
  const parsed = await readServiceSpec(c);
  const written = normaliseServiceSpec(parsed);
  const { spec, needsRegistry } = await context.deps.read((view) => {
    const images = scopedView(view).images();
    const current =
      ref === undefined || images.length === 0 ? undefined : findScopedService(view, ref).spec;
    // An update that leaves the image alone, such as scaling, must not switch to an image that was pushed since.
    const isSame =
      current?.TaskTemplate.ContainerSpec.Image === written.TaskTemplate.ContainerSpec.Image;
    return isSame || images.length === 0
      ? { spec: written, needsRegistry: false }
      : resolveServiceImage(images, written);
  });
  const warnings = droppedFieldWarnings(parsed);
  // Skip pinning if the client pins images itself, or if the service runs a plugin rather than an image.
  if ((clientSupports(c, CLIENT_PINS_SINCE) && !needsRegistry) || spec.TaskTemplate.PluginSpec)
    return { spec, warnings };
  const pinned = await pinImage(context.engine, spec, registryAuth(c));
  return { spec: pinned.spec, warnings: [...warnings, ...pinned.warnings] };
}

/** Scaling or a new label must not replace the tasks, unless none is left or they do not know of being stateful. */
function keepsTasks(current: ServiceSpec, next: ServiceSpec): boolean {
  const isIdle = replicasOf(current) === 0 || replicasOf(next) === 0;
  return isStateful(current) && !isIdle && isSameTemplate(next.TaskTemplate, current.TaskTemplate);
}
