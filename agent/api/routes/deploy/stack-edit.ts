/** Edits of a stack: requests with `Base`, which reuse the variables, files and images of the current revision. */
import { refusal } from "../../../../core/errors.ts";
import type { Stack, StackModel, StackRevision } from "../../../../core/objects/stack.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { decodeText } from "../../../platform/host/text-file.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import {
  NOT_STORED,
  type ProjectInput,
  type StackInputs,
} from "../../../specs/stacks/compose/model.ts";
import {
  openInputs,
  requireCurrentRevision,
  type RevisionInputs,
  withData,
} from "../../../specs/stacks/stored-inputs.ts";

/** The total length of the configs' texts in one response. */
const TEXTS_LENGTH_MAX = 1024 * 1024;

export type Base = { revision: StackRevision; inputs: RevisionInputs; stored: StackInputs };

/** The inputs of a revision, without the data of secrets. */
export type InputsResponse = {
  /** `Value` is absent for a secret, and for a variable whose value no service used. */
  Variables: { Name: string; Value?: string; IsSecret?: true }[];
  /** `Text` is absent for a secret, and for a config that is binary, too large or removed. */
  Files: { Name: string; Kind: "env" | "config" | "secret"; Text?: string }[];
  /** The services whose images were built. An edit keeps these images. */
  Built: string[];
  Project?: Pick<ProjectInput, "Files" | "Profiles">;
};

/** @throws {ClusterError} if the revision is not the current one, or stores no inputs. */
export function readBase(
  view: ClusterView,
  vault: Vault,
  name: string,
  base: { Revision: number; Unset: string[] },
): Base {
  const stack = view.stackByName(name);
  requireCurrentRevision(name, stack, base.Revision);
  const revision = stack?.revisions.at(-1);
  const inputs = stack && revision && openInputs(vault, stack.id, revision);
  if (!inputs) {
    throw refusal(
      `Cannot edit revision ${base.Revision} of stack ${name}: it does not store its variables and files. Deploy the stack with all of them and without Base`,
    );
  }
  const stored = withData(view, vault, { stack, revision }, inputs);
  const unset = new Set(base.Unset);
  const kept = (values: Record<string, string>) =>
    Object.fromEntries(Object.entries(values).filter(([variable]) => !unset.has(variable)));
  const [variables, secretVariables] = [kept(stored.variables), kept(stored.secretVariables)];
  return { revision, inputs, stored: { ...stored, variables, secretVariables } };
}

/**
 * Returns the project of an edit. A sent file can be the source of a new bind mount. A new file also becomes part of
 * the mounted directories that contain it.
 */
export function editedProject(
  { Files, Profiles, Paths }: ProjectInput,
  { envFiles, secretFiles, configFiles }: StackInputs,
  request: { Files: { Name: string }[]; Contents: Record<string, string> },
): ProjectInput {
  const sent = Object.keys(request.Contents);
  const paths = new Map(Object.entries(Paths));
  for (const [path, source] of paths) {
    if (source.Bundle !== undefined) {
      const isInside = (name: string) =>
        path === "." || name === path || name.startsWith(`${path}/`);
      const isOwn = (name: string) =>
        [envFiles, secretFiles, configFiles].some((it) => Object.hasOwn(it, name));
      const name = sent.find((it) => isInside(it) && !isOwn(it));
      if (name === undefined) continue;
      throw refusal(
        `Cannot change ${name} in an edit, because it is part of the mounted path ${path}: run "shoal deploy"`,
      );
    }
    if (source.Type !== "directory" || source.Files.length === 0) continue;
    const known = new Set(source.Files.map(({ Name }) => Name));
    const added = sent
      .filter((name) => name.startsWith(`${path}/`))
      // The client may have left these out of the directory on purpose.
      .filter((name) => !Object.hasOwn(envFiles, name) && !Object.hasOwn(secretFiles, name))
      .map((name) => ({ Name: name.slice(path.length + 1), IsExecutable: false }))
      .filter(({ Name }) => !known.has(Name));
    paths.set(path, { ...source, Files: [...source.Files, ...added] });
  }
  for (const name of sent) {
    paths.getOrInsert(name, { Type: "file", Files: [{ Name: "", IsExecutable: false }] });
  }
  const names = new Set(request.Files.map(({ Name }) => Name));
  const roots = Files.filter((name) => names.has(name));
  return { Files: roots.length > 0 ? roots : Files, Profiles, Paths: Object.fromEntries(paths) };
}

/**
 * Returns the base revision's image for each service whose `image` or `build` is still there, so that an edit does not
 * follow a moved tag. The value is undefined if that image was never pinned.
 */
export function keptImages(
  { revision, inputs }: Base,
  model: StackModel,
  builtBy: Record<string, string>,
): Map<string, string | undefined> {
  const written = ({ services }: StackModel) =>
    new Map(services.map(({ Name, TaskTemplate }) => [Name, TaskTemplate.ContainerSpec.Image]));
  const before = written(revision.model);
  const isKept = ([name, image]: [string, string]) =>
    Object.hasOwn(builtBy, name)
      ? inputs.built.includes(name)
      : before.get(name) === image && !inputs.built.includes(name);
  return new Map([...written(model)].filter(isKept).map(([name]) => [name, revision.images[name]]));
}

/** Returns undefined if the revision stores no inputs. */
export function describeInputs(
  view: ClusterView,
  vault: Vault,
  stack: Stack,
  revision: StackRevision,
): InputsResponse | undefined {
  const inputs = openInputs(vault, stack.id, revision);
  if (!inputs) return undefined;
  const { configFiles } = withData(view, vault, { stack, revision }, inputs, ["configs"]);
  const variables = new Map<string, InputsResponse["Variables"][number]>();
  for (const [Name, Value] of Object.entries(inputs.variables))
    variables.set(Name, Value === NOT_STORED + Name ? { Name } : { Name, Value });
  for (const Name of Object.keys(inputs.secretVariables))
    variables.set(Name, { Name, IsSecret: true });
  const files = new Map<string, InputsResponse["Files"][number]>();
  for (const [Name, Text] of Object.entries(inputs.envFiles))
    files.set(Name, { Name, Kind: "env", Text });
  for (const Name of Object.keys(inputs.secretFiles)) files.set(Name, { Name, Kind: "secret" });
  let lengthLeft = TEXTS_LENGTH_MAX;
  for (const Name of Object.keys(inputs.configFiles)) {
    const data = Object.hasOwn(configFiles, Name) ? configFiles[Name] : undefined;
    const bytes = Buffer.from(data ?? "", "base64");
    const Text = data === undefined ? undefined : decodeText(bytes);
    // Only text that encodes to the same bytes can be edited without changing the rest of the file.
    const isShown =
      Text !== undefined &&
      Text.length <= lengthLeft &&
      !Text.includes("\0") &&
      bytes.equals(Buffer.from(Text));
    if (isShown) lengthLeft -= Text.length;
    files.set(Name, { Name, Kind: "config", ...(isShown && { Text }) });
  }
  const { project, built } = inputs;
  return {
    Variables: [...variables.values()],
    Files: [...files.values()],
    Built: built,
    ...(project && { Project: { Files: project.Files, Profiles: project.Profiles } }),
  };
}
