/** Routes that use a snapshot without changing the service: verifying it, and reading its dump. */
import { ClusterError, invalid, reasonOf, refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { serviceAccess } from "../../../features/volumes/backups/access.ts";
import { isDump } from "../../../features/volumes/backups/snapshot-tags.ts";
import { usesRepository } from "../../../features/volumes/backups/steps.ts";
import { unreadableText } from "../../../features/volumes/backups/unreadable.ts";
import { chooseSnapshots, verifyOperation } from "../../../features/volumes/backups/verify.ts";
import { readBody } from "../../../specs/request/body.ts";
import { DUMP_SIZE_HEADER } from "../../../specs/volumes.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import { noteDamage } from "./backup-snapshots.ts";
import { readRequest, verifySchema } from "./backup-subject.ts";
import { startOperation } from "./start-operation.ts";

const DUMPS_MAX = 4;
let dumpCount = 0;

const dumpSchema = verifySchema.pick({ Snapshot: true, Slot: true });
const bodyOf = (description: string, { shape }: { shape: object }) => ({
  required: true,
  ...json(description, {
    type: "object",
    properties: Object.fromEntries(Object.keys(shape).map((name) => [name, { type: "string" }])),
  }),
});
const ERRORS = {
  400: "The snapshot cannot be used; the message says why",
  404: "No such service, volume, node or snapshot",
};

/** Reading a dump takes no lock, so a backup's retention may delete or repack its data meanwhile. */
const mayHavePruned = (view: ClusterView, repository: string, sinceMs: number) =>
  view
    .operations()
    .some(
      ({ details, state, updatedAtMs }) =>
        ["backup", "cluster-backup"].includes(details.kind) &&
        usesRepository(view, details, repository) &&
        (state === "running" || updatedAtMs >= sinceMs),
    );

export const BACKUP_PROOF_ROUTES = [
  route({
    method: "POST",
    path: "/shoal/v1/backups/:id/verify",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "verifySnapshots",
      summary: "Start a temporary, isolated copy of a service from each slot's snapshot",
      requestBody: bodyOf(
        "Snapshot, Slot, Node and Load: as for a restore. Check: a shell command that has to succeed in the copy",
        verifySchema,
      ),
      responses: { 200: "ID: the operation's ID", ...ERRORS },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const body = await readBody(c, verifySchema);
      const request = {
        ...(await readRequest(context, c.req.param("id"), body)),
        check: body.Check,
      };
      const operation = await deps.read((view) => {
        if (body.Load && !chooseSnapshots(view, request).some((it) => isDump(it.snapshot)))
          throw invalid("--load applies only to a dump: remove it");
        return verifyOperation(view, newId(deps.random), request);
      });
      return c.json({ ID: await startOperation(context, operation) });
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/backups/:id/dump",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "readDump",
      summary: "Read a saved dump. This manager opens the repository",
      requestBody: bodyOf("Snapshot and Slot: as for a restore", dumpSchema),
      responses: { 200: `The dump, whose length is in ${DUMP_SIZE_HEADER}`, ...ERRORS },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const startMs = deps.nowMs();
      const request = await readRequest(context, c.req.param("id"), await readBody(c, dumpSchema));
      const { service, policy } = request;
      const [chosen, other] = await deps.read((view) => chooseSnapshots(view, request));
      if (!chosen || other)
        throw refusal(`service ${service.spec.Name} has several slots: choose one with --slot`);
      const { id } = chosen.snapshot;
      if (!isDump(chosen.snapshot))
        throw refusal(`snapshot ${shortId(id)} has files, not a dump: restore it with --as`);
      const access = await deps.read((view) => serviceAccess(view, deps.vault, service, policy));
      const { resticOptions } = await import("../../../features/volumes/backups/jobs.ts");
      const { findDump, readDump } = await import("../../../features/volumes/backups/load.ts");
      const { withRestic } = await import("../../../features/volumes/backups/restic.ts");
      const { provideStoredImage } = await import("../../../features/volumes/backups/container.ts");
      await provideStoredImage(deps.engineSocket, access.image, async (it) =>
        (await deps.images()).load(it),
      );
      if (dumpCount >= DUMPS_MAX)
        throw new ClusterError(
          "busy",
          `this manager is reading ${DUMPS_MAX} dumps: try again later`,
        );
      const signal = AbortSignal.any([c.req.raw.signal, AbortSignal.timeout(policy.timeoutMs)]);
      const node = { socketPath: deps.engineSocket, nodeId: "dump", signal };
      const options = { ...resticOptions(node, access, newId(deps.random)), canWrite: false };
      const { readable, writable } = new TransformStream<Uint8Array, Uint8Array>();
      const writer = writable.getWriter();
      const opened = Promise.withResolvers<number>();
      dumpCount += 1;
      // The client sees a later failure in the length.
      void withRestic(options, async (restic) => {
        const dump = await findDump(restic, id);
        opened.resolve(dump.size);
        await readDump(restic, dump, (bytes) => writer.write(bytes.slice()));
      })
        .catch(async (error: unknown) => {
          const isExcused = await deps
            .read((view) => mayHavePruned(view, policy.repository, startMs))
            .catch(() => true);
          if (!isExcused) await noteDamage(deps, policy.repository, unreadableText(error));
          opened.reject(refusal(`this manager cannot read the dump: ${reasonOf(error)}`));
        })
        .finally(() => {
          dumpCount -= 1;
          writer.close().catch(() => undefined);
        });
      c.header(DUMP_SIZE_HEADER, `${await opened.promise}`);
      c.header("Content-Type", "application/octet-stream");
      c.header("Cache-Control", "no-store");
      return c.body(readable);
    },
  }),
];
