/** Writes Compose projects to temporary directories, and loads them. */
import { afterEach } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { ProjectOptions } from "../../../../agent/client/project/discover.ts";
import { findProject } from "../../../../agent/client/project/load.ts";
import { convertProject } from "./plan-project.ts";

/** Strings are written as they are, and other values as JSON, which is valid YAML. */
export type Files = Record<string, string | object>;

export function writeFiles(directory: string, files: Files): void {
  for (const [name, contents] of Object.entries(files)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true });
    writeFileSync(
      join(directory, name),
      typeof contents === "string" ? contents : JSON.stringify(contents),
    );
  }
}

/** Returns a function that writes a project named `shop`. Its directories are removed after each test. */
export function useProjects(): (files: Files) => string {
  const roots: string[] = [];
  afterEach(() => {
    for (const root of roots.splice(0)) rmSync(root, { recursive: true, force: true });
  });
  return (files) => {
    const root = mkdtempSync(join(tmpdir(), "shoal-project-"));
    roots.push(root);
    mkdirSync(join(root, "shop"));
    writeFiles(join(root, "shop"), files);
    return join(root, "shop");
  };
}

/** Loads a project on the client, and converts its request as a manager does. */
export function load(cwd: string, options: Partial<ProjectOptions> = {}, hasBundles = true) {
  const project = findProject({
    files: [],
    envFiles: [],
    profiles: [],
    cwd,
    env: {},
    ...options,
  }).load(hasBundles);
  const result = convertProject(project);
  const service = (key: string) => {
    const spec = result.model.services.find(({ Name }) => Name === `${project.name}_${key}`);
    if (!spec) throw new Error(`There is no service ${key}`);
    return spec;
  };
  return {
    ...result,
    project,
    service,
    container: (key: string) => service(key).TaskTemplate.ContainerSpec,
    warnings: [...project.warnings, ...result.warnings].join("\n"),
  };
}

/** Returns a compose.yaml whose services have an image and the given settings. */
export function composeFile(services: Record<string, object>, top: object = {}): Files {
  const entries = Object.entries(services).map(
    ([key, service]) => [key, { image: "lab", ...service }] as const,
  );
  return { "compose.yaml": { services: Object.fromEntries(entries), ...top } };
}
