/** Three real image stores, which a manager reaches over real links. */
import { mkdtempSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { remoteHolder, serveBlobs } from "../../../../../agent/features/images/store/link.ts";
import {
  createReceiver,
  type PushContext,
} from "../../../../../agent/features/images/store/receive.ts";
import { createRepair, dropLostCopies } from "../../../../../agent/features/images/store/repair.ts";
import { unneededBlobs } from "../../../../../agent/specs/images/retention.ts";
import {
  type PushTarget,
  type SendOptions,
  sendImage,
} from "../../../../../agent/features/images/store/send.ts";
import { serveImages } from "../../../../../agent/features/images/store/serve.ts";
import {
  type BlobHolder,
  createImageStore,
  LEASE_MS,
  RESERVE_BYTES,
} from "../../../../../agent/features/images/store/store.ts";
import type { NodeObject } from "../../../../../core/objects/node.ts";
import { createFakePorts, makeNode, NODE_ID } from "../../../api/fake-ports.ts";
import { inChunks, inspect, makeImage, randomLayer, saved, type TestImage } from "./archives.ts";

export const NODES = [NODE_ID, "node2", "node3"];
export const base = randomLayer(2_600_000);
export const version = (number: number) => makeImage([base, Buffer.from(`version ${number}`)]);

export function startCluster() {
  const dir = mkdtempSync(join(tmpdir(), "shoal-images-"));
  const ports = createFakePorts(join(dir, "engine.sock"));
  const { rows } = ports;
  const state = {
    nowMs: 0,
    full: new Set<string>(),
    warnings: [] as unknown[],
    refusals: new Map<string, string>(),
  };
  const nowMs = () => state.nowMs;
  const setNode = (id: string, set: Partial<NodeObject> = {}) =>
    ports.put("node", makeNode(id, id, set));
  const sockets = new Set<net.Socket>();
  const nodes = NODES.map((id) => {
    if (id !== NODE_ID) setNode(id);
    const freeBytes = async () => (state.full.has(id) ? RESERVE_BYTES : 1e12);
    const store = createImageStore({ dir: join(dir, id), nowMs, freeBytes });
    const path = join(dir, `${id}.sock`);
    const server = net.createServer((socket) => serveBlobs(socket, store)).listen(path);
    const link = remoteHolder(async () => {
      const socket = net.connect(path);
      sockets.add(socket);
      return socket;
    });
    return { id, store, server, link };
  });
  const nodeOf = (id: string) => nodes.find((node) => node.id === id) as (typeof nodes)[number];
  const { store } = nodeOf(NODE_ID);
  const holderOf = (id: string): BlobHolder => (id === NODE_ID ? store : nodeOf(id).link);
  const peers = { selfId: NODE_ID, holderOf };
  const receive = createReceiver({ ...peers, store }, 5);
  const context: PushContext = {
    read: ports.read,
    propose: async (build) => {
      await ports.propose(build(rows));
    },
    isVisible: () => true,
    nowMs,
  };
  const target: PushTarget = {
    push: (request) => receive(context, request),
    upload: async (upload) => ({
      ...(await store.upload("", upload)),
      sentBytes: upload.bytes.length,
    }),
  };
  return {
    dir,
    ports,
    context,
    receive,
    rows,
    state,
    target,
    nodeOf,
    setNode,
    source: serveImages({ ...peers, read: ports.read, readLocal: (read) => read(rows) }),
    push: (
      image: TestImage,
      options: Partial<SendOptions> = {},
      changes: Partial<PushTarget> = {},
    ) =>
      sendImage(
        { ...target, ...changes },
        {
          Name: "web",
          Keep: true,
          archive: () => inChunks(saved(image)),
          inspected: inspect(image),
          retryMs: { min: 1, max: 1 },
          ...options,
        },
      ),
    repair: createRepair({
      ...peers,
      read: (read) => read(rows),
      propose: ports.propose,
      refusals: state.refusals,
      nowMs,
      log: { info: () => {}, warn: (fields: unknown) => void state.warnings.push(fields) },
    }),
    audit: () => dropLostCopies({ ...peers, read: (read) => read(rows), propose: ports.propose }),
    collect: async () => {
      state.nowMs += LEASE_MS;
      for (const node of nodes)
        await node.store.collect(async (digests) => unneededBlobs(rows, node.id, digests));
    },
    copies: () => rows.images().map(({ copies }) => copies.toSorted()),
    blobCounts: () =>
      Promise.all(
        NODES.map(
          async (id) => (await Array.fromAsync(new Bun.Glob(`${id}/blobs/*`).scan(dir))).length,
        ),
      ),
    stop: () => {
      for (const socket of sockets) socket.destroy();
      for (const { server } of nodes) server.close();
      rmSync(dir, { recursive: true });
    },
  };
}
