/**
 * Sends a datagram every 100 ms from one source port to `<address> <port>` (a lab host) and prints each response on a
 * line. Exits after twenty minutes.
 */
import { argv } from "node:process";

const PERIOD_MS = 100;
const LIFE_MS = 1_200_000;

const [address = "", port = ""] = argv.slice(2);
const socket = await Bun.udpSocket({
  socket: {
    data: (_, bytes) => console.log(bytes.toString("latin1").trim()),
    // Ignore ECONNREFUSED: the server is not running yet, or has stopped.
    error: () => undefined,
  },
});
setInterval(() => {
  try {
    socket.send("x", Number(port), address);
  } catch {
    // The kernel may report an earlier datagram's ECONNREFUSED on this send.
  }
}, PERIOD_MS);
setTimeout(() => process.exit(0), LIFE_MS);
