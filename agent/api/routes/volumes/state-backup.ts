/** Routes that configure and run backups of the cluster state to a restic repository. They are for admins only. */
import { z } from "zod";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { parseBackupSettings } from "../../../../core/objects/backup-labels.ts";
import type { ClusterBackup } from "../../../../core/objects/backup.ts";
import type { Cluster } from "../../../../core/objects/cluster.ts";
import { clusterBackupOperation } from "../../../../core/orchestrator/scheduled-backups.ts";
import { IDENTITY_LEVEL, requireLevel, VOLUMES_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  ACCESS_LEVEL,
  clusterAccess,
  newAccessFeature,
  repositoryEnv,
  requireBackupImage,
  sealClusterKeys,
} from "../../../features/volumes/backups/access.ts";
import { availableCopies } from "../../../specs/images/retention.ts";
import { requireSchedule } from "../../../specs/validate/new-labels.ts";
import { clusterTags } from "../../../features/volumes/backups/cluster-state.ts";
import { isSelected } from "../../../features/volumes/backups/former-names.ts";
import { CLUSTER_TAGS } from "../../../features/volumes/backups/snapshot-tags.ts";
import { FORMER_NAMES_MAX } from "../../../../net/rpc/backup-schemas.ts";
import { refuseInRehearsal, requireBackupNode } from "../../../features/volumes/backups/steps.ts";
import { readBody } from "../../../specs/request/body.ts";
import { describeSnapshot, readSnapshots } from "./backup-snapshots.ts";
import { startOperation } from "./start-operation.ts";
import { propose } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import type { ClusterBackupInfo } from "../../../specs/volumes.ts";

const PATH = "/shoal/v1/cluster-backup";
const NOT_ENABLED = { 400: "Backups of the cluster state are not enabled" };

const optional = z.string().optional();
const settingsSchema = z.strictObject({
  Repository: z.string(),
  Password: z.string(),
  Credentials: optional,
  Schedule: optional,
  Timezone: optional,
  Keep: optional,
  Image: optional,
  Timeout: optional,
  CheckInterval: optional,
});

