/** The request and the response of POST /shoal/v1/stacks/{name}/builds. */
import { z } from "zod";

/** The request is a tar archive. This is its first entry, and the build context follows. */
export const OPTIONS_ENTRY = "build.json";
export const OPTIONS_BYTES_MAX = 1024 * 1024;
/** The limit of the whole request. It is below the API server's own limit, whose error gives no reason. */
export const REQUEST_BYTES_MAX = 1_000_000_000;
export const CONTEXT_ENTRIES_MAX = 200_000;

const strings = z.record(z.string(), z.string()).default({});
export const buildOptionsSchema = z.strictObject({
  /** The image's name in the cluster. */
  Image: z.string().min(1).max(255),
  /** The text of the Dockerfile. */
  Dockerfile: z.string(),
  Target: z.string().optional(),
  Platform: z.string().optional(),
  Args: strings,
  Labels: strings,
  NoCache: z.boolean().default(false),
  Pull: z.boolean().default(false),
  Network: z.enum(["default", "none", "host"]).default("default"),
  ExtraHosts: z.array(z.string()).default([]),
  ShmSize: z.int().positive().optional(),
  /** Earlier builds of the stack on this manager, by the name that the Dockerfile uses for them. They are not pulled. */
  BuiltImages: z
    .record(
      z.string(),
      z.strictObject({ Image: z.string(), ID: z.string().regex(/^sha256:[\da-f]{64}$/) }),
    )
    .default({}),
  /** X-Registry-Auth values for the base images, keyed by the registry as it appears in image names. */
  RegistryAuth: z.record(z.string(), z.string().regex(/^[\w=+/-]*$/)).default({}),
});
export type NodeBuildOptions = z.output<typeof buildOptionsSchema>;
export type NodeBuildRequest = z.input<typeof buildOptionsSchema>;

export type BuildResult = { Reference: string; LayersSent: number; BytesSent: number };

/**
 * One line of the response. The last line has `Error` or `Result`. An empty object keeps the connection alive. `ID` is
 * for `BuiltImages`; managers before 0.4.0 know neither.
 */
export type BuildEvent = {
  Output?: string;
  Error?: string;
  Result?: BuildResult & { ID?: string };
};
