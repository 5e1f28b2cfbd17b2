/** The server's part of the volume, secret, config, route and network pages. */
import { z } from "zod";
import { ClusterError, reasonOf, refusal } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { VOLUME_PREFIX } from "../../../../core/volumes/restore-advice.ts";
import type { ClusterBackupInfo } from "../../../specs/volumes.ts";
import type { ClusterApi } from "../../api-client.ts";
import {
  fetchCertificates,
  readIngress,
  requestCertificateRemoval,
  requestRenewal,
} from "../../ingress-api.ts";
import {
  fetchSnapshots,
  requestBackup,
  requestCancel,
  requestRestore,
  requestVolumeRemoval,
} from "../../volume-api.ts";
import type { ClusterBackup, ConfirmedSlot, ResourceAction } from "../messages/resources.ts";
import { action, type Area, nameField, parseBody } from "./area.ts";
import { describeConfig, listData, listNetworks, listPorts, readConfig } from "./resource-lists.ts";

const CLUSTER_BACKUP_PATH = "/shoal/v1/cluster-backup";

/** A name or ID that becomes part of a path, in which ".." would select another route. */
const refField = z.string().regex(/^\w[\w.-]{0,254}$/, "expected a name or ID");
const subjectField = z
  .string()
  .refine(
    (ref) =>
      refField.safeParse(ref.startsWith(VOLUME_PREFIX) ? ref.slice(VOLUME_PREFIX.length) : ref)
        .success,
    "expected the name of a service or volume",
  );
const confirmedField = z.array(z.object({ SnapshotID: refField, NodeID: refField }));
const kindField = z.enum(["secret", "config"]);
const snapshotFields = { subject: subjectField, isNew: z.enum(["true", "false"]).optional() };
const restoreFields = { subject: subjectField, snapshot: refField.optional() };

