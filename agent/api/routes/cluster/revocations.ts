/**
 * Routes that revoke client certificates of the TLS API (../../../platform/revocation/DESIGN.md). They are for admins
 * only.
 */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import {
  needsEscapes,
  normalizeSerial,
  type Revocation,
  REVOCATIONS_MAX,
} from "../../../../core/objects/revocation.ts";
import {
  nodeLevel,
  PLAIN_NAMES_LEVEL,
  requireLevel,
  REVOCATION_LEVEL,
} from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { describeRevocation } from "../../../platform/revocation/describe.ts";
import { digestOf } from "../../../platform/revocation/local-list.ts";
import { readBody } from "../../../specs/request/body.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { currentCaller } from "../../request/caller.ts";
import { NAME_LENGTH_MAX, normalizeUserName } from "../../request/user-credential.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const PATH = "/shoal/v1/revocations";
/** An entry outlives its certificate by this long, because a host with a slow clock still accepts the certificate. */
const KEPT_AFTER_EXPIRY_MS = 7 * 86_400_000;
const SERIAL = /^[0-9a-f](?::?[0-9a-f]){0,63}$/i;

const requestSchema = z.strictObject({
  User: z
    .string()
    .min(1)
    .refine(
      (name) => Array.from(name).length <= NAME_LENGTH_MAX,
      `expected at most ${NAME_LENGTH_MAX} characters`,
    )
    .optional(),
  Serial: z.string().regex(SERIAL, "expected a hexadecimal serial number").optional(),
  ExpiresAt: z.iso.datetime().optional(),
});
export type RevocationRequest = z.input<typeof requestSchema>;

export type RevocationInfo = RevocationRequest & { RevokedAt: string; By?: string };
/** A node that may not enforce the current list. `IsConnected` means that it is expected to do so shortly. */
export type UnconfirmedNode = {
  ID: string;
  Hostname: string;
  Reason: string;
  IsConnected: boolean;
};
export type RevocationStatus = { Revocations: RevocationInfo[]; Unconfirmed: UnconfirmedNode[] };

export const REVOCATION_ROUTES = [
  route({
    method: "GET",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "listRevocations",
      summary: "List the revoked API certificates, and the nodes that have not confirmed the list",
      responses: {
        200: json(
          "Revocations: User, Serial, RevokedAt, ExpiresAt and By. Unconfirmed: ID, Hostname, Reason and IsConnected.",
        ),
      },
    },
    handler: async (c, { deps }) => {
      const { entries, names, outdated } = await deps.read((view) => {
        requireLevel(view, REVOCATION_LEVEL, "certificate revocation");
        const nodes = view.nodes().map((node) => [node.id, nodeName(node)] as const);
        const old = view.nodes().filter((node) => nodeLevel(node) < PLAIN_NAMES_LEVEL);
        return {
          entries: entriesOf(view),
          names: new Map(nodes),
          outdated: new Set(old.map(({ id }) => id)),
        };
      });
      const { nodes } = await deps.callLeader("revocations", {});
      const reports = new Map(nodes.map((node) => [node.nodeId, node]));
      const digest = digestOf(entries);
      const special = entries.find(({ user = "" }) => needsEscapes(user))?.user;
      const nameProblem =
        special &&
        `its version of shoal cannot match the name "${special}": upgrade it, or revoke the certificate with --file`;
      const Unconfirmed = [...names].flatMap(([ID, Hostname]): UnconfirmedNode[] => {
        const report = reports.get(ID) ?? {
          problem: "the node is not connected to the leader",
          digest: "",
          saveError: undefined,
        };
        const problem =
          report.problem ?? report.saveError ?? (outdated.has(ID) ? nameProblem : undefined);
        if (problem === undefined && report.digest === digest) return [];
        const Reason = problem ?? "the node has not received the list yet";
        return [{ ID, Hostname, Reason, IsConnected: problem === undefined }];
      });
      return c.json({ Revocations: entries.map(infoOf), Unconfirmed } satisfies RevocationStatus);
    },
  }),

  route({
    method: "POST",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "revokeCertificate",
      summary: "Revoke one API certificate, or all certificates issued to a user until now",
      requestBody: {
        required: true,
        ...json(
          "User, Serial (hexadecimal) or both. With Serial, ExpiresAt (RFC 3339, UTC) lets the entry be dropped after the certificate has expired",
          {
            type: "object",
            properties: Object.fromEntries(
              Object.keys(requestSchema.shape).map((name) => [name, { type: "string" }]),
            ),
          },
        ),
      },
      responses: { 200: json("The new entry"), 400: "The request is invalid, or the list is full" },
    },
    handler: async (c, context) => {
      const entry = entryOf(await readBody(c, requestSchema), context.deps.nowMs());
      await changeList(context, (entries) => ({
        entries: withEntry(entries, entry),
        subject: entry.user ?? entry.serial ?? "",
        text: `revoked ${describeRevocation(entry)}`,
      }));
      return c.json(infoOf(entry));
    },
  }),

  route({
    method: "DELETE",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "unrevokeCertificate",
      summary: "Undo a revocation",
      query: {
        serial: "Remove the entries for this serial number",
        user: "Without serial: remove the entry that revokes this user's certificates by name",
      },
      responses: { 200: json("The removed entries", { type: "array" }), 404: "No entry matches" },
    },
    handler: async (c, context) => {
      const [user, given] = [c.req.query("user"), c.req.query("serial")];
      if (!user && !given) throw new ClusterError("invalid-argument", "Specify a user or a serial");
      const serial = given ? normalizeSerial(given) : undefined;
      const matches = (entry: Revocation) =>
        entry.serial === serial &&
        (!user || [undefined, normalizeUserName(user)].includes(entry.user));
      let removed: Revocation[] = [];
      await changeList(context, (entries) => {
        removed = entries.filter(matches);
        const [first] = removed;
        if (!first) {
          const subject =
            serial === undefined
              ? `User "${user}" is not revoked by name`
              : `Certificate ${serial} is not revoked by its serial number`;
          throw new ClusterError("not-found", `${subject}: see shoal cert revoked`);
        }
        return {
          entries: entries.filter((entry) => !matches(entry)),
          subject: first.user ?? first.serial ?? "",
          text: `no longer revoked: ${removed.map(describeRevocation).join(", ")}`,
        };
      });
      return c.json(removed.map(infoOf));
    },
  }),
];

