/** Routes for the steps of a recovery on new hosts (core/backups/DESIGN.md). They are for admins only. */
import { backupImageOf } from "../../../specs/images/backup-image.ts";
import { referencesOf } from "../../../../core/objects/project-files.ts";
import { isClusterReference, parseClusterReference } from "../../../../core/objects/image.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { z } from "zod";
import {
  findHeirs,
  mapNodes,
  missingData,
  releaseServices,
  requireRecovery,
} from "../../../../core/backups/recovery.ts";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import {
  DUMP_LABEL,
  parseBackupSettings,
  REPOSITORY_LABEL,
} from "../../../../core/objects/backup-labels.ts";
import { readBindPaths } from "../../../../core/objects/local-data.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import { awaitsData } from "../../../../core/scheduler/held.ts";
import { nameOf } from "../../../../core/scheduler/home.ts";
import { listText } from "../../../../core/text.ts";
import {
  awaitedVolumes,
  laterVolumes,
  laterVolumeText,
} from "../../../../core/volumes/later-volumes.ts";
import type { NodeResult } from "../../../../net/rpc/node-queries.ts";
import type { Service, ServiceSpec } from "../../../../core/objects/service.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { repositoryEnv, sealClusterKeys } from "../../../features/volumes/backups/access.ts";
import { availableCopies } from "../../../specs/images/retention.ts";
import { readBody } from "../../../specs/request/body.ts";
import type { RecoveryInfo } from "../../../specs/volumes.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const PATH = "/shoal/v1/recovery";
const HOSTS_SHOWN_MAX = 5;
const responses = {
  200: "The state's SnapshotID, IsRehearsal, the services that are Held, with the data that each lacks, the Absent nodes, and the volumes that are Later than the state",
  400: "The cluster was not recovered",
};

const prepareSchema = z.strictObject({
  Repository: z.string().optional(),
  Password: z.string().default(""),
  Credentials: z.string().optional(),
  IsJoining: z.boolean().default(false),
});
const names = z.array(z.string().max(255)).max(10_000).default([]);
const startSchema = z.strictObject({ WithoutData: names, Failed: names });

const needsImages = (view: ClusterView, spec: ServiceSpec) =>
  isClusterReference(backupImageOf(view, spec)?.reference ?? "") ||
  (spec.Labels?.[DUMP_LABEL] !== undefined &&
    referencesOf(spec.TaskTemplate.ContainerSpec).some(isClusterReference));

const lacksImage = (view: ClusterView, { spec }: Service) =>
  referencesOf(spec.TaskTemplate.ContainerSpec)
    .flatMap((it) => view.image(parseClusterReference(it)?.id ?? "") ?? [])
    .some((it) => availableCopies(view, it).length === 0);

type PathReport = { paths: string[]; nodes: NodeResult<"empty-paths-here">[] };

/** Asks the nodes for the host directories that the held services read. */
async function inspectPaths({ deps }: ApiContext): Promise<PathReport> {
  const held = await deps.read((view) => view.services().filter(({ isHeld }) => isHeld));
  const paths = [...new Set(held.flatMap(({ spec }) => readBindPaths(spec.TaskTemplate)))];
  const { nodes } =
    paths.length > 0 ? await deps.callLeader("empty-paths", { paths }) : { nodes: [] };
  return { paths, nodes };
}

/** Describes the host directories that the service reads, and that a node on which it can run may not have. */
function missingPaths(view: ClusterView, { spec, isHeld }: Service, report: PathReport): string[] {
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  const nodes = view
    .nodes()
    .filter((it) => it.spec.Availability !== "drain" && matchesConstraints(Constraints, it));
  return (isHeld ? readBindPaths(spec.TaskTemplate) : []).flatMap((path) => {
    const lacking = nodes.flatMap((node) => {
      const result = report.nodes.find(({ nodeId }) => nodeId === node.id);
      if (!result || result.problem !== undefined || !report.paths.includes(path))
        return `${nameOf(node)} (no response)`;
      return result.empty.includes(path) ? nameOf(node) : [];
    });
    if (lacking.length === 0 && nodes.length > 0) return [];
    const hosts = listText(lacking, HOSTS_SHOWN_MAX) || "a host that meets its constraints";
    return `the host directory ${path}, which you have to copy to ${hosts}`;
  });
}