export const CLUSTER_BACKUP_ROUTES = [
  route({
    method: "PUT",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "enableClusterBackup",
      summary:
        "Set the repository and schedule for backups of the cluster state, replacing earlier settings",
      requestBody: {
        required: true,
        ...json(
          "Password and Credentials are the contents of the files. The other fields have the syntax of the shoal.backup labels",
          {
            type: "object",
            required: ["Repository", "Password"],
            properties: Object.fromEntries(
              Object.keys(settingsSchema.shape).map((name) => [name, { type: "string" }]),
            ),
          },
        ),
      },
      responses: { 200: "The settings were stored", 400: "A setting is invalid" },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const body = await readBody(c, settingsSchema);
      const settings = requireSettings({
        repository: body.Repository,
        schedule: body.Schedule,
        timezone: body.Timezone,
        keep: body.Keep,
        image: body.Image,
        timeout: body.Timeout,
        "check-interval": body.CheckInterval,
      });
      const env = repositoryEnv(settings.repository, body.Password, body.Credentials);
      const { id, image } = await deps.read((view) => {
        requireLevel(view, VOLUMES_LEVEL, "scheduled backups");
        if (body.CheckInterval) requireLevel(view, IDENTITY_LEVEL, "--check-interval");
        refuseInRehearsal(view, "cluster-backup");
        requireSchedule(view, settings.schedule);
        // The image receives the CA key, and a deployer could move its tag or push one with the default's name.
        const pinned =
          body.Image === undefined ? {} : { image: requireBackupImage(view, body.Image) };
        const access = { ...settings, env, ...pinned };
        const feature = newAccessFeature(access);
        if (feature !== undefined) requireLevel(view, ACCESS_LEVEL, feature);
        return { id: view.cluster()?.id ?? "", image: access.image };
      });
      const backup: ClusterBackup = {
        ...settings,
        image,
        sealedKeys: sealClusterKeys(deps.vault, env),
        isNew: true,
      };
      await propose(context, [{ type: "update", table: "cluster", id, set: { backup } }]);
      return c.body(null, 200);
    },
  }),

  route({
    method: "GET",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "getClusterBackup",
      summary:
        "Get the settings for backups of the cluster state, without the password and credentials",
      responses: {
        200: "The repository, schedule, retention, image and time of the next run",
        ...NOT_ENABLED,
      },
    },
    handler: async (c, { deps }) => {
      const { backup, backupTimer } = await deps.read(requireEnabled);
      return c.json({
        Repository: backup.repository,
        ...(backup.schedule === undefined ? {} : { Schedule: backup.schedule }),
        Timezone: backup.timezone,
        Keep: backup.keep,
        Image: backup.image,
        ...(backupTimer ? { NextRun: new Date(backupTimer.dueAtMs).toISOString() } : {}),
      } satisfies ClusterBackupInfo);
    },
  }),

  route({
    method: "DELETE",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "disableClusterBackup",
      summary: "Stop backing up the cluster state. The repository is kept",
      responses: { 200: "The settings were removed", ...NOT_ENABLED },
    },
    handler: async (c, context) => {
      const { id } = await context.deps.read(requireEnabled);
      await propose(context, [
        { type: "update", table: "cluster", id, set: {}, unset: ["backup", "backupTimer"] },
      ]);
      return c.body(null, 200);
    },
  }),

  route({
    method: "POST",
    path: `${PATH}/run`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "runClusterBackup",
      summary: "Start a backup of the cluster state",
      responses: { 200: "ID: the operation's ID", ...NOT_ENABLED },
    },
    handler: async (c, context) => {
      await context.deps.read(requireEnabled);
      return c.json({
        ID: await startOperation(context, clusterBackupOperation(newId(context.deps.random))),
      });
    },
  }),

  route({
    method: "POST",
    path: `${PATH}/restore-images`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "restoreImages",
      summary: "Start to restore the stored images that no available node has from the repository",
      requestBody: {
        required: true,
        ...json("Image is the restic image to use instead of the configured one", {
          type: "object",
          properties: { Image: { type: "string" } },
        }),
      },
      responses: { 200: "ID: the operation's ID, unless no image is lost", ...NOT_ENABLED },
    },
    handler: async (c, context) => {
      const { Image: image } = await readBody(c, z.strictObject({ Image: optional }));
      const isNeeded = await context.deps.read((view) => {
        requireSettings({ repository: requireEnabled(view).backup.repository, image });
        requireLevel(view, IDENTITY_LEVEL, "the restore of images");
        return view.images().some((it) => availableCopies(view, it).length === 0);
      });
      if (!isNeeded) return c.json({});
      const ID = await startOperation(context, {
        id: newId(context.deps.random),
        details: { kind: "image-restore", ...(image === undefined ? {} : { image }) },
        title: "restore the lost images",
        state: "running",
        message: "Starting",
        locks: ["image-restore"],
        fenced: [],
      });
      return c.json({ ID });
    },
  }),

  route({
    method: "GET",
    path: `${PATH}/snapshots`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "listClusterSnapshots",
      summary: "List the snapshots of the cluster state, oldest first",
      responses: {
        200: "Each snapshot's ID and time, and IsInherited if it is of a cluster from which this one was recovered",
        ...NOT_ENABLED,
      },
    },
    handler: async (c, { deps }) => {
      const cluster = await deps.read(requireEnabled);
      // The leader writes the snapshots, and the repository's password must not reach a worker.
      const { leaderId = "" } = await deps.clusterStatus();
      const leader = await deps.read((view) => requireBackupNode(view, leaderId));
      const alternatives = (cluster.recovery?.ancestorIds ?? [])
        .slice(-FORMER_NAMES_MAX)
        .map((id) => [...CLUSTER_TAGS, `cluster=${id}`]);
      const tags = clusterTags(cluster);
      const snapshots = await readSnapshots(
        deps,
        [leader],
        clusterAccess(deps.vault, cluster.backup),
        { tags, ...(alternatives.length > 0 && { alternatives }) },
      );
      return c.json(
        snapshots.map((it) => ({
          ...describeSnapshot(it),
          ...(!isSelected({ tags }, it) && { IsInherited: true }),
        })),
      );
    },
  }),
];

function requireSettings(values: Record<string, string | undefined>) {
  const settings = parseBackupSettings(
    (name) => values[name],
    (name) => `--${name}`,
  );
  if (typeof settings === "string") throw new ClusterError("invalid-argument", settings);
  return settings;
}

/** @throws {ClusterError} unless backups of the cluster state are enabled. */
export function requireEnabled(view: ClusterView): Cluster & { backup: ClusterBackup } {
  const cluster = view.cluster();
  if (cluster?.backup) return { ...cluster, backup: cluster.backup };
  throw refusal('backups of the cluster state are not enabled: run "shoal cluster-backup enable"');
}
