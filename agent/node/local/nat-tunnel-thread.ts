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
import type { Logger } from "../../host/logger.ts";
import { type SpawnWorker, type WorkerClient, workerClient } from "../../host/worker-client.ts";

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
  told?: { plan: NatTunnelPlan; tls: TlsIdentity };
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
  let ending: Promise<void> = Promise.resolve();
  const end = (isOver: boolean) => {
    const ended = running;
    running = undefined;
    if (ended) ending = ending.then(() => ended.client.stop({ type: "stop", isOver }));
    return ending;
  };
  const look = async (isAgain: boolean) => {
    const tls = options.tls();
    if (!plan || !tls) {
      if (!plan) await end(true);
      return;
    }
    const { peers: _, ...fixed } = plan;
    if (running && (running.hasFailed || !isDeepStrictEqual(running.fixed, fixed)))
      await end(false);
    await ending;
    // The tunnel may have become unnecessary during the wait.
    if (!plan) return;
    running ??= start(fixed);
    const { told } = running;
    if (!isAgain && isDeepStrictEqual(told, { plan, tls })) return;
    running.told = { plan, tls };
    running.client.notify({ type: "follow", plan, tls });
  };

  return {
    follow: (next) => {
      plan = next;
      clearInterval(timer);
      if (plan) timer = setInterval(() => void look(false), CHECK_PERIOD_MS);
      void look(false);
    },
    tryAgain: () => void look(true),
    stop: () => {
      plan = undefined;
      clearInterval(timer);
      return end(false);
    },
  };
}
