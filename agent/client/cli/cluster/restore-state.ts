/**
 * `shoal restore`: verifies and decrypts the backup file in this process and sends it to the local agent, which either
 * restores the cluster or changes nothing.
 */
import { readFileSync } from "node:fs";
import { ClusterError, invalid, reasonOf } from "../../../../core/errors.ts";
import { decodeBackup, encodeBackup } from "../../../node/state-archive/archive.ts";
import type { RestoreResult } from "../../../node/lifecycle/node-api.ts";
import type { ApiClient } from "../../api-client.ts";
import { readPassphrase } from "./save-state.ts";
import type { RepositoryFlags } from "../volumes/state-backups.ts";

export type RestoreFlags = Partial<RepositoryFlags> & {
  snapshot?: string;
  recover?: boolean;
  passphraseFile?: string;
  advertiseAddr?: string;
  listenAddr?: string;
  dataPathAddr?: string;
  availability: string;
};

/**
 * Restores a cluster from the backup `file`, or from a repository. `socket` is the path of the API socket.
 * @throws {ClusterError} if the file is invalid or the agent rejects it.
 */
export async function runRestore(
  api: ApiClient,
  source: { file: string | undefined; socket: string },
  flags: RestoreFlags,
): Promise<void> {
  // An older agent would ignore the request, and start the services.
  if (flags.recover && (await api.call("/shoal/v1/recovery")).status === 404)
    throw invalid('The running agent is too old for --recover: run "systemctl restart shoal"');
  const bytes = await readSource(source, flags);
  const backup = decodeBackup(bytes, readPassphrase(flags.passphraseFile));
  const plain = backup.header.encryption ? encodeBackup(backup) : bytes;
  const query = new URLSearchParams({ availability: flags.availability });
  if (flags.advertiseAddr) query.set("advertise-addr", flags.advertiseAddr);
  if (flags.listenAddr) query.set("listen-addr", flags.listenAddr);
  if (flags.dataPathAddr) query.set("data-path-addr", flags.dataPathAddr);
  if (flags.recover) query.set("recovery", "live");
  const response = await api.request(`/shoal/v1/restore?${query.toString()}`, {
    method: "POST",
    body: plain,
  });
  const result = (await response.json()) as RestoreResult;
  const { header } = backup;
  const summary = `Restored cluster ${result.clusterId} as of ${header.createdAt} (index ${header.index}): ${result.services} services. This node, ${result.nodeId}, is its only manager.`;
  const next =
    'Join the other hosts, and then run "shoal cluster recover". No service starts before.';
  if (flags.recover) {
    process.stdout.write(`${summary}\n`);
    const { repository } = flags;
    if (repository !== undefined) {
      const { readKeys } = await import("../volumes/state-backups.ts");
      const { relocateBackups } = await import("./recover.ts");
      await relocateBackups(api, { Repository: repository, ...readKeys({ ...flags, repository }) });
    }
    return void process.stdout.write(`${next}\n`);
  }
  process.stdout.write(
    `${summary}
Workers (${result.workers}) reconnect automatically if this host has the address of a former manager. Otherwise they must leave and join again.
Former managers (${result.formerManagers}) are listed as down workers. Keep them off the network, run "docker swarm leave --force" on each and join it again.
${adoptionText(result)}Remove an old entry with "docker node rm" only after its host has joined again or its volumes have been restored. Removing it earlier can let its slots start on other nodes without their data.
`,
  );
}

function adoptionText({ adopted }: RestoreResult): string {
  if (!adopted) return "";
  const slots = adopted.slots.length > 0 ? `, and the slots ${adopted.slots.join(", ")}` : "";
  return `This host was node ${adopted.formerNodeId}, and keeps that node's volumes and labels${slots}.\n`;
}

async function readSource(
  { file, socket }: { file: string | undefined; socket: string },
  flags: RestoreFlags,
): Promise<Uint8Array<ArrayBuffer>> {
  const { repository, snapshot, passwordFile, credentialsFile, image } = flags;
  if (repository === undefined) {
    if (file === undefined) throw invalid("Specify a backup file, or --repository");
    if ((snapshot ?? passwordFile ?? credentialsFile ?? image) === undefined) return read(file);
    throw invalid(
      "--snapshot, --password-file, --credentials-file and --image need --repository. For an encrypted file, use --passphrase-file",
    );
  }
  if ((file ?? flags.passphraseFile) !== undefined) {
    throw invalid(
      "--repository cannot be combined with a backup file or --passphrase-file. The repository's password goes in --password-file",
    );
  }
  const { readClusterBackup } = await import("../volumes/state-backups.ts");
  return readClusterBackup(socket, { ...flags, repository });
}

async function read(file: string): Promise<Uint8Array<ArrayBuffer>> {
  if (file === "-") return new Uint8Array(await Bun.stdin.arrayBuffer());
  try {
    return new Uint8Array(readFileSync(file));
  } catch (cause) {
    const reason = reasonOf(cause);
    throw new ClusterError("invalid-argument", `Cannot read ${file}: ${reason}`, { cause });
  }
}
