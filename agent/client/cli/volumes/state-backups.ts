/** `shoal cluster-backup`, and reading the cluster state from a repository for `shoal restore`. */
import { readFileSync, statSync } from "node:fs";
import { shortId } from "../../../../core/objects/backup.ts";
import { ClusterError, invalid, reasonOf } from "../../../../core/errors.ts";
import { parseBackupSettings } from "../../../../core/objects/backup-labels.ts";
import type { RepositoryAccess } from "../../../../net/rpc/backup-schemas.ts";
import { decodeKeys, repositoryEnv } from "../../../features/volumes/backups/access.ts";
import { fetchClusterState } from "../../../features/volumes/backups/cluster-state.ts";
import type { ApiClient } from "../../api-client.ts";
import { retentionText } from "../../volume-text.ts";
import { followOperation } from "../common/operations.ts";
import { print, printJson } from "../common/print.ts";
import { table, timeText } from "../common/table.ts";
import type { ClusterBackupInfo, SnapshotInfo } from "../../../specs/volumes.ts";

const PATH = "/shoal/v1/cluster-backup";

export type RepositoryFlags = {
  repository: string;
  passwordFile?: string;
  credentialsFile?: string;
  image?: string;
};
export type EnableFlags = RepositoryFlags & {
  schedule: string;
  timezone?: string;
  keep?: string;
  timeout?: string;
  checkInterval?: string;
};

export async function enableClusterBackup(api: ApiClient, flags: EnableFlags): Promise<void> {
  const body = {
    Repository: flags.repository,
    ...readKeys(flags),
    Schedule: flags.schedule,
    Timezone: flags.timezone,
    Keep: flags.keep,
    Image: flags.image,
    Timeout: flags.timeout,
    CheckInterval: flags.checkInterval,
  };
  await api.request(PATH, { method: "PUT", body });
  try {
    await runClusterBackup(api, {});
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    const hint =
      'The settings are stored: correct them with "shoal cluster-backup enable", or remove them with "shoal cluster-backup disable"';
    throw new ClusterError(error.code, `${error.message}. ${hint}`);
  }
  print(
    "Keep the repository's address, password and credentials outside the cluster. A restore needs them.",
  );
}

export async function runClusterBackup(api: ApiClient, flags: { detach?: boolean }): Promise<void> {
  const { ID } = (await api.json(`${PATH}/run`, { method: "POST" })) as { ID: string };
  await followOperation(api, ID, flags);
}

export async function disableClusterBackup(api: ApiClient): Promise<void> {
  await api.request(PATH, { method: "DELETE" });
  print("Backups of the cluster state are disabled. The repository was kept.");
}

export async function showClusterBackup(api: ApiClient, flags: { json?: boolean }): Promise<void> {
  const info = (await api.json(PATH)) as ClusterBackupInfo;
  if (!flags.json) {
    print(`Repository: ${info.Repository}`);
    print(
      `Schedule:   ${info.Schedule === undefined ? "none" : `${info.Schedule} (${info.Timezone})`}`,
    );
    if (info.NextRun !== undefined) print(`Next run:   ${timeText(info.NextRun)}`);
    print(`Keep:       ${retentionText(info.Keep)}\nImage:      ${info.Image}\n`);
  }
  const Snapshots = (await (await api.request(`${PATH}/snapshots`)).json()) as SnapshotInfo[];
  if (flags.json) printJson({ ...info, Snapshots });
  else
    print(
      table(
        ["ID", "TIME"],
        Snapshots.map(({ ID, Time, IsInherited }) => [
          shortId(ID),
          `${timeText(Time)}${IsInherited ? " (former cluster)" : ""}`,
        ]),
      ),
    );
}

/** @throws {ClusterError} with code `invalid-argument`. `flag` is the one that gave the repository. */
export function accessOf(flags: RepositoryFlags, flag = "repository"): RepositoryAccess {
  const settings = parseBackupSettings(
    (name) => (name === "repository" || name === "image" ? flags[name] : undefined),
    (name) => `--${name === "repository" ? flag : name}`,
  );
  if (typeof settings === "string") throw invalid(settings);
  const { repository, image } = settings;
  const { Password, Credentials } = readKeys(flags);
  return { repository, image, env: repositoryEnv(repository, Password, Credentials) };
}

/** Reads a backup file from a repository. restic runs in a container on this host, through the agent's socket. */
export async function readClusterBackup(
  socketPath: string,
  flags: RepositoryFlags & { snapshot?: string },
): Promise<Uint8Array<ArrayBuffer>> {
  const access = accessOf(flags);
  const { repository } = access;
  try {
    const state = await fetchClusterState(socketPath, access, flags.snapshot);
    print(`Read snapshot ${state.snapshotId} from ${repository}`);
    for (const warning of state.warnings) print(`Warning: ${warning}`);
    return state.bytes;
  } catch (cause) {
    if (!(cause instanceof ClusterError)) throw cause;
    throw new ClusterError(cause.code, `Cannot read repository ${repository}: ${cause.message}`, {
      cause,
    });
  }
}

export function readKeys({ passwordFile, credentialsFile }: RepositoryFlags): {
  Password: string;
  Credentials?: string;
} {
  if (passwordFile === undefined) {
    throw invalid("The repository needs a password: specify --password-file");
  }
  return {
    Password: readText(passwordFile),
    ...(credentialsFile === undefined ? {} : { Credentials: readText(credentialsFile) }),
  };
}

/** A recovery reads its keys twice, but a pipe has them only once. */
const piped = new Map<string, string>();

function readText(path: string): string {
  try {
    const read = () => decodeKeys("the file", readFileSync(path));
    return statSync(path).isFile() ? read() : piped.getOrInsertComputed(path, read);
  } catch (cause) {
    throw new ClusterError("invalid-argument", `Cannot read ${path}: ${reasonOf(cause)}`, {
      cause,
    });
  }
}
