/** Logs in to the hosts, gains root access and runs scripts. */
import { ClusterError } from "../../../core/errors.ts";
import { oneAtATime } from "../../../net/wait.ts";
import {
  askForHostKey,
  runSsh,
  SSH_FAILED,
  sshFailure,
  type SshResult,
  type SshTarget,
} from "../ssh.ts";
import { endLiveProgress } from "../progress.ts";
import { readPassword } from "./password.ts";

const LOGIN_TIMEOUT_MS = 120_000;
const SCRIPT_TIMEOUT_MS = 360_000;
const PASSWORD_PROMPTS_MAX = 3;
/** sshd starts to drop logins when 10 are pending, which matters if all hosts share a jump host. */
const PARALLEL_MAX = 8;

/** The remote commands contain no variable text, and mean the same in sh, csh and fish. */
const IDENTIFY = `sh -c 'echo "@id $(id -u) $(id -un) $(id -Gn)"; test $(id -u) = 0 || LC_ALL=C sudo -n -k true'`;
/** `read` consumes exactly one line, so the rest of the input is left for the script. */
const RUN_SCRIPT = `sh -c 'read -r script && eval "$(echo "$script" | base64 -d)"'`;
/** sudo's search path lacks /usr/local/bin on some distributions. */
const ENVIRONMENT =
  "export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH:/snap/bin";

/** A host as the user wrote it, and its SSH address. */
export type HostArgument = { name: string; target: SshTarget };

export type Login = HostArgument & {
  /** The target whose commands run as root. */
  root: SshTarget;
  user: string;
  /** True if the user can open shoal's socket without sudo. */
  hasSocketAccess: boolean;
};

/**
 * Returns a function that logs in to a host. Prompts appear one at a time, and a sudo password is asked again only for
 * a host that rejects it. The function throws a {@link ClusterError} that includes the remedy.
 */
export function createLogins(hasTerminal: boolean): (host: HostArgument) => Promise<Login> {
  let password: string | undefined;
  const inTurn = oneAtATime();

  const findPassword = async ({ name, target }: HostArgument, user: string): Promise<string> => {
    for (let promptCount = 0; ; promptCount += 1) {
      let reason = "";
      if (password !== undefined) {
        // Send nothing but the password, because sudo would take further lines for more attempts.
        const result = await runSsh({ ...target, sudo: { password } }, "true", {
          timeoutMs: LOGIN_TIMEOUT_MS,
        });
        if (result.code === 0) return password;
        if (result.code === SSH_FAILED || /sudoers|not allowed/.test(result.stderr))
          throw sudoError(user, failureOf(result));
        reason = "sudo rejected the password. ";
      }
      if (promptCount === PASSWORD_PROMPTS_MAX) throw sudoError(user, "the password is wrong");
      endLiveProgress();
      password = await readPassword(`${reason}Password of ${user} for sudo on ${name}: `);
    }
  };

  return async (host) => {
    const { target } = host;
    const identify = () => runSsh(target, IDENTIFY, { timeoutMs: LOGIN_TIMEOUT_MS });
    let result = await identify();
    if (hasTerminal && hostKeyState(result) === "unknown") {
      await inTurn(() => {
        endLiveProgress();
        return askForHostKey(target);
      });
      result = await identify();
    }
    const [uid, user = "", ...groups] = factLines(result.stdout, "id")[0]?.split(" ") ?? [];
    if (uid === undefined || result.code === SSH_FAILED) throw loginError(target, result);
    const login = { ...host, user, hasSocketAccess: uid === "0" || groups.includes("docker") };
    if (uid === "0") return { ...login, root: target };
    if (result.code === 0) return { ...login, root: { ...target, sudo: {} } };
    if (!/password is required|authentication is required/.test(result.stderr))
      throw sudoError(user, failureOf(result));
    if (!hasTerminal)
      throw sudoError(user, "sudo needs a password, and there is no terminal to ask for it");
    const sudo = { password: await inTurn(() => findPassword(host, user)) };
    return { ...login, root: { ...target, sudo } };
  };
}

function hostKeyState({ code, stderr }: SshResult): "changed" | "unknown" | undefined {
  if (code !== SSH_FAILED || !stderr.includes("Host key verification failed")) return undefined;
  return /HAS CHANGED|has changed|REVOKED/.test(stderr) ? "changed" : "unknown";
}

