/** Starts a project with Docker Compose or with shoal, and describes what its containers see. */
import { chmodSync, lchownSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { run } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { MERGE_RECORD } from "../../../agent/specs/images/bundle.ts";
import type { ComposeCase, File, Version } from "./case.ts";

/** The developer who owns the projects. */
const OWNER = 1_000;
const BASE = {
  image: "lab:latest",
  restart: "unless-stopped",
  stop_grace_period: "1s",
  labels: { revision: "${REVISION}" },
};
const PROBE = `id; pwd; env | grep -v ^HOSTNAME= | sort
[ -d /m ] && find /m -mindepth 1 ! -name ${MERGE_RECORD} -exec stat -c '%N %F %a %u:%g' {} + | sort
[ -d /m ] && find /m -type f ! -name ${MERGE_RECORD} -exec md5sum {} + 2>&1 | sort -k 2`;

export type Project = { name: string; spec: ComposeCase };
export type Container = { host: Host; id: string; service: string; status: string };

export type Side = {
  hosts: Host[];
  dir: string;
  /** The command that starts or updates the project in the current directory. */
  up(args: string[]): string[];
  down(name: string): string[];
  /** The labels that name a container's project and service. */
  labels: [project: string, service: string];
  isEngine: boolean;
};

export function writeVersion(dir: string, version: Version, before: Version = {}): void {
  const services = Object.entries(version.services ?? before.services ?? {}).map(
    ([key, service]) => [key, { ...BASE, ...service }] as const,
  );
  const compose = { services: Object.fromEntries(services), ...(version.top ?? before.top) };
  const files = { "compose.yaml": JSON.stringify(compose), ...version.files };
  for (const [name, file] of Object.entries(files)) writeFile(join(dir, name), file);
}

function makeDirectory(path: string): void {
  if (Bun.file(dirname(path)).size === 0) makeDirectory(dirname(path));
  if (mkdirSync(path, { recursive: true }) !== undefined) lchownSync(path, OWNER, OWNER);
}

function writeFile(path: string, file: File): void {
  rmSync(path, { recursive: true, force: true });
  if (file === null) return;
  makeDirectory(dirname(path));
  const {
    text = "",
    bytes,
    mode,
    uid = OWNER,
    link,
    isDirectory,
  } = typeof file === "string" ? { text: file } : file;
  if (link !== undefined) symlinkSync(link, path);
  else if (isDirectory) mkdirSync(path);
  else writeFileSync(path, bytes === undefined ? text : Buffer.alloc(bytes, `${bytes} `));
  lchownSync(path, uid, uid);
  if (mode !== undefined) chmodSync(path, mode);
}

export const dirOf = (side: Side, { name }: Project) => join(side.dir, name, name);

export async function addToGit(dir: string): Promise<void> {
  for (const args of [
    ["init", "-q"],
    ["add", "."],
  ])
    await run(["env", `SUDO_UID=${OWNER}`, "git", "-C", dir, ...args]);
}

/** Returns the command's output. @throws if it fails. */
export async function command(side: Side, project: Project, args: string[], revision = 0) {
  const dir = dirOf(side, project);
  const variables = { PWD: dir, SUDO_UID: OWNER, REVISION: revision, ...project.spec.env };
  const env = Object.entries(variables).map(([name, value]) => `${name}=${value}`);
  const [host] = side.hosts;
  const options = { engine: side.isEngine, timeoutMs: 300_000 };
  const result = await host?.tryRun(["env", `--chdir=${dir}`, ...env, ...args], options);
  const output = `${result?.stdout}${result?.stderr}`;
  if (result?.code !== 0) throw new Error(`${args.join(" ")} failed:\n${output}`);
  return output;
}

/** Returns the running containers, and the latest one of each service that has none. */
export async function containersOf(side: Side, { name }: Project): Promise<Container[]> {
  const [projectLabel, serviceLabel] = side.labels;
  const format = `{{.CreatedAt}}\t{{.ID}}\t{{.Label "${serviceLabel}"}}\t{{.Status}}`;
  const lists = side.hosts.map(async (host) => {
    const text = await host.engine(
      "ps",
      "-a",
      "--filter",
      `label=${projectLabel}=${name}`,
      "--format",
      format,
    );
    return text
      .split("\n")
      .filter(Boolean)
      .reverse()
      .map((line) => {
        const [createdAt = "", id = "", label = "", status = ""] = line.split("\t");
        // shoal adds the stack's name, and a digest to a key that is not a DNS label.
        const service = label
          .replace(`${name}_`, "")
          .replace(/-[0-9a-f]{10}$/, "")
          .replaceAll(".", "-");
        return {
          host,
          id,
          service,
          createdAt,
          status: /^Exited \(\d+\)|^\w+/.exec(status)?.[0] ?? "",
        };
      });
  });
  const all = (await Promise.all(lists))
    .flat()
    .sort((a, b) => a.createdAt.localeCompare(b.createdAt));
  return [...Map.groupBy(all, ({ service }) => service).values()].flatMap((list) => {
    const running = list.filter(({ status }) => status === "Up");
    return running.length > 0 ? running : list.slice(-1);
  });
}

export const exec = ({ host, id }: Container, script: string) =>
  host.tryRun(["docker", "exec", id, "sh", "-c", script], { engine: true });

/** Returns one line for each fact, and whether all containers are ready to be compared. */
export async function observe(side: Side, project: Project) {
  const seen = await Promise.all(
    (await containersOf(side, project)).map(async (container) => {
      const { service, status } = container;
      if (status !== "Up")
        return { isReady: status === "Exited (0)", lines: [`${service}: ${status}`] };
      const { code, stdout, stderr } = await exec(
        container,
        `${PROBE}\n${project.spec.probe ?? "true"}`,
      );
      const lines = `${stdout}\n${stderr}`.split("\n").filter(Boolean);
      return { service, isReady: code === 0, lines: lines.map((line) => `${service}: ${line}`) };
    }),
  );
  const blocks = seen.map(({ lines }) => lines.join("\n")).sort();
  const isReady = seen.length > 0 && seen.every((it) => it.isReady);
  return { isReady, lines: blocks.flatMap((block) => block.split("\n")) };
}
