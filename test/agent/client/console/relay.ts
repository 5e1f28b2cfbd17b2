/** A socket in front of a fake cluster, which makes its manager stop, hang and come back. */
import net from "node:net";

export type Relay = {
  socket: string;
  /** `down` closes every connection. `hung` accepts connections, but sends nothing on them or on the open ones. */
  set(mode: "up" | "down" | "hung"): void;
  stop(): void;
};

export function startRelay(target: string): Relay {
  const socket = `${target}.relay`;
  const open = new Set<net.Socket>();
  let mode = "up";
  const server = net.createServer((client) => {
    const sockets = mode === "up" ? [client, net.connect(target)] : [client];
    for (const one of sockets) {
      open.add(one);
      one.on("error", () => undefined);
      one.on("close", () => {
        open.delete(one);
        for (const other of sockets) other.destroy();
      });
    }
    if (sockets[1]) client.pipe(sockets[1]).pipe(client);
    if (mode === "down") client.destroy();
  });
  server.listen(socket);
  const set: Relay["set"] = (next) => {
    mode = next;
    for (const one of open) {
      if (next === "hung") one.unpipe();
      else one.destroy();
    }
  };
  return {
    socket,
    set,
    stop: () => {
      set("down");
      server.close();
    },
  };
}