function loginError({ host, user, port }: SshTarget, result: SshResult): ClusterError {
  const words = `${port === undefined ? "" : `-p ${port} `}${user === undefined ? "" : `${user}@`}${host}`;
  const keyState = hostKeyState(result);
  const denial = /^.*Permission denied.*$/m.exec(result.stderr)?.[0].trim();
  let message = `Cannot log in: ${failureOf(result)}`;
  // cloud-init gives root's key a forced command, which prints this sentence.
  const cloudUser = /Please login as the user "([\w.-]+)"/.exec(result.stdout)?.[1];
  if (cloudUser !== undefined) {
    const address = `${cloudUser}@${host.includes(":") ? `[${host}]` : host}${port === undefined ? "" : `:${port}`}`;
    message = `Cannot log in: the host's cloud image allows only the user ${cloudUser}. Name the host as ${address}; shoal then uses sudo`;
  } else if (keyState === "changed") {
    message = `The SSH host key differs from the known key. Run "ssh ${words}" for details, and remove the old key only if you know why it changed`;
  } else if (keyState === "unknown") {
    message = `The SSH host key is not known. Run "ssh ${words}" in a terminal to verify and accept it, or add it to your known_hosts file`;
  } else if (denial !== undefined) {
    message = `Cannot log in: ${denial} shoal needs a login without prompts: install your key with "ssh-copy-id ${words}", and load a key that has a passphrase with ssh-add`;
  }
  return new ClusterError("unavailable", message);
}

function sudoError(user: string, reason: string): ClusterError {
  return new ClusterError(
    "failed-precondition",
    `User ${user} cannot become root: ${reason.replace(/\.$/, "")}. Log in as root, or as a user who may run any command with sudo (without a password, if there is no terminal)`,
  );
}

function failureOf({ code, stderr }: SshResult): string {
  if (code === null) return "the host did not respond in time";
  // The first line about the connection has the cause. With a jump host, the last line only says that it closed.
  const cause = code === SSH_FAILED ? /^(?:ssh|channel \d+): .*\S/m.exec(stderr)?.[0] : undefined;
  if (cause !== undefined) return sshFailure(code, cause);
  return stderr.trim().split("\n").at(-1)?.trim() || sshFailure(code, stderr);
}

/**
 * Runs a shell script and returns its output. The script and its arguments are sent on standard input.
 * @throws {ClusterError} with the script's error output if it fails.
 */
export async function runScript(
  target: SshTarget,
  script: string,
  args: readonly string[],
  options: { input?: Uint8Array; timeoutMs?: number; onSent?(bytes: number): void } = {},
): Promise<string> {
  const words = args.map((word) => `'${word.replaceAll("'", "'\\''")}'`);
  const text = `${ENVIRONMENT}\nset -- ${words.join(" ")}\n${script}`;
  const line = Buffer.from(`${Buffer.from(text).toString("base64")}\n`);
  const result = await runSsh(target, RUN_SCRIPT, {
    timeoutMs: SCRIPT_TIMEOUT_MS,
    ...options,
    input: options.input ? [line, options.input] : [line],
  });
  if (result.code === 0) return result.stdout;
  if (result.code === null || result.code === SSH_FAILED)
    throw new ClusterError("unavailable", `The SSH connection failed: ${failureOf(result)}`);
  throw new ClusterError("failed-precondition", result.stderr.trim() || `exit code ${result.code}`);
}

/** Returns the values of the lines `@NAME VALUE`. Other lines may come from the user's shell profile. */
export function factLines(output: string, name: string): string[] {
  const prefix = `@${name} `;
  return output
    .split("\n")
    .flatMap((line) => (line.startsWith(prefix) ? [line.slice(prefix.length)] : []));
}

export type Problem = { host?: string; message: string };

/**
 * Runs `task` for every host, several at a time, and returns the successful results in order. A {@link ClusterError} is
 * added to `problems` and does not stop the other hosts.
 */
export async function onEachHost<Host extends { name: string }, Result>(
  hosts: readonly Host[],
  problems: Problem[],
  task: (host: Host) => Promise<Result>,
): Promise<Result[]> {
  const results = hosts.map((): Result[] => []);
  const queue = hosts.entries();
  const work = async () => {
    for (const [index, host] of queue) {
      try {
        results[index] = [await task(host)];
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        problems.push({ host: host.name, message: error.message });
      }
    }
  };
  await Promise.all(Array.from({ length: PARALLEL_MAX }, work));
  return results.flat();
}
