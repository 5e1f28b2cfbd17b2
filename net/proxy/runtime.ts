/** A client for HAProxy's runtime API. Source: HAProxy's management guide, sections 9.3 and 9.4. */
import { connect } from "node:net";
import { join } from "node:path";
import { waitUntil } from "../wait.ts";
import { MASTER_SOCKET, WORKER_SOCKET } from "./layout.ts";
import { CERTIFICATE_LIST, MAPS, type Maps } from "./render.ts";

const TIMEOUT_MS = 10_000;
const MASTER_WAIT_MS = 2_000;
/** A line of commands must fit in HAProxy's buffer of 16 KiB. */
const LINE_LENGTH_MAX = 8_000;

export type WorkerInfo = { pid: string; version: string; description: string };

/** The part of a worker's state that changes without a reload. */
export type WorkerState = {
  maps: Maps;
  /** Whether each server gets new requests, by `BACKEND/SERVER`. */
  servers: Map<string, boolean>;
  /** The file names in the certificate list. */
  certificates: Set<string>;
};

export type Runtime = ReturnType<typeof createRuntime>;

/** Creates a client for the sockets in `runDir`. Its calls reject if HAProxy does not respond. */
export function createRuntime(runDir: string) {
  const ask = (line: string) => exchange(join(runDir, WORKER_SOCKET), line);
  const askMaster = (line: string) => exchange(join(runDir, MASTER_SOCKET), line);
  const rows = async (line: string) =>
    (await ask(line))
      .split("\n")
      .filter((row) => row !== "" && !row.startsWith("#"))
      .map((row) => row.split(" "));
  /** The master's socket is closed for a moment whenever it executes itself again, which a reload does twice. */
  const showProcesses = async () => {
    const read = () => askMaster("show proc").catch(() => "");
    const isAnswer = (text: string) => text.includes("master");
    const text = await waitUntil({ periodMs: 20, timeoutMs: MASTER_WAIT_MS }, read, isAnswer);
    if (isAnswer(text)) return text;
    throw new Error("HAProxy's master process does not respond");
  };
  return {
    ask,
    /** Runs the commands in order, and returns their combined output. */
    run: async (commands: readonly string[]): Promise<string> => {
      let output = "";
      for (const line of joinCommands(commands)) output += await ask(line);
      return output;
    },
    /** Returns undefined if no worker accepts connections. */
    info: async (): Promise<WorkerInfo | undefined> => {
      const text = await ask("show info").catch((error: NodeJS.ErrnoException) => {
        if (["ENOENT", "ECONNREFUSED", "ECONNRESET", "EPIPE"].includes(error.code ?? "")) return "";
        throw error;
      });
      const field = (name: string) => new RegExp(`^${name}: (.*)$`, "m").exec(text)?.[1] ?? "";
      if (field("Pid") === "") return undefined;
      return { pid: field("Pid"), version: field("Version"), description: field("description") };
    },
    state: async (): Promise<WorkerState> => {
      const maps = [];
      for (const name of MAPS) {
        const entries = (await rows(`show map ${name}`)).filter(([id]) => id?.startsWith("0x"));
        maps.push([name, new Map(entries.map(([, key = "", value = ""]) => [key, value]))]);
      }
      // The columns are the backend's ID and name, and the server's ID, name, address, state and administrative state.
      const servers = (await rows("show servers state")).filter((row) => row.length > 6);
      const certificates = await rows(`show ssl crt-list ${CERTIFICATE_LIST}`);
      return {
        maps: Object.fromEntries(maps) as Maps,
        servers: new Map(servers.map((row) => [`${row[1]}/${row[3]}`, row[6] === "0"])),
        certificates: new Set(certificates.map(([file = ""]) => file)),
      };
    },
    processes: async (): Promise<{ oldWorkers: number; failedReloads: number }> => {
      const text = await showProcesses();
      const old = text.split("# old workers")[1]?.split("#")[0] ?? "";
      return {
        oldWorkers: old.split("\n").filter((row) => /^\d+\s+worker/.test(row)).length,
        failedReloads: Number(/\[failed: (\d+)\]/.exec(text)?.[1] ?? 0),
      };
    },
    /** Reports whether the worker has stopped accepting connections, or has exited, if the master answers. */
    isRetired: async (pid: string) => {
      const text = await askMaster(`@!${pid} show info`).catch(() => "");
      return text === "" ? undefined : !text.includes("Stopping: 0");
    },
    /** Requests a reload. HAProxy 2.6 closes the connection without a response, so the caller must check the result. */
    reload: () => askMaster("reload").catch(() => ""),
  };
}

function joinCommands(commands: readonly string[]): string[] {
  const lines: string[] = [];
  let line = "";
  for (const command of commands) {
    if (line !== "" && line.length + command.length > LINE_LENGTH_MAX) {
      lines.push(line);
      line = "";
    }
    line += line === "" ? command : `;${command}`;
  }
  return line === "" ? lines : [...lines, line];
}

function exchange(path: string, line: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = [];
    const socket = connect({ path, allowHalfOpen: true });
    const timer = setTimeout(
      () => socket.destroy(new Error(`HAProxy did not respond within ${TIMEOUT_MS / 1_000} s`)),
      TIMEOUT_MS,
    );
    socket.on("connect", () => socket.end(`${line}\n`));
    socket.on("data", (chunk: Buffer) => chunks.push(chunk));
    socket.on("error", reject);
    socket.on("close", () => {
      clearTimeout(timer);
      resolve(Buffer.concat(chunks).toString());
    });
  });
}
