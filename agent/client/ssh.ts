/**
 * Connects to a cluster over SSH as the Docker CLI does: each connection runs `docker system dial-stdio` on the remote
 * host. Callers use a local Unix socket that forwards to those processes.
 */
import { type ChildProcess, type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ClusterError } from "../../core/errors.ts";
import { createResponseReader } from "../api/proxy/response-reader.ts";
import { destroyWhenGone } from "../host/socket-peer.ts";

/**
 * An ssh:// endpoint. `path` is the path of shoal's socket on the remote host. It is needed because the default Docker
 * socket there usually belongs to the engine.
 */
export type SshTarget = { type: "ssh"; host: string; user?: string; port?: string; path: string };

/** Limits the concurrent SSH connections, because each needs one local process and two remote processes. */
const CONNECTIONS_MAX = 16;
const CONNECT_TIMEOUT_S = 10;
/** Only the end of ssh's error output is kept, because a login banner can be long. */
const STDERR_LENGTH_MAX = 4_000;
/** The shell's exit code for "command not found". */
const NOT_FOUND = 127;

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

/** Builds the ssh arguments. BatchMode prevents a password prompt on every connection. */
function argumentsOf({ host, user, port, path }: SshTarget): string[] {
  const options = ["-T", "-o", "BatchMode=yes", "-o", `ConnectTimeout=${CONNECT_TIMEOUT_S}`];
  if (user !== undefined) options.push("-l", user);
  if (port !== undefined) options.push("-p", port);
  return [...options, "--", host, "docker", "--host", `unix://${path}`, "system", "dial-stdio"];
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
 * @throws {ClusterError} with code `unavailable` if ssh is not installed.
 */
export function openSshSocket(target: SshTarget): string {
  const program = Bun.which("ssh", { PATH: process.env["PATH"] ?? "" });
  if (program === null) {
    throw new ClusterError(
      "unavailable",
      `Cannot reach the cluster at ${sshName(target)}: ssh is not installed on this machine`,
    );
  }
  const dir = mkdtempSync(join(tmpdir(), "shoal-ssh-"));
  const path = join(dir, "docker.sock");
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
    const connection = openSshConnection(client, spawn(program, argumentsOf(target)), (reason) =>
      refuse(client, `Cannot reach the cluster at ${sshName(target)}: ${reason}`),
    );
    connections.add(connection);
    client.on("close", () => {
      connections.delete(connection);
      connection.ssh.kill();
    });
  };
  net.createServer({ allowHalfOpen: true }, serve).listen(path).unref();
  const end = () => {
    for (const { ssh } of connections) ssh.kill();
    rmSync(dir, { recursive: true, force: true });
  };
  process.once("exit", end);
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.once(signal, () => {
      end();
      process.kill(process.pid, signal);
    });
  }
  return path;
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
  // Ignore write errors: if ssh exits early, its exit code gives the reason.
  ssh.stdin.on("error", () => undefined);
  ssh.on("close", (code) => {
    if (connection.state === "requested") refuse(reasonOf(code, stderr));
    else client.end();
  });
  client.pipe(ssh.stdin);
  ssh.stdout.pipe(client, { end: false });
  ssh.unref();
  for (const pipe of [ssh.stdout, ssh.stderr]) (pipe as net.Socket).unref();
  return connection;
}

/** Derives the reason for a failure from the last line of ssh's error output. */
function reasonOf(code: number | null, stderr: string): string {
  const last = stderr.trim().split("\n").at(-1)?.trim() || `ssh exited with code ${code}`;
  if (/Permission denied|Host key/.test(last)) {
    return `${last} (SSH must log in without a prompt: use a key and accept the host key first)`;
  }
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
