/** Sends one HTTP request to the Docker Engine's unix socket, without version negotiation or error mapping. */

const REQUEST_TIMEOUT_MS = 20_000;

export type EngineRequest = {
  method?: "GET" | "HEAD" | "POST" | "DELETE";
  body?: string | ReadableStream<Uint8Array>;
  headers?: Record<string, string>;
  /** The timeout for the whole request, including reading the response body. Defaults to 20 s. */
  timeoutMs?: number;
  /** Cancels the request. A request with a signal has no timeout. */
  signal?: AbortSignal;
  /** Opens a new connection instead of reusing an idle one. */
  isFreshConnection?: boolean;
};

/** Sends the request. `path` starts with a slash and is used unchanged. Errors from `fetch` are passed through. */
export function fetchEngine(
  socketPath: string,
  path: string,
  request: EngineRequest = {},
): Promise<Response> {
  return fetch(`http://engine${path}`, {
    unix: socketPath,
    // Do not follow redirects. Bun would follow them over TCP, to the placeholder host name "engine".
    redirect: "manual",
    method: request.method ?? "GET",
    headers: request.headers ?? {},
    ...(request.body === undefined ? {} : { body: request.body }),
    ...(request.isFreshConnection ? { keepalive: false } : {}),
    signal: request.signal ?? AbortSignal.timeout(request.timeoutMs ?? REQUEST_TIMEOUT_MS),
    // Disable Bun's own idle timeout, which would abort an image pull that is waiting for a slow registry.
    timeout: false,
  });
}
