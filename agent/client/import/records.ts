/** Stores a group's Swarm definitions and its phase in a config of the shoal cluster. */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { PortConfig, ServiceSpec } from "../../../core/objects/service.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { PHASE_LABEL } from "../../specs/policy/import-labels.ts";
import { type Caller, filterQuery, remove } from "./calls.ts";
import type { DockerData, DockerNetwork } from "./docker-objects.ts";

/** DESIGN.md describes the phases and their order. */
const PHASES = ["stopping", "starting", "imported", "returning", "restoring"] as const;
export type Phase = (typeof PHASES)[number];

/** Holds `Places` on the way back, because the tasks that show where the data is are about to be removed. */
const PLACES_LABEL = "shoal.import.places";
const FORMAT = 1;
/** The size limit of a config. */
export const RECORD_BYTES_MAX = 1_000_000;

/** A service as Swarm ran it. Records store this type, so its fields must stay readable. */
export type SavedService = {
  ID: string;
  /** It refers to networks by name. */
  Spec: ServiceSpec;
  /** The published ports, including those that Swarm has chosen. */
  Ports: PortConfig[];
  /** The Swarm ID of each slot's node (slots.ts). */
  Nodes: string[];
  Running: number;
};

export type Group = {
  /** The names of the stacks, and of the services and unused networks outside stacks. */
  Members: string[];
  Services: SavedService[];
  Networks: DockerNetwork[];
  /** The names of the named volumes. */
  Volumes: string[];
};

/** By service name, the Swarm ID of each slot's node. */
export type Places = Record<string, string[]>;
export type ImportRecord = { config: DockerData; phase: Phase; group: Group; places: Places };

const recordSchema = z.looseObject({
  Format: z.literal(FORMAT),
  Members: z.array(z.string()).min(1),
  Services: z.array(z.looseObject({ ID: z.string(), Spec: z.looseObject({ Name: z.string() }) })),
  Networks: z.array(z.looseObject({ Name: z.string() })),
  Volumes: z.array(z.string()),
});
const placesSchema = z.record(z.string(), z.array(z.string()));

export function isRecord({ Spec }: DockerData): boolean {
  return Spec.Labels?.[PHASE_LABEL] !== undefined;
}

/** @throws {ClusterError} with code `failed-precondition` if this version cannot read the record. */
export function parseRecord(config: DockerData): ImportRecord {
  const { Name, Labels = {}, Data = "" } = config.Spec;
  const phase = PHASES.find((one) => one === Labels[PHASE_LABEL]);
  const group = parseJson(Buffer.from(Data, "base64").toString());
  const places = placesSchema.safeParse(parseJson(Labels[PLACES_LABEL] ?? "{}")).data;
  if (phase && places && recordSchema.safeParse(group).success) {
    return { config, phase, group: group as Group, places };
  }
  throw new ClusterError(
    "failed-precondition",
    `Cannot read the import record in config ${Name}: use the shoal version that wrote it, or remove the config if it is not a record`,
  );
}

export function recordText(group: Group): string {
  return JSON.stringify({ Format: FORMAT, ...group });
}

/** The name depends only on the group, so the second of two concurrent moves fails. */
export async function createRecord(shoal: Caller, group: Group): Promise<ImportRecord> {
  const digest = Bun.SHA256.hash(JSON.stringify(group.Members), "hex").slice(0, 8);
  const prefix = (group.Members[0] ?? "").replaceAll(/[^\w.-]/g, "-").slice(0, 40);
  const body = {
    Name: `shoal-import-${prefix}-${digest}`,
    Labels: { [PHASE_LABEL]: "stopping" },
    Data: Buffer.from(recordText(group)).toString("base64"),
  };
  const { ID } = await shoal<{ ID: string }>("/configs/create", { method: "POST", body });
  return parseRecord(await shoal(`/configs/${ID}`));
}

/** Returns the record's current state, or undefined if the group is back in Swarm. */
export async function reloadRecord(
  shoal: Caller,
  { config }: ImportRecord,
): Promise<ImportRecord | undefined> {
  const [current] = await shoal<DockerData[]>(`/configs?${filterQuery({ id: [config.ID] })}`);
  return current && parseRecord(current);
}

/** @throws {ClusterError} if another command has changed the record since it was read. */
export async function requireUnchanged(shoal: Caller, record: ImportRecord): Promise<void> {
  const current = await reloadRecord(shoal, record);
  if (current?.config.Version.Index === record.config.Version.Index) return;
  throw changedError();
}

function changedError(): ClusterError {
  return new ClusterError(
    "version-conflict",
    'another "shoal import" command has changed this group: run "shoal import" to see its state',
  );
}

/** @throws {ClusterError} if another command has changed the record since it was read. */
export async function setPhase(
  shoal: Caller,
  record: ImportRecord,
  phase: Phase,
  places = record.places,
): Promise<ImportRecord> {
  await requireUnchanged(shoal, record);
  const { ID, Version, Spec } = record.config;
  const labels: Labels = { [PHASE_LABEL]: phase, [PLACES_LABEL]: JSON.stringify(places) };
  const body = { Name: Spec.Name, Labels: labels };
  await shoal(`/configs/${ID}/update?version=${Version.Index}`, { method: "POST", body });
  const updated = parseRecord(await shoal(`/configs/${ID}`));
  if (updated.phase === phase) return updated;
  throw changedError();
}

export function removeRecord(shoal: Caller, { config }: ImportRecord): Promise<void> {
  return remove(shoal, `/configs/${config.ID}`);
}
