/** WebSockets to the console's server. Unlike HTTP streams, they do not count towards the six connections per host. */
const SERVER_GONE = 'The console\'s server is not responding. Is "shoal ui" still running?';

/** Receives JSON messages from `path`. Returns a function that closes the socket without calling `onClose`. */
export function openSocket<T>(
  path: string,
  onMessage: (message: T) => void,
  onClose: (reason: string) => void,
): () => void {
  const address = new URL(path, location.href);
  address.protocol = "ws:";
  const socket = new WebSocket(address);
  const listeners = new AbortController();
  const options = { signal: listeners.signal };
  socket.addEventListener(
    "message",
    ({ data }) => onMessage(JSON.parse(String(data)) as T),
    options,
  );
  socket.addEventListener("close", ({ reason }) => onClose(reason || SERVER_GONE), options);
  return () => {
    listeners.abort();
    // Closing a socket that is still connecting would log a warning.
    if (socket.readyState === WebSocket.CONNECTING)
      socket.addEventListener("open", () => socket.close());
    else socket.close();
  };
}
