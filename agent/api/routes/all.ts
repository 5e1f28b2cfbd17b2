/**
 * The list of all routes that have a handler. The agent imports this module on first use, because loading it takes
 * several megabytes of memory.
 */
import { ALERT_ROUTES } from "./monitoring/alerts.ts";
import { ATTACH_ROUTES } from "./docker/attach.ts";
import { BACKUP_CHECK_ROUTES } from "./volumes/backup-checks.ts";
import { BACKUP_ROUTES } from "./volumes/backups.ts";
import { BUILD_ROUTE } from "./images/builds.ts";
import { RECOVERY_ROUTES } from "./cluster/recovery.ts";
import { BACKUP_PROOF_ROUTES } from "./volumes/backup-proofs.ts";
import { CLUSTER_BACKUP_ROUTES } from "./volumes/state-backup.ts";
import { CONTAINER_LIST_ROUTES } from "./docker/container-list.ts";
import { SECRET_AND_CONFIG_ROUTES } from "./docker/data-objects.ts";
import { EVENT_LOG_ROUTES } from "./monitoring/event-log.ts";
import { EVENT_ROUTES } from "./docker/events.ts";
import { IMAGE_ROUTES } from "./images/images.ts";
import { INGRESS_ROUTES } from "./ingress/ingress.ts";
import { INGRESS_CERTIFICATE_ROUTES } from "./ingress/ingress-certificates.ts";
import { INGRESS_ZONE_ROUTES } from "./ingress/ingress-zones.ts";
import { IMPORT_ROUTES } from "./import/import.ts";
import { JOB_RUNS_ROUTE } from "./monitoring/job-runs.ts";
import { LOG_ROUTES } from "./monitoring/logs.ts";
import { MAINTENANCE_ROUTES } from "./maintenance/maintenance.ts";
import { NETWORK_ROUTES } from "./docker/networks.ts";
import { NODE_ROUTES } from "./docker/nodes.ts";
import { NOTIFICATION_ROUTES } from "./monitoring/notifications.ts";
import { ONE_OFF_ROUTES } from "./deploy/one-off.ts";
import { OPERATION_ROUTES } from "./cluster/operations.ts";
import { OVERVIEW_ROUTES } from "./monitoring/overview.ts";
import { POOL_ROUTES } from "./volumes/pools.ts";
import { RESUME_NODES_ROUTE } from "./maintenance/resume-nodes.ts";
import { REVOCATION_ROUTES } from "./cluster/revocations.ts";
import { SERVICE_ROUTES } from "./docker/services.ts";
import { SHOAL_ROUTES } from "./cluster/shoal.ts";
import { SLOT_ROUTES } from "./volumes/slots.ts";
import { STACK_PROMOTE_ROUTES } from "./deploy/stack-promote.ts";
import { STACK_ROUTES } from "./deploy/stacks.ts";
import { TASK_ROUTES } from "./docker/tasks.ts";
import { UPGRADE_ROUTES } from "./cluster/upgrade.ts";
import { USAGE_ROUTES } from "./monitoring/usage.ts";
import { VOLUME_INVENTORY_ROUTES } from "./volumes/volume-inventory.ts";
import { VOLUME_MOVE_ROUTES } from "./volumes/volume-moves.ts";
import { VOLUME_ROUTES } from "./docker/volumes.ts";
import { buildOpenApi } from "./common/openapi.ts";
import { route, type ServedRoute } from "./common/route.ts";
import { STARTUP_ROUTES } from "./startup.ts";

export const ALL_ROUTES: readonly ServedRoute[] = [
  ...STARTUP_ROUTES,
  ...ALERT_ROUTES,
  ...ATTACH_ROUTES,
  ...BACKUP_CHECK_ROUTES,
  ...BACKUP_ROUTES,
  BUILD_ROUTE,
  ...BACKUP_PROOF_ROUTES,
  ...CLUSTER_BACKUP_ROUTES,
  ...RECOVERY_ROUTES,
  ...CONTAINER_LIST_ROUTES,
  ...SECRET_AND_CONFIG_ROUTES,
  ...EVENT_LOG_ROUTES,
  ...EVENT_ROUTES,
  ...IMAGE_ROUTES,
  ...INGRESS_ROUTES,
  ...INGRESS_CERTIFICATE_ROUTES,
  ...INGRESS_ZONE_ROUTES,
  ...IMPORT_ROUTES,
  JOB_RUNS_ROUTE,
  ...LOG_ROUTES,
  ...MAINTENANCE_ROUTES,
  ...NETWORK_ROUTES,
  ...NODE_ROUTES,
  ...NOTIFICATION_ROUTES,
  ...ONE_OFF_ROUTES,
  ...OPERATION_ROUTES,
  ...OVERVIEW_ROUTES,
  ...POOL_ROUTES,
  RESUME_NODES_ROUTE,
  ...REVOCATION_ROUTES,
  ...SERVICE_ROUTES,
  ...SHOAL_ROUTES,
  ...SLOT_ROUTES,
  ...STACK_ROUTES,
  ...STACK_PROMOTE_ROUTES,
  ...TASK_ROUTES,
  ...UPGRADE_ROUTES,
  ...USAGE_ROUTES,
  ...VOLUME_INVENTORY_ROUTES,
  ...VOLUME_ROUTES,
  ...VOLUME_MOVE_ROUTES,
  route({
    method: "GET",
    path: "/shoal/v1/openapi.json",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getOpenapi",
      summary: "Get this document",
      responses: { 200: "An OpenAPI 3.1 document" },
    },
    handler: (c) => c.json(buildOpenApi(ALL_ROUTES)),
  }),
];
