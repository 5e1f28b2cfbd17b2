/**
 * Configures dockerode with version negotiation, timeouts and error mapping. Do not import this file from code that the
 * main thread loads at startup, because dockerode is slow to load and uses a lot of memory. test/agent/loading.test.ts
 * checks this.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import Dockerode from "dockerode";
import { TIMER_MS_MAX } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import { withTimeout } from "../../../net/wait.ts";
import { apiPrefix } from "./api-version.ts";
import { engineRejected, isEngineSlow } from "./errors.ts";
import { fetchEngine } from "./transport.ts";
import { stringifyExact } from "../host/exact-json.ts";

const CALL_TIMEOUT_MS = 30_000;
/** How long a request that changes the engine's state may continue after its caller has timed out. */
const CHANGE_TIMEOUT_MS = 600_000;
/** Errors that an engine returns while it shuts down. They do not mean that the container failed. */
const SHUTTING_DOWN =
  /context canceled|connection is closing|transport is closing|ttrpc: closed|shutting down|containerd.*(?:connection refused|no such file)/i;

/** The members of docker-modem that its type declarations omit. */
type Modem = {
  version?: string;
  dial(options: object, callback: (error: unknown, ...rest: unknown[]) => void): void;
};

/** The signal of the current call. Most dockerode methods cannot take one, so it is added below them. */
const callSignal = new AsyncLocalStorage<AbortSignal>();

/** Creates a dockerode client that uses the negotiated API version for each request. */
export function connectEngine(socketPath: string): Dockerode {
  const engine = withoutDockerVariables(() => new Dockerode({ socketPath }));
  const modem = engine.modem as Modem;
  const dial = modem.dial.bind(modem);
  modem.dial = (options, callback) => {
    const abortSignal = callSignal.getStore();
    apiPrefix(socketPath).then((prefix) => {
      modem.version = prefix.slice(1);
      dial({ ...options, abortSignal }, callback);
    }, callback);
  };
  return engine;
}

/**
 * Sends a request inside a `call` or a `change`, and fails as dockerode does. It uses `fetch`, which needs much less
 * CPU time, and is meant for the requests that every task start makes. Their number in flight must be limited, because
 * the whole process shares fetch's 256 connections.
 */
export async function fetchJson<T>(
  socketPath: string,
  method: "GET" | "POST",
  path: string,
  body?: object,
): Promise<T> {
  const signal = callSignal.getStore();
  const response = await fetchEngine(socketPath, (await apiPrefix(socketPath)) + path, {
    method,
    ...(signal ? { signal } : {}),
    ...(body
      ? { body: stringifyExact(body), headers: { "content-type": "application/json" } }
      : {}),
  });
  const text = await response.text();
  if (response.ok) return (text === "" ? undefined : JSON.parse(text)) as T;
  const isJson = response.headers.get("content-type")?.startsWith("application/json") === true;
  const json: unknown = isJson && text !== "" ? JSON.parse(text) : undefined;
  throw Object.assign(new Error(text.trim()), { statusCode: response.status, json });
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
export function asBody<T>(body: object): T {
  return { _query: {}, _body: body } as T;
}

/** Runs dockerode calls so that `signal` closes their connections. */
export function withSignal<T>(signal: AbortSignal, run: () => Promise<T>): Promise<T> {
  return callSignal.run(signal, run);
}

/**
 * Runs dockerode calls with a timeout. `action`, such as "start container", appears in error messages. Both methods
 * throw a ClusterError with code `unavailable` or `docker`, as described in errors.ts.
 */
export type Calls = {
  /** Runs a call, and closes its connection if it times out. */
  call<T>(action: string, run: () => Promise<T>, timeoutMs?: number): Promise<T>;
  /**
   * Runs a call that changes `target`. Newer engines cancel a request when its connection closes, so a slow change
   * would never finish. The request therefore outlives the timeout, and a retry waits for it instead of opening another
   * connection.
   */
  change<T>(action: string, target: string, run: () => Promise<T>): Promise<T>;
};

export function createCalls({
  callTimeoutMs = CALL_TIMEOUT_MS,
  changeTimeoutMs = CHANGE_TIMEOUT_MS,
} = {}): Calls {
  const changes = new Map<string, Promise<unknown>>();
  const call: Calls["call"] = async (action, run, timeoutMs = callTimeoutMs) => {
    const abort = new AbortController();
    try {
      return await within(timeoutMs, action, withSignal(abort.signal, run));
    } catch (error) {
      if (isEngineSlow(error)) abort.abort();
      throw mapError(action, error);
    }
  };
  return {
    call,
    change: <T>(action: string, target: string, run: () => Promise<T>) => {
      const key = `${action} ${target}`;
      // The cast is safe because calls with the same action have the same result type.
      const pending =
        (changes.get(key) as Promise<T> | undefined) ??
        call(action, run, changeTimeoutMs).finally(() => changes.delete(key));
      changes.set(key, pending);
      return within(callTimeoutMs, action, pending);
    },
  };
}

function within<T>(timeoutMs: number, action: string, work: Promise<T>): Promise<T> {
  const message = `Docker Engine request "${action}" timed out after ${timeoutMs} ms`;
  const late = () => new ClusterError("unavailable", message, { details: { isSlow: true } });
  return withTimeout(work, Math.min(timeoutMs, TIMER_MS_MAX), late);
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
    return new ClusterError("unavailable", `Docker Engine request "${action}" failed: ${message}`);
  }
  return engineRejected(statusCode, message, error);
}
