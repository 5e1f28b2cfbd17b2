/** Implements the driver's node calls on the leader, which relays rsync's bytes between the source and the target. */
import { PassThrough } from "node:stream";
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import type { MoveNodes, Transfer } from "./nodes.ts";
import {
  type CallHandler,
  type MoveRequest,
  type Pipes,
  RESULT_SCHEMAS,
  type ResultOf,
} from "./protocol.ts";

/** After one end of a transfer has failed, the other gets this long to report the cause. */
const OTHER_END_MS = 2_000;

export type RemoteDeps = {
  /** The leader's Raft term. */
  term: number;
  handlerOf(nodeId: NodeId): CallHandler;
  hostnameOf(nodeId: NodeId): string;
  /** Decrypts a service's stored registry credentials. */
  openAuth(stored: string): string;
};

export function createCaller(deps: RemoteDeps) {
  const call = async <Request extends MoveRequest>(
    nodeId: NodeId,
    request: Request,
    signal: AbortSignal,
    pipes: Pipes = { input: new PassThrough(), output: new PassThrough() },
  ): Promise<ResultOf<Request["type"]>> => {
    try {
      const result = await deps.handlerOf(nodeId)({ term: deps.term, request }, pipes, signal);
      // The cast is safe because the request's type selects the schema.
      return checkShape(result, RESULT_SCHEMAS[request.type]) as ResultOf<Request["type"]>;
    } catch (error) {
      if (!(error instanceof ClusterError) || signal.aborted) throw error;
      const message = `node ${deps.hostnameOf(nodeId)}: ${error.message}`;
      throw new ClusterError(error.code, message, { details: { nodeId } });
    }
  };

  /** Runs both ends of a transfer, and returns the sender's result. */
  const relay = async <Send extends MoveRequest>(
    { sourceId, targetId }: Omit<Transfer, "name">,
    requests: { send: Send; receive: MoveRequest },
    signal: AbortSignal,
    onBytes?: (count: number) => void,
  ): Promise<ResultOf<Send["type"]>> => {
    const toSource = new PassThrough();
    const toTarget = new PassThrough({
      transform: (chunk: Buffer, _encoding, done) => {
        onBytes?.(chunk.length);
        done(undefined, chunk);
      },
    });
    const giveUp = new AbortController();
    const both = AbortSignal.any([signal, giveUp.signal]);
    const errors: unknown[] = [];
    let timer: Timer | undefined;
    const onError = (error: unknown) => {
      errors.push(error);
      const reason = new ClusterError("unavailable", "the other end of the transfer failed");
      timer ??= setTimeout(() => giveUp.abort(reason), OTHER_END_MS);
      return undefined;
    };
    const run = <Request extends MoveRequest>(nodeId: NodeId, request: Request, pipes: Pipes) =>
      call(nodeId, request, both, pipes)
        .catch(onError)
        .finally(() => {
          pipes.output.end();
          pipes.input.resume();
        });
    const [result] = await Promise.all([
      run(sourceId, requests.send, { input: toSource, output: toTarget }),
      run(targetId, requests.receive, { input: toTarget, output: toSource }),
    ]);
    clearTimeout(timer);
    if (result !== undefined && errors.length === 0) return result;
    // When one end fails for good, the other only sees an interruption.
    throw errors.find((e) => !(e instanceof ClusterError) || e.code !== "unavailable") ?? errors[0];
  };
  return { call, relay };
}

export function createRemoteNodes(deps: RemoteDeps): MoveNodes {
  const { call, relay } = createCaller(deps);
  return {
    inspect: ({ nodeId, ...copy }, signal) => call(nodeId, { type: "inspect", ...copy }, signal),
    pull: async (nodeId, { Image: image, PullOptions, EngineOptions }, signal) => {
      const registryAuth = PullOptions && deps.openAuth(PullOptions.RegistryAuth);
      const policy = EngineOptions?.PullPolicy;
      await call(nodeId, { type: "pull", image, registryAuth, policy }, signal);
    },
    create: async ({ nodeId, ...copy }, labels, signal) => {
      await call(nodeId, { type: "create", ...copy, labels }, signal);
    },
    copy: async (transfer, { onBytes, marker, target, ...options }, signal) => {
      const pass = { name: transfer.name, ...options };
      const send = { type: "send", ...pass, marker } as const;
      const receive = { type: "receive", ...pass, target } as const;
      return (await relay(transfer, { send, receive }, signal, onBytes)).startedAtMs;
    },
    stamp: ({ nodeId, name }, signal) => call(nodeId, { type: "stamp", name }, signal),
    verify: async (transfer, sinceMs, signal) => {
      const { sourceId, targetId, name } = transfer;
      const send = { type: "send-checksums", name, sinceMs } as const;
      const [{ differingCount }, source, target] = await Promise.all([
        relay(transfer, { send, receive: { type: "receive-checksums", name } }, signal),
        call(sourceId, { type: "digest", name }, signal),
        call(targetId, { type: "digest", name }, signal),
      ]);
      if (differingCount > 0) return `${differingCount} or more files have other contents`;
      if (source.digest === target.digest) return undefined;
      return source.entryCount === target.entryCount
        ? "the names, sizes, owners, modes or times of its files do not match"
        : `it has ${target.entryCount} entries instead of ${source.entryCount}`;
    },
  };
}
