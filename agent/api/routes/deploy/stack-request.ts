/** Reads a request to plan or deploy a stack, and converts its Compose files. */
import { PROJECT_ACCESS } from "../../../../core/objects/stack.ts";
import { NAMED_PORTS_MAX } from "../../../../core/objects/named-hosts.ts";
import { isBundleReference } from "../../../../core/objects/project-files.ts";
import { ownerSchema } from "../../../specs/images/bundle.ts";
import type { Context } from "hono";
import { z } from "zod";
import { invalid } from "../../../../core/errors.ts";
import type { StackModel } from "../../../../core/objects/stack.ts";
import type { StackDeployment } from "../../../specs/stacks/plan-draft.ts";
import { decodeText, INVALID_ENCODING } from "../../../platform/host/text-file.ts";
import { FILES_MAX } from "../../../specs/stacks/compose/limits.ts";
import { parseBody } from "../../../specs/request/body.ts";
import type { ApiContext } from "../common/context.ts";
import { editedProject, keptImages, readBase } from "./stack-edit.ts";
import { parseFlag } from "../../../specs/request/go-values.ts";

/**
 * The maximum number of JSON values in a stack request body. Variables and referenced files count towards it. A Compose
 * file counts as one value, because it is sent as a string.
 */
const REQUEST_VALUES_MAX = 50_000;
/** The maximum number of files that the user names, which override each other. */
const MERGED_FILES_MAX = 50;
const RESOLVE_MODES = ["always", "changed", "never"] as const;
export type ResolveImage = (typeof RESOLVE_MODES)[number];

const projectSchema = z.strictObject({
  /** The names of the files to merge, in order. The default is all of `Files`. */
  Files: z.array(z.string()).min(1).max(FILES_MAX).optional(),
  Profiles: z.array(z.string()).default([]),
  /** The sources of the relative bind mounts. Their files are in `Contents`, or in a bundle. */
  Paths: z
    .record(
      z.string(),
      z.strictObject({
        Type: z.enum(["file", "directory", "missing"]),
        IsUntracked: z.literal(true).exactOptional(),
        Access: z.string().regex(PROJECT_ACCESS).exactOptional(),
        Files: z.array(
          z.strictObject({
            Name: z.string(),
            IsExecutable: z.boolean(),
            Mode: z.int().min(0).max(0o777).exactOptional(),
            UID: ownerSchema.shape.uid.exactOptional(),
            GID: ownerSchema.shape.gid.exactOptional(),
            IsSecret: z.literal(true).exactOptional(),
          }),
        ),
        Bundle: z
          .string()
          .refine(isBundleReference, "must be the reference of a bundle")
          .exactOptional(),
        NamedPorts: z
          .array(z.string().regex(/^[\w.-]{0,253}:\d{1,5}$/))
          .max(NAMED_PORTS_MAX)
          .exactOptional(),
      }),
    )
    .default({}),
});
const requestSchema = z.strictObject({
  Files: z
    .array(z.strictObject({ Name: z.string(), Text: z.string() }))
    .min(1)
    .max(FILES_MAX),
  Env: z.record(z.string(), z.string()).default({}),
  Contents: z.record(z.string(), z.base64()).default({}),
  Prune: z.boolean().default(true),
  ResolveImage: z.enum(RESOLVE_MODES).default("always"),
  Token: z.string().default(""),
  /** X-Registry-Auth values, keyed by the registry as it appears in image names. */
  RegistryAuth: z.record(z.string(), z.string()).default({}),

  /** If present, the files are read as the Compose specification says, instead of as `docker stack` reads them. */
  Project: projectSchema.optional(),
  /** The pinned references of the images that were built for this deployment, by service key. */
  BuiltImages: z.record(z.string(), z.string()).default({}),
  Source: z
    .strictObject({
      Commit: z
        .string()
        .regex(/^[\da-f]{7,64}$/)
        .exactOptional(),
      IsModified: z.literal(true).exactOptional(),
      User: z.string().max(64).exactOptional(),
    })
    .optional(),

  /**
   * Makes the request an edit of this revision, which must be the current one. The revision supplies the variables and
   * referenced files that the request lacks, except the variables in `Unset`, and the digests of unchanged images.
   */
  Base: z
    .strictObject({ Revision: z.int().positive(), Unset: z.array(z.string()).default([]) })
    .optional(),

  /** `rollback`: if a service fails, the leader restores the last revision that converged. */
  OnFailure: z.enum(["keep", "rollback"]).default("keep"),
  /** How long all tasks must keep running before the deployment counts as converged. */
  StableSeconds: z.number().min(0).max(3_600).optional(),
  /** The deployment fails if it has not converged after this time. Time spent waiting for promotion does not count. */
  TimeoutSeconds: z.number().positive().max(86_400).optional(),

  /** Update only this many tasks of each changed service, then wait for promotion. */
  Canary: z.int().positive().optional(),
});
export const rollbackSchema = requestSchema
  .pick({
    RegistryAuth: true,
    StableSeconds: true,
    TimeoutSeconds: true,
  })
  .extend({ Force: z.boolean().default(false) });
