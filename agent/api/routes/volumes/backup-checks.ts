/** Routes that tell whether the backups would serve a recovery. */
import { checkOperation, isGuestIn } from "../../../../core/orchestrator/repository-checks.ts";
import { refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { REPOSITORY_LABEL, repositoryOf } from "../../../../core/objects/backup-labels.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { IDENTITY_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import { findScopedService } from "../../authz/stack-scope.ts";
import type { ApiContext } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import { startOperation } from "./start-operation.ts";
import { requireEnabled } from "./state-backup.ts";
import { listCoverage } from "./coverage.ts";

const responses = {
  200: "ID: the operation's ID",
  400: "There is no repository, or its check is already running",
};

export const BACKUP_CHECK_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/backup-coverage",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getBackupCoverage",
      summary:
        "List the writable mounts, the stored images and the cluster state, with their backups (managers only)",
      responses: {
        200: json("Each item's Kind, Name, Service, Slot, IsCovered, LastBackup and Notes", {
          type: "array",
        }),
      },
    },
    handler: async (c, { deps }) => c.json(await deps.read(listCoverage)),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/backups/:id/check",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "checkVolumeRepository",
      summary: "Start a check of a service's repository",
      responses: { ...responses, 404: "No such service" },
    },
    handler: async (c, context) => {
      const { spec } = await context.deps.read((view) => {
        const service = findScopedService(view, c.req.param("id"));
        if (!repositoryOf(service.spec.Labels) || !isGuestIn(view, service)) return service;
        throw refusal(
          `service ${service.spec.Name} has saved nothing in its repository yet: back it up first`,
        );
      });
      const repository = repositoryOf(spec.Labels);
      if (repository === undefined)
        throw refusal(
          `service ${spec.Name} has no label ${REPOSITORY_LABEL}: see "shoal help backups"`,
        );
      return c.json(await startCheck(context, repository, spec.Labels?.[STACK_LABEL]));
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/cluster-backup/check",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "checkClusterRepository",
      summary: "Start a check of the cluster state's repository",
      responses,
    },
    handler: async (c, context) => {
      const { backup } = await context.deps.read(requireEnabled);
      return c.json(await startCheck(context, backup.repository));
    },
  }),
];

async function startCheck(context: ApiContext, repository: string, stack?: string) {
  await context.deps.read((view) => requireLevel(view, IDENTITY_LEVEL, "checks of repositories"));
  const operation = checkOperation(newId(context.deps.random), repository, stack);
  return { ID: await startOperation(context, operation) };
}
