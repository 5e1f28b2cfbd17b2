/**
 * Gives a command the end of its input only at the client's end mark. A command whose client is lost is stopped
 * instead, because a program such as `psql -1` would commit the part that it has read.
 */
import { readFileSync } from "node:fs";
import type net from "node:net";
import { createDemultiplexer } from "../../platform/engine/frames.ts";
import { fetchEngine } from "../../platform/engine/transport.ts";
import { END_MARK_QUERY, END_MARK_STREAM } from "./end-mark.ts";

const COMMAND = /^(?:\/v[\d.]+)?(\/(?:containers|exec)\/[\da-f]+)\/(?:attach|start)\?/;
const EXEC_GRACE_MS = 10_000;
/** Outlasts the lease of a one-off command, which ends one that had not started when its client was lost. */
const HOLD_MS = 600_000;

export type CommandInput = {
  /** Returns false if the engine's socket is full. */
  write(bytes: Uint8Array): boolean;
  /** Stops the command unless its input is complete, and closes the engine's socket only afterwards. */
  abandon(): void;
};

/** Returns undefined unless the request asks for end marks. */
export function commandInput(
  target: string,
  upstream: net.Socket,
  engineSocket: string,
): CommandInput | undefined {
  const path = target.endsWith(END_MARK_QUERY) && COMMAND.exec(target)?.[1];
  if (!path) return undefined;
  const demultiplex = createDemultiplexer();
  return {
    write(bytes) {
      let hasRoom = true;
      for (const { stream, payload } of demultiplex(bytes)) {
        if (upstream.writableEnded) break;
        if (stream === END_MARK_STREAM) upstream.end();
        else if (payload.length > 0) hasRoom = upstream.write(payload);
      }
      return hasRoom || upstream.writableEnded;
    },
    abandon() {
      const timer = setTimeout(() => upstream.destroy(), HOLD_MS).unref();
      upstream.once("close", () => clearTimeout(timer));
      upstream.once("end", () => upstream.destroy()).resume();
      // The command may have ended meanwhile, and no client is left to be told.
      if (!upstream.writableEnded) stop(engineSocket, path).catch(() => {});
    },
  };
}

async function stop(engineSocket: string, path: string): Promise<void> {
  const call = async (method: "GET" | "POST", verb: string) =>
    (await fetchEngine(engineSocket, `${path}/${verb}`, { method, timeoutMs: HOLD_MS })).text();
  if (path.startsWith("/containers")) return void (await call("POST", "stop"));
  // The engine cannot signal an exec instance, but its process leads a process group.
  for (const signal of ["SIGTERM", "SIGKILL"]) {
    const exec = JSON.parse(await call("GET", "json")) as {
      Running: boolean;
      Pid: number;
      ContainerID: string;
    };
    // With a runtime that uses virtual machines, the ID may be that of an unrelated process of this host.
    if (
      exec.Running &&
      exec.Pid > 1 &&
      readFileSync(`/proc/${exec.Pid}/cgroup`, "utf8").includes(exec.ContainerID)
    )
      process.kill(-exec.Pid, signal);
    await Bun.sleep(EXEC_GRACE_MS);
  }
}
