/** The requests and responses of the routes below /shoal/v1/import. */
import { z } from "zod";

const id = z.string().regex(/^[\da-z]{1,64}$/);
/** Parsed one by one, so that a plan can report every object that shoal rejects. */
const object = z.looseObject({ Name: z.string() });

/** The number of secrets that one reader container mounts. */
export const SECRETS_PER_REQUEST_MAX = 100;

export const engineRequestSchema = z.strictObject({
  Node: id,
  Method: z.enum(["GET", "POST", "DELETE"]),
  Path: z.string().max(2_048),
  Body: z
    .string()
    .max(512 * 1_024)
    .exactOptional(),
  RegistryAuth: z
    .string()
    .regex(/^[\w+/=-]{1,65536}$/)
    .exactOptional(),
});
export type EngineResponse = { Status: number; Body: string };

export const secretsRequestSchema = z.strictObject({
  /** A shoal node whose engine is a Swarm manager. */
  Manager: id,
  /** The host that runs the reader: its node IDs in shoal and in Swarm. */
  Node: id,
  SwarmNode: id,
  /** Swarm's IDs. */
  Secrets: z.array(id).min(1).max(SECRETS_PER_REQUEST_MAX),
  CompareOnly: z.boolean().default(false),
});
export type SecretsRequest = z.output<typeof secretsRequestSchema>;
export type SecretOutcome = "copied" | "equal" | "different" | "missing";
export type SecretsResponse = { Secrets: { Name: string; Outcome: SecretOutcome }[] };

const publishedPort = z.object({
  Protocol: z.enum(["tcp", "udp", "sctp"]),
  TargetPort: z.int(),
  PublishedPort: z.int().min(1).max(65_535),
  PublishMode: z.literal("ingress"),
});

export const groupRequestSchema = z.strictObject({
  /** The group's record, which enters the phase `starting` with the services. Without it, the request is a dry run. */
  Record: z.strictObject({ ID: id, Version: z.int() }).exactOptional(),
  Networks: z.array(object).default([]),
  /** For a dry run: the secrets and configs that will be copied first. Their data is optional. */
  Secrets: z.array(object).default([]),
  Configs: z.array(object).default([]),
  Services: z
    .array(
      z.strictObject({
        /** It refers to networks, secrets and configs by name. */
        Spec: object,
        /** The node on which each slot last ran, starting with slot 1. Empty if unknown. */
        Nodes: z.array(id.or(z.literal(""))).default([]),
        /** The ingress ports that Swarm has allocated. */
        Ports: z.array(publishedPort).default([]),
        RegistryAuth: z.string().exactOptional(),
      }),
    )
    .default([]),
});
export type GroupRequest = z.output<typeof groupRequestSchema>;
export type GroupResponse = { Problems: string[]; Warnings: string[] };
