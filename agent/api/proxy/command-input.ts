/**
 * Gives a command the end of its input only at the client's end mark, because a program such as `psql -1` would commit
 * the part that it has read. The engine ends the input as soon as its connection closes or cannot take the output. A
 * holder process therefore shares that connection, and takes over if the client is lost or the agent exits.
 */
import type net from "node:net";
import { fdOf } from "../../../net/sockets/fd.ts";
import { createDemultiplexer } from "../../platform/engine/frames.ts";
import { type Holder, spawnHolder } from "../../platform/host/socket-holder.ts";
import { END_MARK_STREAM } from "./end-mark.ts";

const COMMAND = /^(?:\/v[\d.]+)?(\/(?:containers|exec)\/[\da-f]+)\/(?:attach|start)\?/;
/** Waits for the agent to let go, and passes the last state that it has written to `shoal end-command`. */
const HOLD = `
trap '' HUP INT TERM
state=open
while read -r line; do state=$line; done
[ "$state" = over ] || until "$@" "$state"; do sleep 1; done
`;

export type CommandInput = {
  /** Returns false if the engine's socket is full. */
  write(bytes: Uint8Array): boolean;
  /** Dismisses the holder, because the engine has refused the request or ended the stream. */
  finish(): void;
};

/** Returns undefined unless the request opens a command's streams. Call it before the request is sent. */
export function commandInput(
  target: string,
  upstream: net.Socket,
  engineSocket: string,
): CommandInput | undefined {
  const path = COMMAND.exec(target)?.[1];
  if (!path) return undefined;
  let holder: Holder | undefined;
  let isOver = false;
  const release = () => holder?.release();
  const hold = () => {
    try {
      holder = spawnHolder({
        script: HOLD,
        fd: () => (isOver ? undefined : fdOf(upstream)),
        name: `command-${crypto.randomUUID()}`,
        description: "Keeps the input of shoal run or shoal exec open",
        command: ["end-command", engineSocket, path],
      });
      holder.ended.catch((error: Error) => upstream.destroy(error));
      upstream.once("close", release).uncork();
    } catch (error) {
      upstream.destroy(error as Error);
    }
  };
  upstream.cork();
  if (upstream.connecting) upstream.once("connect", hold);
  else hold();
  const demultiplex = createDemultiplexer();
  return {
    write(bytes) {
      let hasRoom = true;
      for (const { stream, payload } of demultiplex(bytes)) {
        if (upstream.writableEnded) break;
        if (stream === END_MARK_STREAM)
          upstream.once("finish", () => holder?.tell("complete")).end();
        else if (payload.length > 0) hasRoom = upstream.write(payload);
      }
      return hasRoom || upstream.writableEnded;
    },
    finish() {
      isOver = true;
      holder?.tell("over");
      holder?.release();
      upstream.off("close", release);
    },
  };
}
