/** The NAT tunnel's worker thread. It runs only on nodes that have peers to reach through the tunnel. */
import { randomInt } from "node:crypto";
import { assert } from "../../core/assert.ts";
import { serveWorker } from "../../core/threads/worker-server.ts";
import { natTunnelPort } from "../mesh/plan/names.ts";
import type { NatTunnelPlan } from "../mesh/plan/nat-tunnel-plan.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { openTunnelHost, udpEndpointOf, removeDevice } from "./host.ts";
import { innerPacket, outerWriter } from "./packets.ts";
import { createNatTunnel } from "./tunnel.ts";

export type NatTunnelInput =
  /**
   * A notification with the tunnel's current configuration. Only `plan.peers` may change; any other change to `plan`
   * needs a new thread.
   */
  | { type: "follow"; plan: NatTunnelPlan; tls: TlsIdentity }
  /**
   * Stops the thread, which replies `done`. If `isOver` is true, the tun device is deleted too. Otherwise the next
   * thread reuses the device.
   */
  | { type: "stop"; isOver: boolean };
export type NatTunnelResponse = { type: "done" };
export type NatTunnelOutput =
  | { type: "failed"; message: string }
  /** The tun device was missing or misconfigured and has been restored. */
  | { type: "repaired" }
  /** The indexes of the peers that have a live session, and of those among them that used the legacy handshake. */
  | { type: "open"; indexes: number[]; legacy: number[] };

const TICK_MS = 1_000;
/** The interval for checking and repairing the tun device. */
const DEVICE_CHECK_MS = 5_000;
/**
 * The poll(2) timeout. While there is no traffic, the thread wakes this often to handle messages from the main thread.
 */
const WAIT_MS = 200;
/** Under load, the thread yields to handle messages at this interval. */
const TIME_SLICE_MS = 20;

/** Runs the NAT tunnel worker in the current thread. Call once, from the worker's entry file. */
export function startNatTunnelWorker(): void {
  let isStopped = false;
  let running: { tunnel: ReturnType<typeof createNatTunnel>; done: Promise<void> } | undefined;

  const start = (plan: NatTunnelPlan) => {
    const { address, dataPathPort: port } = plan;
    const writers = new Map<number, ReturnType<typeof outerWriter>>();
    const writerOf = (from: number) => {
      const writer = writers.get(from) ?? outerWriter({ from, address, port });
      writers.set(from, writer);
      return writer;
    };
    let host: Awaited<ReturnType<typeof openTunnelHost>> | undefined;
    const tunnel = createNatTunnel({
      send: (data, to) => host?.send(data, to),
      deliver: (index, packet) => host?.deliver((into) => writerOf(index)(packet, into)),
      nowMs: () => performance.now(),
      randomInt,
    });
    const open = () =>
      openTunnelHost({
        index: plan.index,
        port: plan.isHeard ? natTunnelPort(port) : 0,
        mtu: plan.mtu,
        fromHost: (outer) => {
          const inner = innerPacket(outer, { address, port });
          if (inner) tunnel.fromHost(inner.index, inner.packet);
        },
        fromNet: tunnel.fromNet,
      });
    const run = async () => {
      host = await open();
      let [tickedMs, lookedMs, told] = [-Infinity, performance.now(), ""];
      while (!isStopped) {
        const turnMs = performance.now();
        if (turnMs - lookedMs >= DEVICE_CHECK_MS) {
          lookedMs = turnMs;
          if (!host.isIntact()) {
            host.close();
            // Do not use the closed descriptors while reopening: their numbers may be reused.
            host = undefined;
            host = await open();
            server.notify({ type: "repaired" });
          }
        }
        if (turnMs - tickedMs >= TICK_MS) {
          tunnel.tick();
          tickedMs = turnMs;
          const live = { indexes: tunnel.open(), legacy: tunnel.legacy() };
          if (told !== JSON.stringify(live)) server.notify({ type: "open", ...live });
          told = JSON.stringify(live);
        }
        let isBusy = host.wait(WAIT_MS);
        while (isBusy && performance.now() - turnMs < TIME_SLICE_MS) isBusy = host.wait(0);
        await new Promise(setImmediate);
      }
    };
    const done = run()
      .catch((error: unknown) => {
        server.notify({ type: "failed", message: String(error) });
      })
      .finally(() => {
        // Close the socket and the tun device explicitly. File descriptors stay open when a thread exits, and the next
        // thread needs the same port and device.
        host?.close();
        host = undefined;
      });
    return { tunnel, done };
  };

  const server = serveWorker<NatTunnelInput, NatTunnelResponse, NatTunnelOutput>(async (input) => {
    if (input.type === "follow") {
      const { plan, tls } = input;
      running ??= start(plan);
      const port = natTunnelPort(plan.dataPathPort);
      const peers = plan.peers.map(({ address, publicAddr, ...peer }) => ({
        ...peer,
        ...(address === undefined ? {} : { place: udpEndpointOf(address, port) }),
        ...(publicAddr === undefined ? {} : { publicPlace: udpEndpointOf(publicAddr, port) }),
      }));
      running.tunnel.setPeers({ nodeId: plan.nodeId, peers }, tls);
      return undefined;
    }
    assert(!isStopped, "The NAT tunnel is already stopped");
    isStopped = true;
    await running?.done;
    if (input.isOver) await removeDevice();
    setImmediate(() => server.exit());
    return { type: "done" };
  });
}
