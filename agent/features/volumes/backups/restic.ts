/** Runs restic in a job's container, with deadlines, and turns its output into results and errors. */
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { isEngineUnavailable } from "../../../platform/engine/errors.ts";
import { STOPPED_BACKUP } from "../../../platform/engine/stray-jobs.ts";
import { isDirectoryRepository } from "../../../../core/objects/backup-labels.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import type { JobProgress, RepositoryAccess } from "../../../../net/rpc/backup-schemas.ts";
import { CA_VARIABLE, proxyVariable, secretsOf } from "./connection.ts";
import { cleanUpLater, type Command, RUN_DIR, startJobContainer } from "./container.ts";
import { type Exec, execute, type LineConsumer, type Outcome, shellQuote } from "./execute.ts";
import { UNREADABLE } from "./unreadable.ts";

const REPOSITORY_DIR = "/repository";
const REASON_LENGTH_MAX = 600;
/** How long restic gets to remove its lock after SIGINT. */
const INTERRUPT_SECONDS = 5;
const UNLOCK_MS = 120_000;
/** The exit code of `restic backup` if it has created a snapshot, but could not read some files. */
export const INCOMPLETE_SNAPSHOT = 3;

/** Runs restic with the variables from the tmpfs, and records its PID for `close`. */
const RESTIC = `set -a; . ${RUN_DIR}/env; echo $$ > ${RUN_DIR}/pid; exec restic "$@"`;
/**
 * Runs restic on standard input, but withholds the end of the input until the agent confirms that the data is complete.
 * Otherwise restic would save a truncated snapshot if the dump failed or the connection broke. If restic exits first,
 * the wait ends too.
 */
const RESTIC_ON_INPUT = `{ cat; until [ -e ${RUN_DIR}/complete ]; do sleep 0.1; done; } | { sh -c '${RESTIC}' sh "$@"; code=$?; : > ${RUN_DIR}/complete; exit $code; }`;
/** Exits with restic's code, but after a success only once the agent has closed standard input. */
const RESTIC_UNTIL_READ = `sh -c '${RESTIC}' sh "$@" </dev/null || exit; read -r _; exit 0`;
const CA_DIR = `${RUN_DIR}/certificates`;
/** Stores the variables and the private CAs. restic's `--cacert` would replace the image's own CAs. */
const CONFIGURE = `cat > ${RUN_DIR}/env && . ${RUN_DIR}/env && mkdir -p ${CA_DIR} && printf %s "$${CA_VARIABLE}" > ${CA_DIR}/ca.pem`;
const INTERRUPT = `pid=$(cat ${RUN_DIR}/pid) && kill -INT "$pid" && for _ in $(seq ${INTERRUPT_SECONDS}0); do kill -0 "$pid" || break; sleep 0.1; done`;

