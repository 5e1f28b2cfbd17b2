/** Finds the stack of the current project, and its services by their names in the Compose file. */
import { ClusterError } from "../../../core/errors.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { listText } from "../../../core/text.ts";
import { serviceName } from "../../specs/stacks/compose/names.ts";
import type { ClusterApi } from "../api-client.ts";
import { projectName } from "./discover.ts";
import { findProject } from "./load.ts";

const NAMES_MAX = 20;

export type ProjectFlags = {
  file?: string[];
  projectName?: string;
  projectDirectory?: string;
  envFile?: string[];
};
export type ListedService = { ID: string; Spec: ServiceSpec };

export const projectOptionsOf = (flags: ProjectFlags & { profile?: string[] }) => ({
  files: flags.file ?? [],
  name: flags.projectName,
  envFiles: flags.envFile ?? [],
  profiles: flags.profile ?? [],
  directory: flags.projectDirectory,
});

/** Returns the name under which `shoal deploy` would deploy. A name that is given needs no files. */
export function stackOf(flags: ProjectFlags): string {
  const given = flags.projectName || process.env["COMPOSE_PROJECT_NAME"];
  if (given) return projectName(given, { directory: "", env: () => undefined }, []);
  try {
    return findProject(projectOptionsOf(flags)).name;
  } catch (cause) {
    if (!(cause instanceof ClusterError)) throw cause;
    throw new ClusterError(
      cause.code,
      `${cause.message}\nTo work without the files, name the stack with -p`,
      { cause },
    );
  }
}

export const withFilters = (path: string, filters: Record<string, string[]>) =>
  `${path}?filters=${encodeURIComponent(JSON.stringify(filters))}`;
export const inStack = (stack: string) => ({ label: [`${STACK_LABEL}=${stack}`] });
const fullName = (stack: string, key: string) => serviceName({ stack, isProject: true }, key);

/** Returns the named services of the stack, or all of them. @throws {ClusterError} if one does not exist. */
export async function findServices(
  api: ClusterApi,
  stack: string,
  refs: readonly string[],
): Promise<ListedService[]> {
  // With only the filter that `docker stack` uses, the list would omit one-off commands.
  const label = [...inStack(stack).label, STACK_LABEL];
  const all = (await api.json(withFilters("/services", { label }))) as ListedService[];
  all.sort((a, b) => a.Spec.Name.localeCompare(b.Spec.Name));
  if (all.length === 0)
    throw new ClusterError(
      "not-found",
      `Stack ${stack} has no services at ${api.name}: run "shoal deploy", or name another stack with -p`,
    );
  const named = (name: string) => all.find(({ Spec }) => Spec.Name === name);
  const find = (ref: string) => {
    const service = named(fullName(stack, ref)) ?? named(ref);
    if (service) return service;
    const names = listText(
      all.map(({ Spec }) => Spec.Name),
      NAMES_MAX,
    );
    throw new ClusterError(
      "not-found",
      `Stack ${stack} has no service "${ref}". Its services are: ${names}. To deploy one only for "shoal run", give it 0 replicas instead of a profile`,
    );
  };
  return refs.length === 0 ? all : refs.map(find);
}

/**
 * Turns `web` into `shop_web`, and `web.2` into `shop_web.2`, in the directory of the project `shop`. The name of
 * another service keeps its meaning unless `flags` name the project, and so does that of a volume if `mayBeVolume`.
 */
export async function qualify(
  api: ClusterApi,
  ref: string,
  mayBeVolume: boolean,
  flags: ProjectFlags,
): Promise<string> {
  const isNamed = Boolean(
    flags.projectName ?? flags.file ?? flags.projectDirectory ?? flags.envFile,
  );
  let stack: string;
  try {
    stack = stackOf(flags);
  } catch (error) {
    if (error instanceof ClusterError && !isNamed) return ref;
    throw error;
  }
  const [key = "", ...rest] = ref.split(".");
  const [whole, ofTask] = [fullName(stack, ref), fullName(stack, key)];
  const response = await api.call(withFilters("/services", { name: [key, whole, ofTask] }));
  // The command's own request reports the error.
  const listed = response.ok ? ((await response.json()) as ListedService[]) : [];
  const names = new Set(listed.map(({ Spec }) => Spec.Name));
  if ((names.has(key) && !isNamed) || !(names.has(whole) || names.has(ofTask))) return ref;
  if (mayBeVolume) {
    const path = `/shoal/v1/volumes?name=${encodeURIComponent(ref)}`;
    if (((await api.json(path)) as { Volumes: unknown[] }).Volumes.length > 0) return ref;
  }
  return names.has(whole) ? whole : [ofTask, ...rest].join(".");
}