type StackRequest = z.output<typeof requestSchema>;
/** Body of POST /shoal/v1/stacks/{name}/rollback, which may be empty. */
export type RollbackRequestBody = z.input<typeof rollbackSchema>;
/** The request body of PUT /shoal/v1/stacks/{name}, and of the route that previews that deployment. */
export type StackRequestBody = z.input<typeof requestSchema>;
export type DesiredStack = Pick<
  StackDeployment,
  | "files"
  | "model"
  | "data"
  | "repeats"
  | "mayLeaveData"
  | "inputs"
  | "base"
  | "imageVolumes"
  | "startsFirst"
  | "unselected"
  | "generatedSecrets"
  | "paths"
> & {
  warnings: string[];
  /** By service name, the key of the service whose `build` produces its image: its own, or one with the same `image`. */
  builtBy?: Record<string, string>;
  /**
   * For a rollback, the image of each service in the revision being restored. If absent, images are resolved through
   * their registries.
   */
  images?: ReadonlyMap<string, string>;
  /** For an edit, the services that keep their image, with its pinned reference if it has one. */
  keptImages?: ReadonlyMap<string, string | undefined>;
};

/**
 * The size limit of a stack request. It is large because a request includes the contents of every referenced file, even
 * if the cluster already stores that file.
 */
export const STACK_BYTES_MAX = 16 * 1024 * 1024;

export const DEPLOY_REQUEST = {
  query: {
    prune:
      "0: keep services that are no longer in the file. For YAML bodies; JSON bodies use Prune",
    "resolve-image": "always, changed or never. For YAML bodies; JSON bodies use ResolveImage",
    token:
      "The token of a plan: fail unless the changes still match that plan. For YAML bodies; JSON bodies use Token",
  },
  requestBody: {
    required: true,
    description:
      "A Compose file (application/yaml), or JSON with Files, Env, Contents (base64 contents of referenced files), Prune, ResolveImage, Token, RegistryAuth (by registry), OnFailure (keep or rollback), StableSeconds, TimeoutSeconds, Canary (number of tasks), Project (read the files as a Compose project), BuiltImages (by service key), Source ({Commit, IsModified, User}) and Base ({Revision, Unset}: edit the current revision, reusing its variables, referenced files and images). Other fields are rejected",
    content: { "application/yaml": {}, "application/json": { schema: { type: "object" } } },
  },
};
/** Reads a JSON request, or a raw Compose file with its options in the query string, which is convenient with curl. */
export async function readRequest(c: Context): Promise<StackRequest> {
  const type = c.req.header("content-type") ?? "";
  if (/json/.test(type) || type === "") {
    const request = parseBody(await c.req.text(), requestSchema, REQUEST_VALUES_MAX);
    const { length } = request.Project?.Files ?? request.Files;
    if (length <= MERGED_FILES_MAX) return request;
    throw invalid(
      `Cannot merge ${length} Compose files: the limit is ${MERGED_FILES_MAX}; combine some of them`,
    );
  }
  const prune = c.req.query("prune");
  const Text = decodeText(new Uint8Array(await c.req.arrayBuffer()));
  if (Text === undefined) {
    throw invalid(`Cannot read the compose file: ${INVALID_ENCODING}`);
  }
  return parseBody(
    JSON.stringify({
      Files: [{ Name: "compose.yaml", Text }],
      ...(prune === undefined ? {} : { Prune: parseFlag("prune", prune) }),
      ResolveImage: c.req.query("resolve-image"),
      Token: c.req.query("token"),
    }),
    requestSchema,
  );
}

export async function fromFiles(
  { deps }: ApiContext,
  stack: string,
  request: StackRequest,
): Promise<DesiredStack> {
  const files = request.Files.map(({ Name: name, Text: text }) => ({ name, text }));
  const { Project, Base } = request;
  const base = Base && (await deps.read((view) => readBase(view, deps.vault, stack, Base)));
  const project = Project
    ? { ...Project, Files: Project.Files ?? files.map(({ name }) => name) }
    : base?.inputs.project && editedProject(base.inputs.project, base.inputs, request);
  const {
    model,
    warnings,
    builtBy,
    paths,
    inputs,
    startsFirst = [],
    unselected = [],
    generatedSecrets = [],
  } = await deps.readCompose({
    stack,
    files,
    env: request.Env,
    contents: request.Contents,
    ...(project && { project }),
    ...(base && { stored: base.stored }),
  });
  const withoutData = <T extends { Data: string }>({ Data: _data, ...rest }: T) => rest;
  const dataOf = (list: readonly { Name: string; Data: string }[]) =>
    new Map(list.map(({ Name, Data }) => [Name, Data]));
  const stored: StackModel = {
    ...model,
    networks: model.networks.map((network) => ({ ...network })),
    secrets: model.secrets.map(withoutData),
    configs: model.configs.map(withoutData),
  };
  return {
    files,
    model: stored,
    data: { secrets: dataOf(model.secrets), configs: dataOf(model.configs) },
    warnings,
    builtBy,
    paths,
    startsFirst,
    unselected,
    generatedSecrets,
    inputs: { ...inputs, ...(project && { project }), built: Object.keys(builtBy) },
    ...(base && { base: base.revision, keptImages: keptImages(base, stored, builtBy) }),
  };
}

export type Options = Pick<
  StackRequest,
  | "Prune"
  | "Source"
  | "ResolveImage"
  | "Token"
  | "RegistryAuth"
  | "OnFailure"
  | "StableSeconds"
  | "TimeoutSeconds"
  | "Canary"
> &
  Partial<Pick<StackRequest, "BuiltImages">>;
