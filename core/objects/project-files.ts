/**
 * Mounts of a Compose project's files, which the image store keeps as *bundles*. A read-only one is a mount of type
 * `image`. A volume names the bundle that is merged into it in a label. See agent/runtime/project-files/DESIGN.md.
 */
import { parseClusterReference } from "./image.ts";
import type { ContainerSpec } from "./task.ts";

/** No node has this architecture, so a bundle never runs as an image. */
export const BUNDLE_ARCHITECTURE = "any";
/** The label of a volume mount whose value is the reference of a bundle. */
export const BUNDLE_LABEL = "shoal.project.files";
/** Decides about a file that both the project and a service have changed. Without it, the task fails. */
export const ON_CONFLICT_LABEL = "shoal.project.on-conflict";
/** Lists the content of mounted paths that a deployment may leave behind. */
export const LEAVE_LABEL = "shoal.project.leave";
export const CONFLICT_POLICIES = ["replace", "keep"] as const;
export type ConflictPolicy = (typeof CONFLICT_POLICIES)[number];

type Mount = {
  Type?: string;
  Source?: string;
  VolumeOptions?: { Labels?: Record<string, string> };
};

export function isBundleReference(reference: string): boolean {
  return parseClusterReference(reference)?.architecture === BUNDLE_ARCHITECTURE;
}

/** Returns the reference of the bundle that a mount provides, if any. */
export function bundleOf({ Type, Source = "", VolumeOptions }: Mount): string | undefined {
  const label = Type === "volume" && Source ? VolumeOptions?.Labels?.[BUNDLE_LABEL] : undefined;
  const reference = Type === "image" ? Source : label;
  return reference !== undefined && isBundleReference(reference) ? reference : undefined;
}

export function bundlesOf({ Mounts = [] }: Pick<ContainerSpec, "Mounts">): string[] {
  return Mounts.flatMap((mount) => bundleOf(mount) ?? []);
}

/** Returns the references of the container's image and bundles. */
export function referencesOf(container: Pick<ContainerSpec, "Image" | "Mounts">): string[] {
  return [container.Image, ...bundlesOf(container)];
}
