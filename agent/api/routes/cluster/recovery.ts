/** Routes for the steps of a recovery on new hosts (core/backups/DESIGN.md). They are for admins only. */
import { backupImageOf } from "../../../specs/images/backup-image.ts";
import { referencesOf } from "../../../../core/objects/project-files.ts";
import { isClusterReference } from "../../../../core/objects/image.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { z } from "zod";
import {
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
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { repositoryEnv, sealClusterKeys } from "../../../features/volumes/backups/access.ts";
import { readBody } from "../../../specs/request/body.ts";
import type { RecoveryInfo } from "../../../specs/volumes.ts";
import { proposeWithRetry } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const PATH = "/shoal/v1/recovery";
const responses = {
  200: "The state's SnapshotID, IsRehearsal, and the services that are Held, with the data that each lacks",
  400: "The cluster was not recovered",
};

const prepareSchema = z.strictObject({
  Repository: z.string().optional(),
  Password: z.string().default(""),
  Credentials: z.string().optional(),
});
const names = z.array(z.string().max(255)).max(10_000).default([]);
const startSchema = z.strictObject({ WithoutData: names, Failed: names });

const needsImages = (view: ClusterView, spec: ServiceSpec) =>
  isClusterReference(backupImageOf(view, spec)?.reference ?? "") ||
  (spec.Labels?.[DUMP_LABEL] !== undefined &&
    referencesOf(spec.TaskTemplate.ContainerSpec).some(isClusterReference));

function describe(view: ClusterView): RecoveryInfo {
  const { snapshotId: SnapshotID, isRehearsal = false } = requireRecovery(view);
  const held = view.services().filter(({ isHeld }) => isHeld);
  return {
    SnapshotID,
    IsRehearsal: isRehearsal,
    HasClusterBackup: view.cluster()?.backup !== undefined,
    Undecided: findUndecided(view, view.volumes()).flatMap(
      ({ service, isWaiting: IsWaiting, text, fix }) =>
        service.isHeld ? [] : { Service: service.spec.Name, IsWaiting, Text: `${text}: ${fix}` },
    ),
    Held: held
      .map((service) => ({
        Service: service.spec.Name,
        HasBackup: service.spec.Labels?.[REPOSITORY_LABEL] !== undefined,
        NeedsImages: needsImages(view, service.spec),
        Missing: missingData(view, service),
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
          "Repository, Password and Credentials: where the cluster's backups are now, if that may have changed",
          { type: "object" },
        ),
      },
      responses,
    },
    handler: async (c, context) => {
      const { deps } = context;
      const { Repository, Password, Credentials } = await readBody(c, prepareSchema);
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
        const set = {
          backup: { ...backup, repository, sealedKeys: sealClusterKeys(deps.vault, env) },
        };
        return [{ type: "update", table: "cluster", id, set }];
      };
      await proposeWithRetry(context, () =>
        deps.read((view) => [...mapNodes(view), ...relocate(view)]),
      );
      return c.json(await deps.read(describe));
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
      await proposeWithRetry(context, () =>
        deps.read((view) => {
          const unknown = withoutData.find((name) => !view.serviceByName(name));
          if (unknown !== undefined)
            throw new ClusterError("not-found", `service ${unknown} not found: give its full name`);
          return releaseServices(view, { withoutData, failed }, deps.nowMs());
        }),
      );
      return c.json(await deps.read(describe));
    },
  }),
];
