/** Reads a dump from its snapshot, and feeds it to a service's load command. */
import { z } from "zod";
import { refusal } from "../../../../core/errors.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { plainPath, writableMountsOf } from "../../../../core/objects/local-data.ts";
import type { TaskSpec } from "../../../../core/objects/task.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import type { JobProgress } from "../../../../net/rpc/backup-schemas.ts";
import { emptyDump } from "./repository.ts";
import type { Restic } from "./restic.ts";
import { quoted, type RunningSandbox } from "./sandbox.ts";

const UNREAD = "shoal: unread input";
/** Runs `$1`. A command that exits with 0 before the end of its input has not loaded the dump. */
const LOAD = `sh -c "$1" || exit; if IFS= read -r rest || [ -n "$rest" ]; then echo "${UNREAD}"; exit 1; fi`;
const ENDED = new Error("the load command has ended");

const fileSchema = z.object({ type: z.literal("file"), path: z.string(), size: z.number() });
export type Dump = { snapshotId: string; path: string; size: number };

/** The file has the name that the service had at the time. */
export async function findDump(restic: Restic, snapshotId: string): Promise<Dump> {
  const { stdout } = await restic.run(["--no-lock", "ls", "--json", snapshotId]);
  const [file] = stdout
    .toString()
    .split("\n")
    .flatMap((line) => fileSchema.safeParse(parseJson(line)).data ?? []);
  if (file?.size === 0) throw emptyDump(snapshotId);
  if (file) return { snapshotId, path: file.path, size: file.size };
  throw refusal(
    `snapshot ${shortId(snapshotId)} is not in the repository that this node sees, or has no dump`,
  );
}

/** @throws {ClusterError} unless `write` has received the whole dump. */
export async function readDump(
  restic: Restic,
  { snapshotId, path, size }: Dump,
  write: (bytes: Uint8Array, doneBytes: number) => Promise<void>,
): Promise<void> {
  let doneBytes = 0;
  // The engine drops the output that is still unread two seconds after a command has exited.
  const read = Promise.withResolvers<void>();
  await restic.run(["--no-lock", "dump", snapshotId, path], {
    untilRead: read.promise,
    onOutput: async (bytes) => {
      doneBytes += bytes.length;
      await write(bytes, doneBytes);
      if (doneBytes >= size) read.resolve();
    },
  });
  if (doneBytes !== size)
    throw refusal(`restic gave ${doneBytes} of the dump's ${size} bytes: try again`);
}

/** Loads the dump into the sandbox's service, whose data has to end up in `volumes`. */
export async function loadDump(
  { restic, sandbox }: { restic: Restic; sandbox: RunningSandbox },
  {
    dump,
    command,
    volumes,
    spec,
  }: { dump: Dump; command: string; volumes: string[]; spec: TaskSpec },
  onProgress: (progress: JobProgress) => void,
): Promise<void> {
  // A health check may need the data, and a program may have no port. The command shows whether that matters.
  const lack = await sandbox.untilReady();
  const before = await standInSums(sandbox, volumes, spec);
  const { code, output } = await sandbox.shell([LOAD, "sh", command], (write, hasEnded) =>
    readDump(restic, dump, async (bytes, doneBytes) => {
      if (hasEnded()) throw ENDED;
      await write(bytes);
      onProgress({ doneBytes, totalBytes: dump.size });
    }).catch((error: unknown) => (error === ENDED ? undefined : Promise.reject(error))),
  );
  if (output.endsWith(UNREAD))
    throw refusal("the load command exited with 0 before it had read the whole dump: correct it");
  if (code !== 0) {
    const note = lack === undefined ? "" : `, and the service ${lack}`;
    throw refusal(`the load command exited with code ${code}${quoted(output)}${note}`);
  }
  await requireDataInside(sandbox, volumes);
  for (const [path, sum] of await standInSums(sandbox, volumes, spec))
    if (sum !== before.get(path))
      throw refusal(
        `the load has also written to ${path}, which is not a volume that is being restored: restore the service with --force, which empties all of its volumes, or load the output of "shoal volume dump" yourself`,
      );
}

/** Checks that a service which has been started again still has the data. A shell may have cut its shutdown short. */
export async function requireSaved(sandbox: RunningSandbox, dump: Dump, command: string) {
  await sandbox.untilReady();
  const { output } = await sandbox.shell(['sh -c "$1" 2>/dev/null | wc -c', "sh", command]);
  await sandbox.stop();
  if (/^\d+$/.test(output) && Number(output) < dump.size / 2)
    throw refusal(
      `after a restart, the service's dump has ${output} bytes instead of ${dump.size}, so it has not saved the data: make sure that the server gets the stop signal, or let the load command save it. The dump command must work without a network`,
    );
}

const NOT_DATA = /^(\/var)?\/(logs?|run|tmp|cache)(\/|$)|archive|backup/i;

/** Returns a checksum of the files at each path whose volume is about to be deleted, such as that of a WAL. */
async function standInSums(sandbox: RunningSandbox, volumes: string[], spec: TaskSpec) {
  const paths = await sandbox.paths();
  const sums = new Map<string, string>();
  const restorable = writableMountsOf(spec)
    .filter(({ kind }) => kind === "volume" || kind === "image-volume")
    .map(({ target }) => plainPath(target));
  for (const [name, path] of paths) {
    if (volumes.includes(name) || NOT_DATA.test(path) || !restorable.includes(path)) continue;
    const inner = [...paths.values()].filter((it) => it.startsWith(`${path}/`));
    const args = [
      ...inner.flatMap((it) => ["-path", it, "-prune", "-o"]),
      ...["*.log", "*.pid", "*.lock"].flatMap((it) => ["!", "-name", it]),
    ];
    const script = 'find "$@" -type f -exec md5sum {} + 2>/dev/null | sort | md5sum';
    sums.set(path, (await sandbox.shell([script, "sh", path, ...args])).output);
  }
  return sums;
}

/** The sandbox's other volumes are about to be deleted. */
async function requireDataInside(sandbox: RunningSandbox, volumes: string[]): Promise<void> {
  const paths = await sandbox.paths();
  if (paths.size === volumes.length) return;
  const sizes: { name: string; path: string; kib: number }[] = [];
  for (const [name, path] of paths) {
    const { output } = await sandbox.shell(['du -skx "$1" 2>/dev/null', "sh", path]);
    // `du -x` does not stop at another volume of the same file system.
    sizes.push({ name, path, kib: Number.parseInt(output, 10) || 0 });
  }
  for (const outer of sizes.sort((a, b) => b.path.length - a.path.length))
    for (const inner of sizes.filter(({ path }) => path.startsWith(`${outer.path}/`)))
      outer.kib -= inner.kib;
  const [largest] = sizes.sort((a, b) => b.kib - a.kib);
  if (!largest || volumes.includes(largest.name) || largest.kib < DATA_KIB_MIN) return;
  throw refusal(
    `the service keeps most of its data at ${largest.path}, which is not a volume that is being restored: restore the volume that is mounted there, or mount one`,
  );
}

/** Less is only sockets, lock files and empty directories. */
const DATA_KIB_MIN = 64;
