/**
 * The public names of release 0.2.0 (commit d8459dd), which must keep working. Never remove a name from 0.2.0.json.
 *
 * The file was extracted from that commit: commands and flags from its command tree, routes from its router, operations
 * from its OpenAPI document, JSON fields from that document and from the TypeScript types of its requests and
 * responses, metrics from its exporter's output, and labels from its constants. Fields that a shared type declares but
 * a route never returned, such as `Services` in the list of stacks, are left out.
 */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { z } from "zod";

const names = z.array(z.string()).min(1);

const flagSchema = z.strictObject({
  names,
  /** The flag's choices, or one example value. Absent for a boolean flag. */
  values: names.optional(),
  isList: z.boolean().default(false),
  isRequired: z.boolean().default(false),
  variable: z.string().optional(),
});
export type RecordedFlag = z.output<typeof flagSchema>;

const operationSchema = z.strictObject({
  id: z.string(),
  query: z.array(z.string()),
  /** Paths in the response, such as `nodes[].id`. */
  fields: z.array(z.string()),
  bodyFields: z.array(z.string()).default([]),
});

const recordedSchema = z.strictObject({
  commit: z.literal("d8459dd"),
  commands: z.record(
    z.string(),
    z.strictObject({ arguments: z.int(), flags: z.array(flagSchema) }),
  ),
  helpTopics: names,
  routes: names,
  operations: z.record(z.string(), operationSchema),
  metrics: z.record(z.string(), z.strictObject({ type: z.string(), labels: z.array(z.string()) })),
  /** Maps each field of `ContainerSpec.Shoal` to its label with an example value. */
  containerOptions: z.record(z.string(), z.string()),
  serviceLabels: names,
  nodeLabels: names,
  internalLabels: names,
  scripts: names,
  npmScripts: names,
  installerFlags: names,
});

export const RECORDED = recordedSchema.parse(
  JSON.parse(readFileSync(join(import.meta.dir, "0.2.0.json"), "utf8")),
);