function entriesOf(view: ClusterView): Revocation[] {
  return view.cluster()?.revocations?.entries ?? [];
}

function actor(): { by?: string } {
  const by = currentCaller()?.name;
  return by === undefined ? {} : { by };
}

function entryOf({ User, Serial, ExpiresAt }: RevocationRequest, atMs: number): Revocation {
  if (Serial === undefined && (User === undefined || ExpiresAt !== undefined)) {
    throw new ClusterError("invalid-argument", "Specify User or Serial; ExpiresAt requires Serial");
  }
  return {
    ...(User === undefined ? {} : { user: normalizeUserName(User) }),
    ...(Serial === undefined ? {} : { serial: normalizeSerial(Serial) }),
    ...(ExpiresAt === undefined ? {} : { expiresAtMs: Date.parse(ExpiresAt) }),
    atMs,
    ...actor(),
  };
}

/** Adds an entry in place of an earlier one for the same certificates, and drops those of expired certificates. */
function withEntry(entries: readonly Revocation[], entry: Revocation): Revocation[] {
  const earlier = entries.find(
    ({ user, serial }) => user === entry.user && serial === entry.serial,
  );
  const kept = entries.filter(
    (other) =>
      other !== earlier && entry.atMs - (other.expiresAtMs ?? entry.atMs) < KEPT_AFTER_EXPIRY_MS,
  );
  if (kept.length >= REVOCATIONS_MAX) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot revoke ${describeRevocation(entry)}: the list is full (${REVOCATIONS_MAX} entries). Remove the entries of expired certificates with "shoal cert unrevoke", or replace the CA (shoal help security)`,
    );
  }
  // A manager with a slow clock must not shorten the period that an earlier entry covers.
  return [...kept, { ...entry, atMs: Math.max(entry.atMs, earlier?.atMs ?? 0) }];
}

function changeList(
  context: ApiContext,
  change: (entries: Revocation[]) => { entries: Revocation[]; subject: string; text: string },
): Promise<void> {
  return proposeWithRetry(context, () =>
    context.deps.read((view) => {
      requireLevel(view, REVOCATION_LEVEL, "certificate revocation");
      const { id = "", version = 0 } = view.cluster() ?? {};
      const { entries, ...description } = change(entriesOf(view));
      const lastChange = { ...description, atMs: context.deps.nowMs(), ...actor() };
      const set = { revocations: { entries, lastChange } };
      return { type: "update", table: "cluster", id, ifVersion: version, set } as const;
    }),
  );
}

function infoOf({ user, serial, atMs, expiresAtMs, by }: Revocation): RevocationInfo {
  return {
    ...(user === undefined ? {} : { User: user }),
    ...(serial === undefined ? {} : { Serial: serial }),
    RevokedAt: new Date(atMs).toISOString(),
    ...(expiresAtMs === undefined ? {} : { ExpiresAt: new Date(expiresAtMs).toISOString() }),
    ...(by === undefined ? {} : { By: by }),
  };
}
