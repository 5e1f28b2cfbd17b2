/** Connects a browser terminal to an exec session in a container on any node. */
import type { Socket } from "node:net";
import { ClusterError } from "../../../core/errors.ts";
import { type ClusterApi, DETACH_KEYS } from "../api-client.ts";

/** Reading from the container pauses while this many bytes are waiting to be sent to the browser. */
const WAITING_BYTES_MAX = 1024 * 1024;
const DRAIN_POLL_MS = 20;
/** Starts bash if the image has it, otherwise sh. */
const SHELL = ["sh", "-c", "command -v bash >/dev/null 2>&1 && exec bash; exec sh"];

export type Page = {
  send(bytes: Uint8Array): void;
  /** Returns the number of bytes that are still buffered for the client. */
  waitingBytes(): number;
  /** Closes the terminal with a message of at most 100 characters. */
  close(reason: string): void;
};
export type Shell = {
  input(bytes: Uint8Array): void;
  resize(size: { rows: number; columns: number }): void;
  close(): void;
};

/** Starts a shell in the container. Keyboard input is buffered until the shell is running. */
export function openShell(api: ClusterApi, container: string, page: Page): Shell {
  let stream: Socket | undefined;
  let execId = "";
  let size: { rows: number; columns: number } | undefined;
  let isClosed = false;
  const pendingInput: Uint8Array[] = [];

  const resize = async () => {
    if (execId === "" || !stream || !size) return;
    await api.call(`/exec/${execId}/resize?h=${size.rows}&w=${size.columns}`, { method: "POST" });
  };
  const end = async () => {
    if (isClosed) return;
    isClosed = true;
    const inspection = (await api.json(`/exec/${execId}/json`)) as { ExitCode?: number | null };
    page.close(`The shell exited with code ${inspection.ExitCode ?? "unknown"}`);
  };
  const fail = (error: unknown) => {
    isClosed = true;
    stream?.destroy();
    if (!(error instanceof ClusterError)) throw error;
    page.close(error.message);
  };
  const run = async () => {
    const created = (await api.json(`/containers/${encodeURIComponent(container)}/exec`, {
      method: "POST",
      body: {
        AttachStdin: true,
        AttachStdout: true,
        AttachStderr: true,
        Tty: true,
        DetachKeys: DETACH_KEYS,
        Env: ["TERM=xterm-256color"],
        Cmd: SHELL,
      },
    })) as { Id: string };
    execId = created.Id;
    const opened = await api.hijack(`/exec/${execId}/start`, { Detach: false, Tty: true });
    if (isClosed) {
      opened.destroy();
      return;
    }
    stream = opened;
    for (const bytes of pendingInput.splice(0)) opened.write(bytes);
    opened.on("data", (bytes: Uint8Array) => {
      page.send(bytes);
      if (page.waitingBytes() <= WAITING_BYTES_MAX) return;
      opened.pause();
      const timer = setInterval(() => {
        if (!isClosed && page.waitingBytes() > WAITING_BYTES_MAX) return;
        clearInterval(timer);
        opened.resume();
      }, DRAIN_POLL_MS);
    });
    opened.on("error", () => undefined);
    opened.on("close", () => void end().catch(fail));
    opened.on("end", () => opened.end());
    opened.resume();
    await resize();
  };
  run().catch(fail);

  return {
    input: (bytes) => {
      if (stream) stream.write(bytes);
      else pendingInput.push(bytes);
    },
    resize: (next) => {
      size = next;
      resize().catch(fail);
    },
    close: () => {
      isClosed = true;
      stream?.destroy();
    },
  };
}
