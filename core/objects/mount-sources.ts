import type { TaskSpec } from "./task.ts";

type Mount = {
  Source?: string;
  ReadOnly?: boolean;
  VolumeOptions?: { DriverConfig?: { Options?: Record<string, string> } };
};

/**
 * Returns the sources and devices of a task's writable mounts, as they are spelled. `apply` compares them, so the
 * result must be the same in every version.
 */
export function mountSourcesOf({ ContainerSpec }: TaskSpec): string[] {
  const { Mounts = [], EngineOptions } = ContainerSpec;
  // The cast is safe because the request schema has checked the options.
  const written = (Mounts as Mount[]).filter(({ ReadOnly }) => !ReadOnly);
  const sources = [
    ...written.flatMap(({ Source, VolumeOptions }) => [
      Source,
      VolumeOptions?.DriverConfig?.Options?.["device"],
    ]),
    ...(EngineOptions?.Binds ?? []).map((it) => it.split(":")[0]),
  ];
  return sources.flatMap((it) => (it ? it.replace(/(?<=.)\/+$/, "") : []));
}
