/** Validates and plans an admin's changes to the destinations. */
import { z } from "zod";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import type { Destination } from "../../../../core/objects/notification.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import type { Random } from "../../../../core/random.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import {
  DESTINATION_TYPES,
  type DestinationInfo,
  type DestinationRequest,
} from "../../../specs/notifications.ts";
import { parseBody } from "../../../specs/request/body.ts";
import { type Endpoint, openEndpoint, parseEndpoint, sealEndpoint } from "./endpoint.ts";

export const DESTINATIONS_MAX = 20;
const HEARTBEAT_SECONDS = 60;
const INTERVAL_RANGE = "expected 10 seconds to 24 hours";

const requestSchema = z.strictObject({
  type: z.enum(DESTINATION_TYPES),
  url: z.string().max(4_096),
  token: z.string().max(8_000).exactOptional(),
  headers: z.record(z.string(), z.string()).exactOptional(),
  ca: z.string().max(65_536).exactOptional(),
  minSeverity: z.enum(["critical", "warning"]).exactOptional(),
  stacks: z
    .array(z.string().regex(/^[\w.-]{1,255}$/, "expected the name of a stack"))
    .min(1)
    .max(100)
    .exactOptional(),
  intervalSeconds: z.int().min(10, INTERVAL_RANGE).max(86_400, INTERVAL_RANGE).exactOptional(),
}) satisfies z.ZodType<DestinationRequest>;

export type ParsedDestination = Pick<Destination, "name" | "type" | "settings"> & {
  endpoint: Endpoint;
};

/** @throws {ClusterError} with code `invalid-argument`. */
export function parseDestination(name: string, body: string): ParsedDestination {
  // The name is not quoted, because a URL is easily given in its place.
  if (!/^[a-z0-9][\w.-]{0,62}$/i.test(name))
    throw invalid("Invalid destination name: expected up to 63 letters, digits and . _ -");
  // The parser's own message can quote a part of the body.
  if (parseJson(body) === undefined) throw invalid("The request body is not valid JSON");
  const request = parseBody(body, requestSchema);
  const { type, minSeverity, stacks, intervalSeconds } = request;
  if (type === "heartbeat" && (minSeverity !== undefined || stacks !== undefined))
    throw invalid("A heartbeat sends no alerts, so it takes no minimum severity and no stacks");
  if (type !== "heartbeat" && intervalSeconds !== undefined)
    throw invalid(`Only a heartbeat has an interval, and the type is ${type}`);
  const settings =
    type === "heartbeat"
      ? { intervalSeconds: intervalSeconds ?? HEARTBEAT_SECONDS }
      : { minSeverity: minSeverity ?? "warning", ...(stacks && { stacks: [...new Set(stacks)] }) };
  return { name, type, settings, endpoint: parseEndpoint(request) };
}

/**
 * Adds or replaces a destination. If the receiver stays the same, the record of its firing alerts is kept, so that it
 * gets their resolved messages. Another receiver starts with an empty record, and gets the alerts that are firing.
 */
export function planDestination(
  view: ClusterView,
  { name, type, settings, endpoint }: ParsedDestination,
  { vault, random }: { vault: Pick<Vault, "seal" | "open">; random: Random },
): StoreAction[] {
  const all = view.destinations();
  const old = all.find((other) => other.name === name);
  if (!old && all.length >= DESTINATIONS_MAX) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot add destination ${name}: the cluster has reached its limit of ${DESTINATIONS_MAX}. Remove one with "shoal alerts destination rm"`,
    );
  }
  if (old?.type === type && openEndpoint(vault, old).url === endpoint.url) {
    const set = { settings, sealedEndpoint: sealEndpoint(vault, old.id, endpoint) };
    return [{ type: "update", table: "destination", id: old.id, set }];
  }
  const id = newId(random);
  const sealedEndpoint = sealEndpoint(vault, id, endpoint);
  const object = { id, name, type, settings, sealedEndpoint, ledger: { sequence: 0, firing: [] } };
  return [
    ...(old ? [{ type: "remove", table: "destination", id: old.id } as const] : []),
    { type: "create", table: "destination", object },
  ];
}

/** @throws {ClusterError} with code `not-found`. */
export function findDestination(view: ClusterView, name: string): Destination {
  const found = view.destinations().find((destination) => destination.name === name);
  if (found) return found;
  throw new ClusterError(
    "not-found",
    `No destination is named ${name}: see "shoal alerts destination ls"`,
  );
}

export function describeDestination(destination: Destination): DestinationInfo {
  const { name, type, settings, createdAtMs, isFailing, lastDeliveryAtMs, lastError } = destination;
  return {
    name,
    type,
    ...settings,
    createdAtMs,
    state: isFailing === undefined ? "unused" : isFailing ? "failing" : "ok",
    ...(lastDeliveryAtMs === undefined ? {} : { lastDeliveryAtMs }),
    ...(lastError && { lastError }),
  };
}

export type DeliveryStatus = Pick<Destination, "isFailing" | "lastDeliveryAtMs" | "lastError">;

/** Returns the fields that record the result of a request. */
export function deliveryStatus(error: string | undefined, atMs: number): DeliveryStatus {
  return error === undefined
    ? { isFailing: false, lastDeliveryAtMs: atMs }
    : { isFailing: true, lastError: { atMs, message: error } };
}
