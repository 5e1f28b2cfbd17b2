/** Routes that back up and restore the volumes of a service with `shoal.backup.*` labels. */
import { z } from "zod";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { volumeBackupOperation } from "../../../../core/orchestrator/scheduled-backups.ts";
import { replicasWithData } from "../../../../core/backups/slots.ts";
import { listedSnapshot } from "../../../../net/rpc/backup-schemas.ts";
import { planRestore, restoreOperation } from "../../../features/volumes/backups/restore-plan.ts";
import { isAtLeast, isLimited, roleDeniedMessage } from "../../../specs/access.ts";
import { readBody } from "../../../specs/request/body.ts";
import { currentCaller } from "../../request/caller.ts";
import { listBackups, previewRestore } from "./backup-reports.ts";
import { describeSnapshot } from "./backup-snapshots.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import { LISTED_MAX, type RestoreResponse } from "../../../specs/volumes.ts";
import {
  findSubject,
  readRequest,
  readSubject,
  requireOwnVolumes,
  snapshotChoice,
  text,
} from "./backup-subject.ts";
import { startOperation } from "./start-operation.ts";

const backupSchema = z.strictObject({ Slot: text, Force: z.boolean().default(false) });
const restoreSchema = snapshotChoice.extend({
  Force: z.boolean().default(false),
  As: text,
  LostOnly: z.boolean().default(false),
  DryRun: z.boolean().default(false),
  Listed: z.array(listedSnapshot).max(LISTED_MAX).optional(),
});

export const BACKUP_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/backups",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listBackups",
      summary: "List the services that have backup labels (managers only)",
      responses: {
        200: json(
          "Each service's Repository, Schedule, Keep, Mode, Volumes, NextRun, LastSuccess and LastFailure",
          { type: "array" },
        ),
      },
    },
    handler: async (c, { deps }) => c.json(await deps.read(listBackups)),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/backups/:id",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "backUpVolumes",
      summary:
        "Start a backup of a service's volumes. The path names the service or one of its volumes",
      requestBody: {
        required: true,
        ...json(
          "Slot: back up only this slot. Force: accept a new volume or another slot's copy although the repository has snapshots of the slot's earlier data",
          {
            type: "object",
            properties: { Slot: { type: "string" }, Force: { type: "boolean", default: false } },
          },
        ),
      },
      responses: {
        200: "ID: the operation's ID",
        400: "The service has no backup labels, or a backup is already running",
        404: "No such service, volume or slot",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const { Slot, Force } = await readBody(c, backupSchema);
      const operation = await deps.read((view) => {
        const { service, policy, slotKey } = findSubject(view, c.req.param("id"));
        const only = Slot ?? slotKey;
        const keys = replicasWithData(view, service).map(({ key }) => key);
        if (only !== undefined && !keys.includes(only)) {
          throw new ClusterError(
            "not-found",
            `service ${service.spec.Name} has no slot ${only}: its slots are ${keys.join(", ")}`,
          );
        }
        return volumeBackupOperation(newId(deps.random), service, policy, {
          ...(only === undefined ? {} : { only }),
          ...(Force ? { isForced: true } : {}),
        });
      });
      return c.json({ ID: await startOperation(context, operation) });
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/backups/:id/snapshots",
    role: "look",
    scope: "object",
    openapi: {
      operationId: "listVolumeSnapshots",
      summary: "List the snapshots of a service or volume, oldest first (managers only)",
      query: { node: "The node that reads the repository" },
      responses: {
        200: "Each snapshot's ID, time, kind, slot, node and volumes",
        400: "The service has no backup labels, or the repository cannot be read",
        404: "No such service or volume",
      },
    },
    handler: async (c, context) => {
      const [caller, nodeRef] = [currentCaller(), c.req.query("node")];
      // The node receives the repository's password, so only a user who could deploy a task there may choose it.
      if (nodeRef && caller && !isAtLeast(caller.access, "steer")) {
        throw new ClusterError(
          "forbidden",
          roleDeniedMessage(caller, "choosing the node that reads a repository", "steer"),
        );
      }
      const { volume, snapshots } = await readSubject(context, c.req.param("id"), nodeRef);
      const all = snapshots.map(describeSnapshot);
      return c.json(all.filter(({ Volumes }) => volume === undefined || Volumes.includes(volume)));
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/backups/:id/restore",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "restoreVolumes",
      summary: "Start a restore of a service's volumes, or of one volume",
      requestBody: {
        required: true,
        ...json(
          "Snapshot: ID or prefix (default: each slot's latest). Slot: restore only this slot. Node: restore on this node. As: restore into a new volume with this name. LostOnly: restore only the slots whose data is lost. DryRun: change nothing, and return the plan. Load: the command that loads a dump (default: the label shoal.backup.load). Force: let a dump replace several volumes. Listed: in a recovery, the snapshots that an administrator has just listed, for use instead of a new listing",
          {
            type: "object",
            properties: {
              Snapshot: { type: "string" },
              Slot: { type: "string" },
              Node: { type: "string" },
              As: { type: "string" },
              Load: { type: "string" },
              Force: { type: "boolean", default: false },
              LostOnly: { type: "boolean", default: false },
              DryRun: { type: "boolean", default: false },
              Listed: { type: "array" },
            },
          },
        ),
      },
      responses: {
        200: "ID: the operation's ID, unless there is nothing to restore. Problems: the lost slots that cannot be restored. Unsaved: those of them that mean that no snapshot has the data. Plan, for a dry run: the volumes that would be written, and the tasks that would stop",
        400: "The restore is impossible; the message says why",
        404: "No such service, volume, node or snapshot",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const body = await readBody(c, restoreSchema);
      const { As: newVolume, LostOnly: isLostOnly } = body;
      if (
        isLostOnly &&
        [body.Snapshot, body.Node, newVolume].some((value) => value !== undefined)
      ) {
        throw invalid("LostOnly cannot be combined with Snapshot, Node or As");
      }
      const caller = currentCaller();
      // Only an administrator may change the record of the recovery.
      const isRecovery = isLostOnly && !body.DryRun && !(caller && isLimited(caller));
      if (body.Listed && !isRecovery)
        throw invalid(
          "Listed requires LostOnly and an administrator, and cannot be combined with DryRun",
        );
      const recovery = isRecovery ? { listed: body.Listed } : undefined;
      const request = {
        ...(await readRequest(context, c.req.param("id"), body, recovery)),
        newVolume,
        isLostOnly,
        isForced: body.Force,
      };
      const {
        slots,
        problems: Problems,
        unsaved,
      } = await deps.read((view) => planRestore(view, request));
      if (!isLostOnly && (body.Load ?? (body.Force || undefined)) && !slots.some((it) => it.isDump))
        throw invalid("--load and --force apply only if a dump is loaded: remove them");
      if (newVolume === undefined) await deps.read((view) => requireOwnVolumes(view, slots));
      if (body.DryRun) {
        const Plan = await deps.read((view) => previewRestore(view, request.service.id, slots));
        return c.json({ Plan, Problems } satisfies RestoreResponse);
      }
      const gaps = { Problems, ...(unsaved && { Unsaved: unsaved }) };
      if (slots.length === 0) return c.json(gaps satisfies RestoreResponse);
      const ID = await startOperation(
        context,
        restoreOperation(newId(deps.random), request, slots),
      );
      return c.json({ ID, ...gaps } satisfies RestoreResponse);
    },
  }),
];