/** `heirs` count as held, so that the client restores them too. */
function describe(view: ClusterView, report?: PathReport, heirs: Service[] = []): RecoveryInfo {
  const { snapshotId: SnapshotID, isRehearsal = false } = requireRecovery(view);
  const isHeir = ({ id }: Service) => heirs.some((it) => it.id === id);
  const held = view.services().filter((it) => awaitsData(view, it) || isHeir(it));
  const awaited = held.flatMap((it) => awaitedVolumes(view, it)).map(laterVolumeText);
  return {
    SnapshotID,
    IsRehearsal: isRehearsal,
    HasClusterBackup: view.cluster()?.backup !== undefined,
    Undecided: findUndecided(view, view.volumes()).flatMap(
      ({ service, isWaiting: IsWaiting, text, fix }) =>
        awaitsData(view, service)
          ? []
          : { Service: service.spec.Name, IsWaiting, Text: `${text}: ${fix}` },
    ),
    WithoutImage: view.services().flatMap((it) => (lacksImage(view, it) ? it.spec.Name : [])),
    Absent: view
      .nodes()
      .filter(({ status }) => status.state !== "ready")
      .map((it) => ({ Hostname: nameOf(it), State: it.status.state })),
    Later: laterVolumes(view)
      .map(laterVolumeText)
      .filter((it) => !awaited.includes(it)),
    Held: held
      .map((service) => ({
        Service: service.spec.Name,
        HasBackup: service.spec.Labels?.[REPOSITORY_LABEL] !== undefined,
        NeedsImages: needsImages(view, service.spec),
        Missing: [
          ...missingData(view, service),
          ...(report ? missingPaths(view, service, report) : []),
        ],
      }))
      .sort((a, b) => a.Service.localeCompare(b.Service)),
  };
}

export const RECOVERY_ROUTES = [
  route({
    method: "GET",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: { operationId: "getRecovery", summary: "Get the state of a recovery", responses },
    handler: async (c, { deps }) => c.json(await deps.read(describe)),
  }),

  route({
    method: "POST",
    path: `${PATH}/prepare`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "prepareRecovery",
      summary: "Give the present nodes the places and labels of the former ones",
      requestBody: {
        required: true,
        ...json(
          "Repository, Password and Credentials: where the cluster's backups are now, if that may have changed. IsJoining: record only that, because more hosts will join",
          { type: "object" },
        ),
      },
      responses,
    },
    handler: async (c, context) => {
      const { deps } = context;
      const { Repository, Password, Credentials, IsJoining } = await readBody(c, prepareSchema);
      const relocate = (view: ClusterView): StoreAction[] => {
        const { id = "", backup, recovery } = view.cluster() ?? {};
        if (Repository === undefined || !backup || !recovery?.isRestoring) return [];
        const parsed = parseBackupSettings(
          (name) => (name === "repository" ? Repository : undefined),
          () => "Repository",
        );
        if (typeof parsed === "string") throw invalid(parsed);
        const { repository } = parsed;
        const env = repositoryEnv(repository, Password, Credentials);
        // The state may come from a copy of the repository.
        const { repositoryId: _formerId, ...rest } = backup;
        const set = {
          backup: { ...rest, repository, sealedKeys: sealClusterKeys(deps.vault, env) },
        };
        return [{ type: "update", table: "cluster", id, set }];
      };
      const plan = (view: ClusterView) => [...(IsJoining ? [] : mapNodes(view)), ...relocate(view)];
      if ((await deps.read(plan)).length > 0)
        await proposeWithRetry(context, () => deps.read(plan));
      return c.json(await deps.read((view) => describe(view, undefined, findHeirs(view))));
    },
  }),

  route({
    method: "POST",
    path: `${PATH}/start`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "startRecoveredServices",
      summary: "Let the held services start whose data has been restored",
      requestBody: {
        required: true,
        ...json(
          "WithoutData: the services that start even if they lack data. Failed: those that stay held in any case",
          { type: "object" },
        ),
      },
      responses: { ...responses, 404: "No such service" },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const { WithoutData: withoutData, Failed: failed } = await readBody(c, startSchema);
      const report = await inspectPaths(context);
      await proposeWithRetry(context, () =>
        deps.read((view) => {
          const unknown = withoutData.find((name) => !view.serviceByName(name));
          if (unknown !== undefined)
            throw new ClusterError("not-found", `service ${unknown} not found: give its full name`);
          const lacking = view
            .services()
            .flatMap((it) => (missingPaths(view, it, report).length > 0 ? it.spec.Name : []));
          return releaseServices(view, { withoutData, failed, lacking }, deps.nowMs());
        }),
      );
      return c.json(await deps.read((view) => describe(view, report)));
    },
  }),
];
