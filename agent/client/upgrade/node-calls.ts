/**
 * Calls a node's upgrade routes through a manager. Keeps one connection per node, because new connections are slow on a
 * poor link.
 */
import type http from "node:http";
import { ClusterError } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import { parseJson } from "../../../core/parse-json.ts";
import type { BinaryReport } from "../../node/upgrade/host-upgrade.ts";

const RESPONSE_BYTES_MAX = 65_536;

export type NodeCall = {
  method: "GET" | "POST";
  /** The suffix to append to the node's upgrade route, `/shoal/v1/nodes/<id>/program`. */
  path?: string;
  body?: Uint8Array;
  timeoutMs: number;
};

/**
 * Finds out from an error message which agent is too old for a remote upgrade:
 * - `here`: the manager that this client is connected to.
 * - `leader`: the cluster's leader.
 * - `node`: the node to upgrade.
 *
 * It matches the message text, because older versions send no error code.
 */
function findTooOld(message: string): "here" | "leader" | "node" | undefined {
  const { unknownRoute, streamsUnsupported, routeNotServed, nodeTooOld } = PEER_ERROR_TEXTS;
  if (message === unknownRoute) return "here";
  if (message.includes(streamsUnsupported)) return "leader";
  return message.includes(routeNotServed) || message.includes(nodeTooOld) ? "node" : undefined;
}

/**
 * Thrown when a node rejects a request. Do not retry after this error. Other errors may be connection failures, which
 * can be retried.
 */
export class NodeRejectedError extends Error {
  override name = "NodeRejectedError";
  readonly tooOld: ReturnType<typeof findTooOld>;

  constructor(message: string) {
    super(message);
    this.tooOld = findTooOld(message);
  }
}

export type NodeCalls = {
  /**
   * Sends a request to a node and returns the parsed response.
   * @throws {NodeRejectedError} if the node rejects the request.
   * @throws {ClusterError} with code `unavailable` if the failure is temporary.
   */
  call(nodeId: string, call: NodeCall): Promise<unknown>;
  report(nodeId: string, patch?: string): Promise<BinaryReport>;
  close(): void;
};

const REPORT_TIMEOUT_MS = 30_000;

/** The connection type of the API client's `openConnection`. */
type Connection = { request(options: http.RequestOptions): http.ClientRequest; close(): void };

export function createNodeCalls(api: { openConnection(): Connection }): NodeCalls {
  const connections = new Map<string, Connection>();
  const connectionOf = (nodeId: string) => {
    const connection = connections.get(nodeId) ?? api.openConnection();
    connections.set(nodeId, connection);
    return connection;
  };
  const call: NodeCalls["call"] = async (nodeId, { method, path = "", body, timeoutMs }) => {
    const { status, text } = await request(connectionOf(nodeId), {
      method,
      path: `/shoal/v1/nodes/${encodeURIComponent(nodeId)}/program${path}`,
      headers: { "content-length": body?.length ?? 0 },
      body,
      timeoutMs,
    });
    const response = parseJson(text);
    if (status < 300) return response;
    const message = messageOf(response) ?? `status ${status}`;
    const rejection = new NodeRejectedError(message);
    if (status === 503 && rejection.tooOld === undefined)
      throw new ClusterError("unavailable", message);
    throw rejection;
  };
  return {
    call,
    report: async (nodeId, patch) => {
      const path = patch === undefined ? "" : `?patch=${patch}`;
      // The response is not validated, because it comes from a trusted cluster node.
      return (await call(nodeId, {
        method: "GET",
        path,
        timeoutMs: REPORT_TIMEOUT_MS,
      })) as BinaryReport;
    },
    close: () => {
      for (const connection of connections.values()) connection.close();
    },
  };
}

function request(
  connection: Connection,
  {
    body,
    timeoutMs,
    ...options
  }: http.RequestOptions & { body: Uint8Array | undefined; timeoutMs: number },
): Promise<{
  status: number;
  text: string;
}> {
  return new Promise((resolve, reject) => {
    const fail = (cause: Error) =>
      reject(new ClusterError("unavailable", cause.message, { cause }));
    const clientRequest = connection.request(options);
    clientRequest.on("response", (response) => {
      let text = "";
      response.on("data", (bytes: Buffer) => {
        text += bytes.toString();
        if (text.length > RESPONSE_BYTES_MAX)
          clientRequest.destroy(new Error("The response is too large"));
      });
      response.on("end", () => {
        clearTimeout(timer);
        resolve({ status: response.statusCode ?? 0, text });
      });
      response.on("error", fail);
    });
    const timer = setTimeout(
      () => clientRequest.destroy(new Error(`No response within ${timeoutMs / 1_000} s`)),
      timeoutMs,
    );
    clientRequest.on("error", (error) => {
      clearTimeout(timer);
      fail(error);
    });
    clientRequest.end(body);
  });
}

function messageOf(response: unknown): string | undefined {
  if (typeof response !== "object" || response === null || !("message" in response))
    return undefined;
  return String(response.message).trim();
}
