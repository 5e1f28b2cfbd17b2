/**
 * The way to a cluster by ssh, as docker's own: each connection is a `docker system dial-stdio` on the host. Calls find
 * it as a socket of this machine, which leads there.
 */
import { type ChildProcess, type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ClusterError } from "../../core/errors.ts";
import { createAnswerReader } from "../api/proxy/response-reader.ts";
import { destroyWhenGone } from "../host/socket-peer.ts";

/** `path`: of shoal's socket there; docker's usual one is the engine's, unless the host was installed otherwise. */
export type SshTarget = { type: "ssh"; host: string; user?: string; port?: string; path: string };

/** Each is a process here and two there. */
const CONNECTIONS_MAX = 16;
const CONNECT_TIMEOUT_S = 10;
/** What ssh says is read from its end: a host may greet with a page of text. */
const SAID_LENGTH_MAX = 4_000;
/** What a shell says of a program that it does not find. */
const NOT_FOUND = 127;

/** A host has a name, or an address; what else is in it could be an option, or an order to a shell here or there. */
const ADDRESS =
  /^ssh:\/\/(?:(\w[\w.+@-]*)@)?(?:\[([\da-f:]+)\]|(\w[\w.-]*))(?::(\d{1,5}))?(\/[\w./-]*)?$/i;

/** Undefined when it is none that can be used. */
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

/** `ssh://alice@h1:22` */
export function sshName({ host, user, port }: SshTarget): string {
  const authority = host.includes(":") ? `[${host}]` : host;
  return `ssh://${user === undefined ? "" : `${user}@`}${authority}${port === undefined ? "" : `:${port}`}`;
}

/** Nothing of it asks: a password's question would come with every connection, and into whatever is on the screen. */
function argumentsOf({ host, user, port, path }: SshTarget): string[] {
  const options = ["-T", "-o", "BatchMode=yes", "-o", `ConnectTimeout=${CONNECT_TIMEOUT_S}`];
  if (user !== undefined) options.push("-l", user);
  if (port !== undefined) options.push("-p", port);
  return [...options, "--", host, "docker", "--host", `unix://${path}`, "system", "dial-stdio"];
}

type Line = {
  client: net.Socket;
  ssh: ChildProcess;
  /** `idle`: between a whole answer and the next question. `raw`: bytes go both ways from now on. */
  state: "asked" | "answering" | "idle" | "raw";
};
const NEXT_STATE = { open: "answering", done: "idle", raw: "raw", "endless-head": "raw" } as const;

/**
 * Gives the path of the socket. It and all that it has started end with this process, and do not keep it. What fails on
 * the way is an answer with status 503 that says why.
 * @throws {ClusterError} unavailable when this machine has no ssh.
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
  const lines = new Set<Line>();
  const serve = (client: net.Socket) => {
    client.on("error", () => client.destroy());
    client.unref();
    destroyWhenGone(client);
    if (lines.size >= CONNECTIONS_MAX) {
      const idle = [...lines].find(({ state }) => state === "idle");
      if (!idle) {
        refuse(
          client,
          `${CONNECTIONS_MAX} connections by ssh are open already: close some logs or shells`,
        );
        return;
      }
      lines.delete(idle);
      idle.client.destroy();
    }
    const line = openLine(client, spawn(program, argumentsOf(target)), (why) =>
      refuse(client, `Cannot reach the cluster at ${sshName(target)}: ${why}`),
    );
    lines.add(line);
    client.on("close", () => {
      lines.delete(line);
      line.ssh.kill();
    });
  };
  net.createServer({ allowHalfOpen: true }, serve).listen(path).unref();
  const end = () => {
    for (const { ssh } of lines) ssh.kill();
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

/** `refuse`: told when ssh has ended before there was an answer. */
function openLine(
  client: net.Socket,
  ssh: ChildProcessWithoutNullStreams,
  refuse: (why: string) => void,
): Line {
  const line: Line = { client, ssh, state: "asked" };
  let answer = createAnswerReader("GET", true);
  let said = "";
  client.on("data", () => {
    if (line.state !== "idle") return;
    line.state = "asked";
    answer = createAnswerReader("GET", true);
  });
  ssh.stdout.on("data", (bytes: Uint8Array) => {
    if (line.state !== "raw") line.state = NEXT_STATE[answer.read(bytes)];
  });
  ssh.stderr.on("data", (text: Buffer) => {
    said = (said + text.toString()).slice(-SAID_LENGTH_MAX);
  });
  // It ends before what is written to it, and says why by its exit code.
  ssh.stdin.on("error", () => undefined);
  ssh.on("close", (code) => {
    if (line.state === "asked") refuse(reasonOf(code, said));
    else client.end();
  });
  client.pipe(ssh.stdin);
  ssh.stdout.pipe(client, { end: false });
  ssh.unref();
  for (const pipe of [ssh.stdout, ssh.stderr]) (pipe as net.Socket).unref();
  return line;
}

/** From what ssh, the shell there or docker has said last. */
function reasonOf(code: number | null, said: string): string {
  const last = said.trim().split("\n").at(-1)?.trim() || `ssh has ended with exit code ${code}`;
  if (/Permission denied|Host key/.test(last)) {
    return `${last} (ssh has to get in there without a question)`;
  }
  return code === NOT_FOUND ? `there is no docker command on that host (${last})` : last;
}

/** Once it has asked: a client takes no answer before. */
function refuse(client: net.Socket, message: string): void {
  const body = JSON.stringify({ message });
  const answer = () =>
    client.end(
      `HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: ${Buffer.byteLength(body)}\r\n\r\n${body}`,
    );
  if (client.bytesRead > 0) answer();
  else client.once("data", answer);
}
