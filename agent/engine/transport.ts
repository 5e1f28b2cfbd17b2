/** Sends one HTTP request to the Docker Engine's unix socket, without version negotiation or error mapping. */

const REQUEST_TIMEOUT_MS = 20_000;

export type EngineRequest = {
  method?: "GET" | "HEAD" | "POST" | "DELETE";
  body?: string;
  headers?: Record<string, string>;
  /** Also limits the time to read the response body. Defaults to 20 s. */
  timeoutMs?: number;
  /** Cancels the request. A request with a signal has no timeout. */
  signal?: AbortSignal;
  /** Opens a new connection instead of reusing an idle one. */
  isFreshConnection?: boolean;
};

/** `path` starts with a slash and is sent unchanged. Rejects with the errors of `fetch`. */
export function fetchEngine(
  socketPath: string,
  path: string,
  request: EngineRequest = {},
): Promise<Response> {
  return fetch(`http://engine${path}`, {
    unix: socketPath,
    // Bun would follow a redirect over TCP, to a host named "engine".
    redirect: "manual",
    method: request.method ?? "GET",
    headers: request.headers ?? {},
    ...(request.body === undefined ? {} : { body: request.body }),
    ...(request.isFreshConnection ? { keepalive: false } : {}),
    signal: request.signal ?? AbortSignal.timeout(request.timeoutMs ?? REQUEST_TIMEOUT_MS),
    // Bun's own idle timeout would abort a pull that waits for a slow registry.
    timeout: false,
  });
}
