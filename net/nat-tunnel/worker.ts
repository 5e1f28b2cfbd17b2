/**
 * The passage's thread (tunnel.ts): it runs only on nodes that have peers behind address translation, or are behind it
 * themselves.
 */
import { randomInt } from "node:crypto";
import { assert } from "../../core/assert.ts";
import { serveWorker } from "../../core/threads/worker-server.ts";
import { passagePort } from "../mesh/plan/names.ts";
import type { PassagePlan } from "../mesh/plan/nat-tunnel-plan.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { openPassage, placeOf, removeDevice } from "./host.ts";
import { innerPacket, outerWriter } from "./packets.ts";
import { createPassage } from "./tunnel.ts";

export type PassageInput =
  /** The plan is as the first one was, but for its peers: others take a new thread. Notification. */
  | { type: "follow"; plan: PassagePlan; tls: TlsIdentity }
  /** Answer done. `isOver`: the host is left without the device; else the next thread goes on with it. */
  | { type: "stop"; isOver: boolean };
export type PassageAnswer = { type: "done" };
export type PassageOutput =
  | { type: "failed"; message: string }
  /** The device was gone, or without its address. */
  | { type: "mended" }
  /** To these nodes there is a way now, to the other peers there is none. */
  | { type: "open"; indexes: number[] };

const TICK_MS = 1_000;
/** What others do to the device is mended within that time. */
const LOOK_MS = 5_000;
/** Messages to this thread wait so long at most, and a thread without packets wakes so often. */
const WAIT_MS = 200;
/** Under load it looks for messages so often. */
const TURN_MS = 20;

/** Serves the thread it is called in; call it once, from the worker's entry file. */
export function startPassageWorker(): void {
  let isStopped = false;
  let running: { passage: ReturnType<typeof createPassage>; done: Promise<void> } | undefined;

  const start = (plan: PassagePlan) => {
    const { address, dataPathPort: port } = plan;
    const writers = new Map<number, ReturnType<typeof outerWriter>>();
    const writerOf = (from: number) => {
      const writer = writers.get(from) ?? outerWriter({ from, address, port });
      writers.set(from, writer);
      return writer;
    };
    let host: Awaited<ReturnType<typeof openPassage>> | undefined;
    const passage = createPassage({
      send: (data, to) => host?.send(data, to),
      deliver: (index, packet) => host?.deliver((into) => writerOf(index)(packet, into)),
      nowMs: () => performance.now(),
      randomInt,
    });
    const open = () =>
      openPassage({
        index: plan.index,
        port: plan.isHeard ? passagePort(port) : 0,
        mtu: plan.mtu,
        fromHost: (outer) => {
          const inner = innerPacket(outer, { address, port });
          if (inner) passage.fromHost(inner.index, inner.packet);
        },
        fromNet: passage.fromNet,
      });
    const run = async () => {
      host = await open();
      let [tickedMs, lookedMs, told] = [-Infinity, performance.now(), ""];
      while (!isStopped) {
        const turnMs = performance.now();
        if (turnMs - lookedMs >= LOOK_MS) {
          lookedMs = turnMs;
          if (!host.isWhole()) {
            host.close();
            // Its files' numbers may be others' by now.
            host = undefined;
            host = await open();
            server.notify({ type: "mended" });
          }
        }
        if (turnMs - tickedMs >= TICK_MS) {
          passage.tick();
          tickedMs = turnMs;
          const indexes = passage.open();
          if (told !== indexes.join()) server.notify({ type: "open", indexes });
          told = indexes.join();
        }
        let isBusy = host.wait(WAIT_MS);
        while (isBusy && performance.now() - turnMs < TURN_MS) isBusy = host.wait(0);
        await new Promise(setImmediate);
      }
    };
    const done = run()
      .catch((error: unknown) => {
        server.notify({ type: "failed", message: String(error) });
      })
      .finally(() => {
        // A thread's end closes no files, and the next one needs port and device.
        host?.close();
        host = undefined;
      });
    return { passage, done };
  };

  const server = serveWorker<PassageInput, PassageAnswer, PassageOutput>(async (input) => {
    if (input.type === "follow") {
      const { plan, tls } = input;
      running ??= start(plan);
      const port = passagePort(plan.dataPathPort);
      const peers = plan.peers.map(({ address, ...peer }) => ({
        ...peer,
        ...(address === undefined ? {} : { place: placeOf(address, port) }),
      }));
      running.passage.follow({ nodeId: plan.nodeId, peers }, tls);
      return undefined;
    }
    assert(!isStopped, "The passage is stopped once");
    isStopped = true;
    await running?.done;
    if (input.isOver) await removeDevice();
    setImmediate(() => server.exit());
    return { type: "done" };
  });
}