export const RESOURCES: Area<ResourceAction> = {
  routes: (pages, api) => {
    const get = <S extends z.ZodRawShape>(
      path: string,
      fields: S,
      read: (query: z.output<z.ZodObject<S>>) => Promise<unknown>,
    ) => {
      const schema = z.object(fields);
      pages.get(path, async (c) =>
        c.json((await read(parseBody(schema, c.req.query()))) as object),
      );
    };
    get("/volumes", { name: refField.optional() }, ({ name }) =>
      readRecent(
        api,
        `/shoal/v1/volumes${name === undefined ? "" : `?name=${name}`}`,
        "list the volumes of all nodes",
      ),
    );
    get("/operations", {}, () =>
      readRecent(api, "/shoal/v1/operations", "run backups, restores and moves"),
    );
    get("/backups", {}, () => readRecent(api, "/shoal/v1/backups", "back up volumes"));
    get("/backups/cluster", {}, () => readClusterBackup(api));
    get("/backups/snapshots", snapshotFields, ({ subject, isNew }) =>
      fetchSnapshots(api, subject).catch((error: unknown) => {
        // The first backup creates the repository. After that, a missing repository is an error.
        if (isNew === "true" && reasonOf(error).includes(PEER_ERROR_TEXTS.noRepository)) return [];
        throw error;
      }),
    );
    get("/backups/restore-plan", restoreFields, async ({ subject, snapshot }) => {
      const body = { Snapshot: snapshot, DryRun: true };
      return (await requestRestore(api, subject, body)).Plan;
    });
    get("/data", { kind: kindField }, ({ kind }) => listData(api, kind));
    get("/data/config", { id: refField }, async ({ id }) =>
      describeConfig(await readConfig(api, id)),
    );
    pages.get("/data/config/file", async (c) => {
      const { name, data } = await readConfig(api, parseBody(refField, c.req.query("id")));
      return c.body(new Uint8Array(data), 200, {
        "Content-Type": "application/octet-stream",
        "Content-Disposition": `attachment; filename="${encodeURIComponent(name)}"`,
      });
    });
    get("/ingress", {}, () => readIngress(api));
    get("/ingress/certificates", {}, () => fetchCertificates(api));
    get("/net/networks", {}, () => listNetworks(api));
    get("/net/ports", {}, () => listPorts(api));
    get("/net/use", {}, () => api.json("/shoal/v1/net/use"));
    get("/net/doctor", {}, () => api.json("/shoal/v1/net/doctor"));
  },
  actions: {
    "back-up": action(
      { subject: subjectField, isForced: z.boolean().optional() },
      async (api, { subject, isForced }) => ({
        id: await requestBackup(api, subject, { Slot: undefined, Force: isForced }),
      }),
    ),
    "back-up-cluster": action({}, async (api) => {
      await api.json(`${CLUSTER_BACKUP_PATH}/run`, { method: "POST" });
    }),
    // The node is that of the confirmed plan, so that the restore fails instead of choosing another one.
    restore: action(
      {
        ...restoreFields,
        node: refField.optional(),
        newVolume: nameField.optional(),
        confirmed: confirmedField.optional(),
      },
      async (api, { subject, snapshot, node, newVolume, confirmed }) => {
        if (confirmed) await requireSamePlan(api, subject, confirmed);
        const body = { Snapshot: snapshot, Node: node, As: newVolume };
        return { id: (await requestRestore(api, subject, body)).ID };
      },
    ),
    "cancel-operation": action({ id: refField }, (api, { id }) => requestCancel(api, id)),
    "remove-volume": action(
      { name: nameField, node: refField, isForced: z.boolean() },
      async (api, { name, node, isForced }) => ({
        id: await requestVolumeRemoval(api, name, { node, force: isForced }),
      }),
    ),
    "create-data": action(
      { kind: kindField, name: nameField, stack: nameField.optional(), base64: z.string() },
      async (api, { kind, name, stack, base64 }) => {
        const Labels = stack === undefined ? {} : { [STACK_LABEL]: stack };
        await api.json(`/${kind}s/create`, {
          method: "POST",
          body: { Name: name, Labels, Data: base64 },
        });
      },
    ),
    "remove-data": action({ kind: kindField, id: refField }, async (api, { kind, id }) => {
      await api.json(`/${kind}s/${id}`, { method: "DELETE" });
    }),
    "renew-certificate": action({ hostname: nameField }, (api, { hostname }) =>
      requestRenewal(api, hostname),
    ),
    "remove-certificate": action(
      { name: nameField, isForced: z.boolean() },
      (api, { name, isForced }) => requestCertificateRemoval(api, name, isForced),
    ),
    "remove-network": action({ id: refField }, async (api, { id }) => {
      await api.json(`/networks/${id}`, { method: "DELETE" });
    }),
  },
};

/** Naming the confirmed snapshots instead would skip the checks that only a restore of the latest ones has. */
async function requireSamePlan(api: ClusterApi, subject: string, confirmed: ConfirmedSlot[]) {
  const { Plan } = await requestRestore(api, subject, { DryRun: true });
  const key = (slots: ConfirmedSlot[]) => slots.map((it) => `${it.SnapshotID} ${it.NodeID}`).join();
  if (key(Plan?.Slots ?? []) === key(confirmed)) return;
  throw refusal(
    "The snapshots or nodes of this restore have changed. Check the new plan, and confirm again",
  );
}

const statusOf = (error: unknown) =>
  error instanceof ClusterError ? error.details?.["status"] : undefined;

/** Reads a route that version 0.2.0 lacks. */
async function readRecent(api: ClusterApi, path: string, ability: string): Promise<unknown> {
  try {
    return await api.json(path);
  } catch (cause) {
    if (statusOf(cause) !== 404) throw cause;
    const message = `The agent at ${api.name} is too old to ${ability}. Upgrade the cluster (shoal help upgrade)`;
    throw new ClusterError("failed-precondition", message, { cause });
  }
}

async function readClusterBackup(api: ClusterApi): Promise<ClusterBackup> {
  try {
    return { settings: (await api.json(CLUSTER_BACKUP_PATH)) as ClusterBackupInfo };
  } catch (error) {
    if (statusOf(error) === 400) return {};
    throw error;
  }
}
