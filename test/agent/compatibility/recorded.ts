/**
 * The public names of all releases since 0.2.0, which must keep working. `<version>.json` holds the names that a
 * release added. Never remove a name from these files.
 *
 * To record a release, run record.ts on its commit and add it to `RELEASES` in scripts/build-commit.ts. The upgrade
 * tests then use its binary, and its feature level is frozen.
 */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { z } from "zod";
import { RELEASES } from "../../../scripts/build-commit.ts";
import { mergeRecords } from "./merge.ts";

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
  /** Paths in the response, such as `nodes[].id`, which api-scenario.ts must see. */
  fields: z.array(z.string()).default([]),
  bodyFields: z.array(z.string()).default([]),
});

const recordedSchema = z.strictObject({
  commit: z.string(),
  commands: z.record(
    z.string(),
    z.strictObject({
      arguments: z.int(),
      /** The choices of the first argument. */ choices: names.optional(),
      flags: z.array(flagSchema),
    }),
  ),
  exitCodes: z.record(z.string(), z.int()),
  /** Variables that set no flag. */
  variables: names,
  helpTopics: names,
  routes: names,
  operations: z.record(z.string(), operationSchema),
  /** The fields that typed-fields.ts finds, by operation ID. */
  typedFields: z.record(
    z.string(),
    z.strictObject({ fields: z.array(z.string()), bodyFields: z.array(z.string()) }),
  ),
  metrics: z.record(z.string(), z.strictObject({ type: z.string(), labels: z.array(z.string()) })),
  /** Maps each field of `ContainerSpec.Shoal` to its label with an example value. */
  containerOptions: z.record(z.string(), z.string()),
  serviceLabels: names,
  nodeLabels: names,
  internalLabels: names,
  scripts: names,
  npmScripts: names,
  installerFlags: names,
  replicatedFields: names,
});

const records = RELEASES.filter(({ version }) => version !== "0.1.0").map((release) => {
  const json: unknown = JSON.parse(
    readFileSync(join(import.meta.dir, `${release.version}.json`), "utf8"),
  );
  const schema = z.object({
    commit: z.literal(release.commit),
    nodeLabels: z.array(z.string()).default([]),
  });
  return { json, level: release.level, ...schema.parse(json) };
});

export const RECORDED = recordedSchema.parse(records.map(({ json }) => json).reduce(mergeRecords));

/** Each node label with the feature level of the release that added it. */
export const NODE_LABEL_LEVELS = records.flatMap(({ nodeLabels, level }) =>
  nodeLabels.map((label): [string, number] => [label, level]),
);