export const DISK_FULL = "the disk is full";
export const NO_SPACE = /no space left on device|disk quota exceeded|storage backend has reached/i;
export const NO_BUCKET = /bucket does not exist|bucket not found|NoSuchBucket/i;
const REJECTED = "the S3 server rejected the credentials";
/** Errors that restic would retry for minutes although they are permanent, and how to fix them. */
const PERMANENT_ERRORS: readonly [pattern: RegExp, hint: string][] = [
  [NO_SPACE, DISK_FULL],
  [/wrong password/i, "the repository's password is wrong"],
  [
    /Proxy Authentication Required|password authentication failed/,
    "the proxy rejected its user or password",
  ],
  // Only the failure of a tunnel has a status text after the URL.
  [/": Forbidden$/m, "the proxy refused the connection: check its rules, or NO_PROXY"],
  [/access denied|access key id|signature we calculated|SignatureDoesNotMatch/i, REJECTED],
  [NO_BUCKET, "the bucket does not exist"],
  [/bucket name|bucket is not valid/i, "the bucket name is invalid"],
  [/exec: .*restic: not found/, "the image does not contain restic"],
  [
    /x509: /,
    "the S3 server's certificate is not trusted: for a private CA, add its certificate to the credentials",
  ],
  [/read-only file system/i, "the file system is read-only"],
];
/** restic's exit code does not say why these have failed, so any cause that is not known to be local may be damage. */
const READS = ["restore", "dump", "ls", "stats"];
/** Other commands fail for many reasons, and only their message shows damage. */
const DAMAGE =
  /ciphertext verification failed|invalid data returned|not found in (?:the )?(?:index|repository)|packs from index missing|^pack \w/im;
const DAMAGE_LENGTH_MAX = 200;
const UNREACHABLE = /connection refused|no such host|network is unreachable|no route to host/i;
/** This node cannot open the repository, sees another one at its address, or cannot write the files. */
const LOCAL_CAUSES = [
  // A server may also deny access to single objects, or to missing ones.
  ...PERMANENT_ERRORS.flatMap(([pattern, hint]) => (hint === REJECTED ? [] : pattern)),
  UNREACHABLE,
  /repository does not exist|unable to open (?:config file|repository)|no matching ID found/,
  / \/restored?\/.*: (?:operation not (?:permitted|supported)|permission denied|file name too long|input\/output error)/,
];
/** Higher exit codes mean that a signal has ended restic, such as that of the OOM killer. */
const OWN_CODE_MAX = 128;

const statusLine = z.object({
  message_type: z.literal("status"),
  total_bytes: z.number().optional(),
  bytes_done: z.number().optional(),
  bytes_restored: z.number().optional(),
});
const wrapped = z.object({ message: z.string() });
/** With --json, newer versions of restic wrap their errors. */
const errorLine = wrapped.or(z.object({ error: wrapped }).transform(({ error }) => error));

export type RunOptions = {
  /** Exit codes other than 0 that are not errors. `any` accepts all. */
  allowed?: number[] | "any";
  /** A deadline for a command that only reads metadata. It also makes an unreachable server a permanent error. */
  probeMs?: number;
  stdoutBytesMax?: number;
  isOutputDropped?: true;
  /** Receives standard output instead of `stdout`. `untilRead` resolves once it has all of it. */
  onOutput?(bytes: Uint8Array): Promise<void>;
  untilRead?: Promise<void>;
  /** Receives the status lines of `--json`, which are then left out of `stdout`. */
  onProgress?(progress: JobProgress): void;
  /** Receives each line of standard output, unless `onProgress` is set. Lines for which it returns true are dropped. */
  consumeLine?: LineConsumer;
  /** Receives each line of standard error. Lines for which it returns true are dropped. */
  consumeErrorLine?: LineConsumer;
  /** Writes restic's input. The snapshot is saved only if the function returns. */
  feed?(write: Command["write"], signal: AbortSignal): Promise<void>;
};

export type Restic = {
  /** @throws {ClusterError} with restic's reason if it fails. */
  run(args: string[], options?: RunOptions): Promise<Outcome>;
  /** Runs a shell script in the container, and returns its output. */
  shell(script: string, ...args: string[]): Promise<string>;
  /** Returns the error for a failed command. */
  failure(outcome: Pick<Outcome, "stderr" | "isRead">): ClusterError;
};

export type ResticOptions = {
  socketPath: string;
  access: RepositoryAccess;
  containerName: string;
  /** restic treats the locks of dead processes with the same hostname as stale. */
  hostname: string;
  canWrite: boolean;
  mounts: object[];
  /** True if no task may write to the mounts meanwhile. */
  isStopped?: boolean | undefined;
  signal: AbortSignal;
};

/** Turns the container to another repository, unless that needs other mounts or a network that it lacks. */
export type Reopen = (access: RepositoryAccess) => Promise<Restic | undefined>;

/** The containers that this node's jobs use. They end with the agent. */
const running = new Set<Pick<ResticOptions, "containerName">>();
/** The removals of locks in progress, by container name. */
const unlocking = new Map<string, Promise<unknown>>();

/** Starts a container, passes it to `use`, and removes it afterwards. */
export async function withRestic<T>(
  options: ResticOptions,
  use: (restic: Restic, reopen: Reopen) => Promise<T>,
): Promise<T> {
  const own = { containerName: options.containerName };
  running.add(own);
  try {
    await Promise.allSettled([unlocking.get(own.containerName)]);
    return await inContainer(options, use, () =>
      cleanUpLater(() => removeLock({ ...options, signal: AbortSignal.timeout(UNLOCK_MS) })),
    );
  } finally {
    running.delete(own);
  }
}

/** Replaces the container of an interrupted run, and removes its lock. Returns false while its name is in use. */
export async function removeLock(options: ResticOptions): Promise<boolean> {
  const { containerName: name } = options;
  if (unlocking.has(name) || [...running].some((it) => it.containerName === name)) return false;
  const removal = inContainer({ ...options, mounts: [] }, (restic) => restic.run(["unlock"]));
  unlocking.set(name, removal);
  await removal.finally(() => unlocking.delete(name));
  return true;
}

async function inContainer<T>(
  options: ResticOptions,
  use: (restic: Restic, reopen: Reopen) => Promise<T>,
  onLockLeft?: () => void,
): Promise<T> {
  const { socketPath, access, signal } = options;
  const { repository, image, registryAuth } = access;
  const isDirectory = isDirectoryRepository(repository);
  const bind = {
    Type: "bind",
    Source: repository,
    Target: REPOSITORY_DIR,
    ReadOnly: !options.canWrite,
  };
  const spec = {
    program: "restic",
    name: options.containerName,
    hostname: options.hostname,
    image,
    registryAuth,
    hasNetwork: !isDirectory,
    mounts: [...options.mounts, ...(isDirectory ? [bind] : [])],
    ...(options.mounts.length > 0 && {
      jobLabel: options.isStopped ? STOPPED_BACKUP : options.containerName,
    }),
    // The next agent has no password with which to remove the lock. A container with volumes has to end at once.
    ...(options.mounts.length === 0 && { onOrphaned: INTERRUPT }),
  };
  const container = await startJobContainer(socketPath, spec, signal).catch((error: unknown) => {
    signal.throwIfAborted();
    const reason = reasonOf(error);
    if (/bind source path does not exist/.test(reason)) {
      throw new ClusterError(
        "docker",
        `the directory ${repository} does not exist: create or mount it`,
      );
    }
    if (!/executable file not found/.test(reason)) throw error;
    throw new ClusterError(
      "docker",
      `the image ${image} has no shell: use an image with restic and sh`,
    );
  });
  const exec: Exec = (args, execOptions) => execute(socketPath, container.id, args, execOptions);
  const open = async (access: RepositoryAccess) => {
    const env = {
      ...access.env,
      RESTIC_REPOSITORY: isDirectory ? REPOSITORY_DIR : access.repository,
      RESTIC_CACHE_DIR: "/tmp/restic-cache",
      RESTIC_PROGRESS_FPS: "1",
      TZ: "UTC",
      ...(CA_VARIABLE in access.env && { SSL_CERT_DIR: `${CA_DIR}:/etc/ssl/certs` }),
    };
    const lines = Object.entries(env).map(([name, value]) => `${name}=${shellQuote(value)}\n`);
    const restic = createRestic(exec, { ...options, access });
    const written = await exec(["sh", "-c", CONFIGURE], {
      signal,
      feed: (command) => command.write(Buffer.from(lines.join(""))).then(command.endInput),
    });
    if (written.code !== 0) throw restic.failure(written);
    return restic;
  };
  const reopen: Reopen = async (other) => {
    const fits = isDirectory
      ? other.repository === repository
      : !isDirectoryRepository(other.repository);
    return fits && other.image === image ? open(other) : undefined;
  };
  try {
    return await use(await open(access), reopen);
  } catch (error) {
    const grace = AbortSignal.timeout(2 * INTERRUPT_SECONDS * 1_000);
    const interrupted = await exec(["sh", "-c", INTERRUPT], { signal: grace }).catch(() => {});
    // The script fails with 1 if restic has ended by itself, and the engine with more if the container is going.
    const isInterrupted = interrupted && interrupted.code <= 1;
    // The lock would fail the retention of every other node.
    if (options.canWrite && (!isInterrupted || isEngineUnavailable(error))) onLockLeft?.();
    throw error;
  } finally {
    await container.remove();
  }
}

export function createRestic(
  exec: Exec,
  { access, signal }: Pick<ResticOptions, "access" | "signal">,
): Restic {
  const failure: Restic["failure"] = ({ stderr, isRead }) => {
    const isUnreadable =
      DAMAGE.test(stderr) || (isRead && !LOCAL_CAUSES.some((it) => it.test(stderr)));
    return new ClusterError(
      "docker",
      describeFailure(stderr, access),
      isUnreadable ? UNREADABLE : {},
    );
  };
  const shell: Restic["shell"] = async (script, ...args) => {
    const outcome = await exec(["sh", "-c", script, "sh", ...args], { signal });
    if (outcome.code !== 0) throw failure(outcome);
    return outcome.stdout.toString();
  };
  const run: Restic["run"] = async (
    args,
    {
      allowed = [],
      probeMs,
      onProgress,
      feed,
      stdoutBytesMax,
      isOutputDropped,
      onOutput,
      untilRead,
      consumeLine,
      consumeErrorLine,
    } = {},
  ) => {
    const stop = new AbortController();
    const stopped = AbortSignal.any([signal, stop.signal]);
    const isRead = READS.includes(args.find((it) => !it.startsWith("-")) ?? "");
    let lastStderr = "";
    let interrupted: Promise<unknown> | undefined;
    const onDeadline = () => {
      const reason = lastStderr === "" ? "" : `: ${describeFailure(lastStderr, access)}`;
      const message = `repository ${access.repository} did not respond within ${(probeMs ?? 0) / 1_000} s${reason}`;
      stop.abort(new ClusterError("docker", message));
    };
    const timer = probeMs === undefined ? undefined : setTimeout(onDeadline, probeMs);
    const feedAndConfirm = async (command: Command) => {
      await feed?.(command.write, stopped);
      command.endInput();
      await shell(`: > ${RUN_DIR}/complete`);
    };
    try {
      const plain = untilRead ? RESTIC_UNTIL_READ : RESTIC;
      const script = feed ? RESTIC_ON_INPUT : `${plain}${isOutputDropped ? " > /dev/null" : ""}`;
      const ended = await exec(["sh", "-c", script, "sh", ...args], {
        signal: stopped,
        stdoutBytesMax,
        onOutput,
        ...(untilRead && { feed: (command) => untilRead.then(command.endInput) }),
        consumeErrorLine,
        ...(feed ? { feed: feedAndConfirm } : {}),
        ...(consumeLine && { consumeLine }),
        ...(onProgress ? { consumeLine: (line) => reportProgress(line, onProgress) } : {}),
        onStderr: (stderr) => {
          lastStderr = stderr;
          if (probeMs !== undefined && NO_BUCKET.test(stderr)) {
            // restic 0.18 would retry for 15 minutes. It has to exit, because the caller may create the bucket next.
            interrupted ??= exec(["sh", "-c", INTERRUPT], { signal }).catch(() => {});
            return;
          }
          const isPermanent =
            PERMANENT_ERRORS.some(([pattern]) => pattern.test(stderr)) ||
            (probeMs !== undefined && UNREACHABLE.test(stderr));
          if (isPermanent && stderr.endsWith("\n")) stop.abort(failure({ stderr, isRead }));
        },
      });
      const outcome = { ...ended, isRead: isRead && ended.code <= OWN_CODE_MAX };
      if (outcome.code === 0 || allowed === "any" || allowed.includes(outcome.code)) return outcome;
      throw failure(outcome);
    } finally {
      clearTimeout(timer);
      stop.abort(new ClusterError("docker", "restic has exited"));
      await interrupted;
    }
  };
  return { run, shell, failure };
}

function reportProgress(line: string, onProgress: (progress: JobProgress) => void): boolean {
  const status = statusLine.safeParse(parseJson(line)).data;
  if (!status) return false;
  const doneBytes = status.bytes_done ?? status.bytes_restored ?? 0;
  const totalBytes = status.total_bytes ?? 0;
  onProgress({ doneBytes, ...(totalBytes >= doneBytes && totalBytes > 0 ? { totalBytes } : {}) });
  return true;
}

/** Summarizes restic's error output in one line, with a hint if the cause is known, and without secrets. */
export function describeFailure(
  stderr: string,
  { repository, env }: Pick<RepositoryAccess, "repository" | "env">,
): string {
  const lines = stderr
    .split("\n")
    .map((line) => errorLine.safeParse(parseJson(line)).data?.message ?? line)
    .map((line) => line.trim())
    .filter((line) => line !== "");
  const [pattern, cause] = PERMANENT_ERRORS.find(([candidate]) => candidate.test(stderr)) ?? [];
  // Without a tunnel, restic cannot tell a proxy's status 403 from the server's.
  const isRelayed = proxyVariable(repository) === "HTTP_PROXY" && "HTTP_PROXY" in env;
  const hint =
    cause === REJECTED && isRelayed ? `the proxy refused the request, or ${cause}` : cause;
  const redact = (text: string) =>
    secretsOf(env).reduce(
      (it, secret) => it.replaceAll(secret, "***"),
      text.replaceAll(REPOSITORY_DIR, () => repository),
    );
  // A check ends with advice, and names the damage before that.
  const damage = lines.slice(0, -4).find((line) => DAMAGE.test(line));
  const lead = damage && !pattern ? `${redact(damage).slice(0, DAMAGE_LENGTH_MAX)}; ` : "";
  const relevant = lines.find((line) => pattern?.test(line)) ?? lines.slice(-4).join("; ");
  const text = `${lead}${redact(relevant)}` || "it exited without a message";
  // The verdict is at the end.
  const end = text.length > REASON_LENGTH_MAX ? `...${text.slice(-REASON_LENGTH_MAX / 5)}` : "";
  const reason = `${text.slice(0, REASON_LENGTH_MAX - end.length)}${end}`;
  return hint === undefined ? `restic failed: ${reason}` : `${hint} (restic: ${reason})`;
}
