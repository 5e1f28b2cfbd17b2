/**
 * Manages the thread that tunnels overlay traffic to nodes across NAT (net/nat-tunnel). The thread runs only while some
 * node needs the tunnel.
 */
import { isDeepStrictEqual } from "node:util";
import type { NatTunnelPlan } from "../../../net/mesh/plan/nat-tunnel-plan.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type {
  NatTunnelResponse,
  NatTunnelInput,
  NatTunnelOutput,
} from "../../../net/nat-tunnel/worker.ts";
import type { Logger } from "../../platform/host/logger.ts";
import {
  type SpawnWorker,
  type WorkerClient,
  workerClient,
} from "../../platform/host/worker-client.ts";

/** How often to check for a renewed certificate, and to restart the NAT tunnel thread if it has failed. */
const CHECK_PERIOD_MS = 60_000;

export type NatTunnelThread = {
  /** Applies the tunnel configuration. Undefined means that no other node needs the tunnel. */
  follow(plan: NatTunnelPlan | undefined): void;
  /** Retries the handshakes now, because the WAN link may be back. */
  tryAgain(): void;
  stop(): Promise<void>;
};

type Running = {
  client: WorkerClient<NatTunnelInput, NatTunnelResponse, NatTunnelOutput>;
  fixed: Omit<NatTunnelPlan, "peers">;
  lastSent?: { plan: NatTunnelPlan; tls: TlsIdentity };
  hasFailed: boolean;
};

export function createNatTunnelThread(options: {
  spawn: SpawnWorker;
  /** Returns the node's key and certificates, or undefined while it has no usable certificate. */
  tls(): TlsIdentity | undefined;
  log: Pick<Logger, "info" | "warn">;
  fatal(message: string, details: Record<string, unknown>): never;
}): NatTunnelThread {
  const { log } = options;
  let plan: NatTunnelPlan | undefined;
  let running: Running | undefined;
  let timer: Timer | undefined;

  const start = (fixed: Running["fixed"]): Running => {
    const client = workerClient<NatTunnelInput, NatTunnelResponse, NatTunnelOutput>(
      options.spawn("passage"),
      "passage",
    );
    const started: Running = { client, fixed, hasFailed: false };
    client.onExit((exit) => {
      if (exit.wasAsked) return;
      const details = { code: exit.code, err: exit.error?.stack };
      options.fatal("The NAT tunnel worker thread exited unexpectedly", details);
    });
    client.onOutput((output) => {
      if (output.type === "open") {
        const { indexes: nodes, legacy: legacyHandshake } = output;
        log.info({ nodes, legacyHandshake }, "The NAT tunnel is connected to these nodes");
        return;
      }
      if (output.type === "repaired") {
        log.warn({}, "The NAT tunnel device was missing and has been recreated");
        return;
      }
      started.hasFailed = true;
      log.warn(
        { err: output.message },
        "The NAT tunnel failed: it carries overlay traffic to and from nodes behind NAT",
      );
    });
    return started;
  };
  /**
   * Resolves when the previous tunnel thread has stopped. A new thread must wait for that, because both use the same
   * network device and port.
   */
  let stopping: Promise<void> = Promise.resolve();
  const stopThread = (isOver: boolean) => {
    const current = running;
    running = undefined;
    if (current) stopping = stopping.then(() => current.client.stop({ type: "stop", isOver }));
    return stopping;
  };
  const reconcile = async (shouldResend: boolean) => {
    const tls = options.tls();
    if (!plan || !tls) {
      if (!plan) await stopThread(true);
      return;
    }
    const { peers: _, ...fixed } = plan;
    if (running && (running.hasFailed || !isDeepStrictEqual(running.fixed, fixed)))
      await stopThread(false);
    await stopping;
    // The tunnel may have become unnecessary during the wait.
    if (!plan) return;
    running ??= start(fixed);
    const { lastSent } = running;
    if (!shouldResend && isDeepStrictEqual(lastSent, { plan, tls })) return;
    running.lastSent = { plan, tls };
    running.client.notify({ type: "follow", plan, tls });
  };

  return {
    follow: (next) => {
      plan = next;
      clearInterval(timer);
      if (plan) timer = setInterval(() => void reconcile(false), CHECK_PERIOD_MS);
      void reconcile(false);
    },
    tryAgain: () => void reconcile(true),
    stop: () => {
      plan = undefined;
      clearInterval(timer);
      return stopThread(false);
    },
  };
}
