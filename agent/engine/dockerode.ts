/**
 * Configures dockerode with version negotiation, timeouts and error mapping. Do not import this file from code that the
 * main thread loads at startup, because dockerode is slow to load and uses a lot of memory. test/agent/loading.test.ts
 * checks this.
 */
import Dockerode from "dockerode";
import { ClusterError } from "../../core/errors.ts";
import { apiPrefix } from "./api-version.ts";
import { engineRejected } from "./errors.ts";

const CALL_TIMEOUT_MS = 30_000;
/**
 * The longest delay that setTimeout supports; with a longer one it fires immediately. Timeouts are capped at this
 * value, because a stop grace period can be arbitrarily long.
 */
const TIMER_MS_MAX = 2 ** 31 - 1;
/** Errors that an engine returns while it shuts down. They do not mean that the container failed. */
const SHUTTING_DOWN =
  /context canceled|connection is closing|transport is closing|ttrpc: closed|shutting down|containerd.*(?:connection refused|no such file)/i;

/** The members of docker-modem that its type declarations omit. */
type Modem = {
  version?: string;
  dial(options: object, callback: (error: unknown, ...rest: unknown[]) => void): void;
};

/** Creates a dockerode client that uses the negotiated API version for each request. */
export function connectEngine(socketPath: string): Dockerode {
  const engine = withoutDockerVariables(() => new Dockerode({ socketPath }));
  const modem = engine.modem as Modem;
  const dial = modem.dial.bind(modem);
  modem.dial = (options, callback) => {
    apiPrefix(socketPath).then((prefix) => {
      modem.version = prefix.slice(1);
      dial(options, callback);
    }, callback);
  };
  return engine;
}

/**
 * Runs `make` with the DOCKER_* environment variables removed, because docker-modem would prefer DOCKER_HOST to the
 * socket path that it is given.
 */
function withoutDockerVariables<T>(make: () => T): T {
  const saved = Object.entries(process.env).filter(([name]) => name.startsWith("DOCKER_"));
  for (const [name] of saved) delete process.env[name];
  try {
    return make();
  } finally {
    for (const [name, value] of saved) process.env[name] = value;
  }
}

/**
 * Wraps dockerode options so that `body` is sent only as the request body. By default dockerode also copies it into the
 * URL, whose length is limited. The cast is needed because dockerode's types lack this form and some API fields.
 */
export function asBody<T>(body: object, query: Record<string, string> = {}): T {
  return { _query: query, _body: body } as T;
}

/**
 * Runs a dockerode call with a timeout. `action`, such as "start container", appears in error messages.
 * @throws {ClusterError} with code `unavailable` or `docker`, as described in errors.ts.
 */
export async function call<T>(
  action: string,
  run: (signal: AbortSignal) => Promise<T>,
  timeoutMs = CALL_TIMEOUT_MS,
): Promise<T> {
  const abort = new AbortController();
  let timer: Timer | undefined;
  try {
    return await Promise.race([
      run(abort.signal),
      new Promise<never>((_resolve, reject) => {
        timer = setTimeout(
          () => {
            reject(
              new ClusterError(
                "unavailable",
                `Docker Engine request "${action}" timed out after ${timeoutMs} ms`,
                { details: { isSlow: true } },
              ),
            );
            abort.abort();
          },
          Math.min(timeoutMs, TIMER_MS_MAX),
        );
      }),
    ]);
  } catch (error) {
    throw mapError(action, error);
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Converts the error of a failed image pull to a ClusterError. For a pull, status 503 means that the registry is
 * unavailable. For all other calls, it means that the engine is unavailable.
 */
export function pullError(error: unknown): ClusterError {
  const { statusCode } = error as ModemError;
  const message = messageOf(error);
  if (statusCode !== 503 || SHUTTING_DOWN.test(message)) return mapError("pull image", error);
  return engineRejected(statusCode, message, error);
}

/** An error from docker-modem, which is a plain Error with these extra properties. */
type ModemError = { statusCode?: number; json?: { message?: string }; message?: string };

function messageOf(error: unknown): string {
  const { json, message } = error as ModemError;
  // For streaming calls, dockerode does not parse the error body and reports `(HTTP code 404) unexpected - <text>`.
  // Extract the text.
  const plain = message?.replace(/^\(HTTP code \d+\) .*? - /, "").trim();
  return json?.message ?? plain ?? String(error);
}

function mapError(action: string, error: unknown): ClusterError {
  if (error instanceof ClusterError) return error;
  const { statusCode } = error as ModemError;
  const message = messageOf(error);
  if (statusCode === undefined || statusCode === 503 || SHUTTING_DOWN.test(message)) {
    return new ClusterError("unavailable", `Docker Engine request "${action}" failed: ${message}`, {
      retry: "later",
    });
  }
  return engineRejected(statusCode, message, error);
}
