/**
 * Connects to a cluster over SSH as the Docker CLI does: each connection runs `docker system dial-stdio` on the remote
 * host. Callers use a local Unix socket that forwards to those processes. Also runs other commands on a host.
 */
import { type ChildProcess, type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import net from "node:net";
import { tmpdir } from "node:os";
import { Readable } from "node:stream";
import { ClusterError } from "../../core/errors.ts";
import { createResponseReader } from "../api/proxy/response-reader.ts";
import { destroyWhenGone } from "../platform/host/socket-peer.ts";
import { cleanUpAtExit, cleanups, newSocketPath, RATE_LIMIT_S, sharedLogin } from "./ssh-logins.ts";

/**
 * An ssh:// endpoint. `path` is the path of shoal's socket on the remote host. It is needed because the default Docker
 * socket there usually belongs to the engine.
 */
export type SshTarget = {
  type: "ssh";
  host: string;
  user?: string;
  port?: string;
  path: string;
  /** Runs the remote command with sudo. The password is sent on standard input. */
  sudo?: { password?: string };
};

/** Limits the concurrent SSH connections, because each needs one local process and two remote processes. */
const CONNECTIONS_MAX = 16;
const CONNECT_TIMEOUT_S = 10;
/** Only the end of ssh's error output is kept, because a login banner can be long. */
const STDERR_LENGTH_MAX = 4_000;
/** The shell's exit code for "command not found". */
const NOT_FOUND = 127;
/** The exit code of ssh when the connection fails. */
export const SSH_FAILED = 255;
const STDOUT_LENGTH_MAX = 1_000_000;
const KEEPALIVE_S = 15;
const CHUNK_BYTES = 256 * 1024;
/** ssh exits with 255 for every failure, so only its text tells these from a host that is down. */
export const LOGIN_REFUSED = /Permission denied|Host key/i;
const REFUSED = /^ssh: connect to host .*: Connection refused/m;

/** Restricts the characters of an address, so that it cannot inject ssh options or shell commands. */
const ADDRESS =
  /^ssh:\/\/(?:(\w[\w.+@-]*)@)?(?:\[([\da-f:]+)\]|(\w[\w.-]*))(?::(\d{1,5}))?(\/[\w./-]*)?$/i;

/** Returns undefined if the address is not a valid ssh:// URL. */
export function parseSshTarget(address: string, defaultPath: string): SshTarget | undefined {
  const [, user, ip, name, port, path = "/"] = ADDRESS.exec(address) ?? [];
  const host = ip ?? name;
  if (host === undefined) return undefined;
  return {
    type: "ssh",
    host,
    ...(user === undefined ? {} : { user }),
    ...(port === undefined ? {} : { port }),
    path: path === "/" ? defaultPath : path,
  };
}

/** Formats the target as a URL, such as `ssh://alice@h1:22`. */
export function sshName({ host, user, port }: SshTarget): string {
  const authority = host.includes(":") ? `[${host}]` : host;
  return `ssh://${user === undefined ? "" : `${user}@`}${authority}${port === undefined ? "" : `:${port}`}`;
}

function destinationOf({ host, user, port }: SshTarget): string[] {
  return [
    ...(user === undefined ? [] : ["-l", user]),
    ...(port === undefined ? [] : ["-p", port]),
    "--",
    host,
  ];
}

/** Builds the ssh arguments. The remote user's shell interprets `command`. */
function argumentsOf(target: SshTarget, settings: string[], command: string): string[] {
  const options = [...settings, `ConnectTimeout=${CONNECT_TIMEOUT_S}`].flatMap((it) => ["-o", it]);
  return ["-T", ...options, ...destinationOf(target), command];
}

/** @throws {ClusterError} with code `unavailable` if ssh is not installed. */
function findSsh(failure = "Cannot log in"): string {
  const program = Bun.which("ssh", { PATH: process.env["PATH"] ?? "" });
  if (program !== null) return program;
  throw new ClusterError("unavailable", `${failure}: ssh is not installed on this machine`);
}

export const loginOf = (target: SshTarget) => sharedLogin(findSsh(), destinationOf(target));

/** Starts a remote command. BatchMode prevents a password prompt on every connection. */
function spawnSsh(target: SshTarget, command: string): ChildProcessWithoutNullStreams {
  const login = loginOf(target);
  const { sudo } = target;
  // With -k, sudo always reads the password, which would otherwise become the command's input.
  const prefix = sudo?.password === undefined ? "sudo -n " : "sudo -k -S -p '' ";
  const args = argumentsOf(
    target,
    ["BatchMode=yes", `ServerAliveInterval=${KEEPALIVE_S}`, ...login.settings()],
    sudo ? prefix + command : command,
  );
  const ssh = spawn(findSsh(), args);
  ssh.stdout.once("data", () => (login.hasWorked = true));
  // Ignore write errors: if ssh exits early, its exit code gives the reason.
  ssh.stdin.on("error", () => undefined);
  if (sudo?.password !== undefined) ssh.stdin.write(`${sudo.password}\n`);
  return ssh;
}

/** `code` is null if the command timed out. Only the end of long output is kept. */
export type SshResult = { code: number | null; stdout: string; stderr: string };

/**
 * Runs a command on the target, without prompts. `onSent` receives the number of input bytes sent so far.
 * @throws {ClusterError} with code `unavailable` if ssh is not installed.
 */
export async function runSsh(
  target: SshTarget,
  command: string,
  options: RunOptions,
): Promise<SshResult> {
  const result = await runOnce(target, command, options);
  if (result.code !== SSH_FAILED || !REFUSED.test(result.stderr) || !loginOf(target).hasWorked)
    return result;
  // The command has not run, and a host that has just accepted a login probably limits their rate.
  await (options.sleep ?? Bun.sleep)((RATE_LIMIT_S + 1) * 1_000);
  return runOnce(target, command, options);
}

type RunOptions = {
  input?: readonly Uint8Array[];
  timeoutMs: number;
  onSent?(bytes: number): void;
  sleep?: (ms: number) => Promise<unknown>;
};

async function runOnce(
  target: SshTarget,
  command: string,
  options: RunOptions,
): Promise<SshResult> {
  const ssh = spawnSsh(target, command);
  const stop = () => void ssh.kill();
  cleanUpAtExit(stop);
  const output = { stdout: "", stderr: "" };
  for (const [name, max] of [
    ["stdout", STDOUT_LENGTH_MAX],
    ["stderr", STDERR_LENGTH_MAX],
  ] as const) {
    ssh[name].setEncoding("utf8").on("data", (text: string) => {
      output[name] = (output[name] + text).slice(-max);
    });
  }
  Readable.from(chunksOf(options.input ?? [], options.onSent), { highWaterMark: 1 }).pipe(
    ssh.stdin,
  );
  const { promise, resolve } = Promise.withResolvers<number | null>();
  const timer = setTimeout(() => resolve(null), options.timeoutMs);
  ssh.once("close", (code) => resolve(code ?? SSH_FAILED));
  ssh.once("error", (error) => {
    output.stderr = error.message;
    resolve(SSH_FAILED);
  });
  const code = await promise;
  clearTimeout(timer);
  stop();
  cleanups.delete(stop);
  return { code, ...output };
}

function* chunksOf(parts: readonly Uint8Array[], onSent?: (bytes: number) => void) {
  let sent = 0;
  for (const part of parts) {
    for (let at = 0; at < part.length; at += CHUNK_BYTES) {
      const chunk = part.subarray(at, at + CHUNK_BYTES);
      yield chunk;
      sent += chunk.length;
      onSent?.(sent);
    }
  }
}

/** Logs in once with the terminal attached, so that ssh itself can ask whether to accept an unknown host key. */
export async function askForHostKey(target: SshTarget): Promise<void> {
  const args = argumentsOf(target, ["NumberOfPasswordPrompts=0"], "true");
  await Bun.spawn([findSsh(), ...args], { stdio: ["inherit", "ignore", "inherit"] }).exited;
}

type SshConnection = {
  client: net.Socket;
  ssh: ChildProcess;
  /**
   * The state of the HTTP exchange on this connection:
   * - `requested`: a request was sent, and no response bytes have arrived yet.
   * - `responding`: the response is arriving.
   * - `idle`: the response is complete, and the next request has not started.
   * - `raw`: the connection was upgraded to a two-way byte stream.
   */
  state: "requested" | "responding" | "idle" | "raw";
};
const NEXT_STATE = { open: "responding", done: "idle", raw: "raw", "endless-head": "raw" } as const;

/**
 * Opens a local socket that tunnels to the target over SSH, and returns its path. The socket and its ssh processes do
 * not keep this process alive, and are removed when it exits. If a connection fails, the client gets an HTTP 503
 * response with the reason.
 * @throws {ClusterError} with code `unavailable` if ssh is not installed, or the socket cannot be created.
 */
export function openSshSocket(target: SshTarget): string {
  findSsh(`Cannot reach the cluster at ${sshName(target)}`);
  const noSocket = () =>
    new ClusterError(
      "unavailable",
      `Cannot reach the cluster at ${sshName(target)}: failed to create a Unix socket in ${tmpdir()}. Set TMPDIR (on Windows, TEMP) to a writable local directory with a short path, or use a tcp:// endpoint`,
    );
  const path = newSocketPath();
  if (path === undefined) throw noSocket();
  const connections = new Set<SshConnection>();
  const serve = (client: net.Socket) => {
    client.on("error", () => client.destroy());
    client.unref();
    destroyWhenGone(client);
    if (connections.size >= CONNECTIONS_MAX) {
      const idle = [...connections].find(({ state }) => state === "idle");
      if (!idle) {
        refuse(
          client,
          `${CONNECTIONS_MAX} SSH connections are already open: close some logs or shells`,
        );
        return;
      }
      connections.delete(idle);
      idle.client.destroy();
    }
    const ssh = spawnSsh(target, `docker --host unix://${target.path} system dial-stdio`);
    const connection = openSshConnection(client, ssh, (reason) =>
      refuse(client, `Cannot reach the cluster at ${sshName(target)}: ${reason}`),
    );
    connections.add(connection);
    // The client may open its next connection before this one has closed.
    ssh.on("close", () => connections.delete(connection));
    client.on("close", () => {
      connections.delete(connection);
      connection.ssh.kill();
    });
  };
  const server = net.createServer({ allowHalfOpen: true }, serve).listen(path).unref();
  cleanUpAtExit(() => {
    for (const { ssh } of connections) ssh.kill();
  });
  // Bun binds the socket at once, but emits a failure later.
  if (server.listening) return path;
  server.on("error", () => undefined);
  throw noSocket();
}

/** Pipes a client to an ssh process. Calls `refuse` if ssh exits before the response starts. */
function openSshConnection(
  client: net.Socket,
  ssh: ChildProcessWithoutNullStreams,
  refuse: (reason: string) => void,
): SshConnection {
  const connection: SshConnection = { client, ssh, state: "requested" };
  let reader = createResponseReader("GET", true);
  let stderr = "";
  client.on("data", () => {
    if (connection.state !== "idle") return;
    connection.state = "requested";
    reader = createResponseReader("GET", true);
  });
  ssh.stdout.on("data", (bytes: Uint8Array) => {
    if (connection.state !== "raw") connection.state = NEXT_STATE[reader.read(bytes)];
  });
  ssh.stderr.on("data", (text: Buffer) => {
    stderr = (stderr + text.toString()).slice(-STDERR_LENGTH_MAX);
  });
  ssh.on("close", (code) => {
    if (connection.state === "requested") refuse(sshFailure(code, stderr));
    else client.end();
  });
  client.pipe(ssh.stdin);
  ssh.stdout.pipe(client, { end: false });
  ssh.unref();
  for (const pipe of [ssh.stdout, ssh.stderr]) (pipe as net.Socket).unref();
  return connection;
}

/** Derives the reason for a failure from the last line of ssh's error output. */
export function sshFailure(code: number | null, stderr: string): string {
  const last = stderr.trim().split("\n").at(-1)?.trim() || `ssh exited with code ${code}`;
  if (LOGIN_REFUSED.test(last)) {
    return `${last} (SSH must log in without a prompt: use a key and accept the host key first)`;
  }
  if (REFUSED.test(last))
    return `${last} (sshd is not running, or a rule such as "ufw limit ssh" blocks logins for ${RATE_LIMIT_S} s)`;
  return code === NOT_FOUND ? `docker is not installed on that host (${last})` : last;
}

/**
 * Sends a 503 response. It waits for the request first, because an HTTP client discards a response that arrives
 * earlier.
 */
function refuse(client: net.Socket, message: string): void {
  const body = JSON.stringify({ message });
  const respond = () =>
    client.end(
      `HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: ${Buffer.byteLength(body)}\r\n\r\n${body}`,
    );
  if (client.bytesRead > 0) respond();
  else client.once("data", respond);
}
