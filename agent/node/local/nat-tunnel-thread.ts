/**
 * The thread of the passage through address translation (net/nat-tunnel), which most nodes never need: it is started
 * with the first peer that is reached so, and ended with the last.
 */
import { isDeepStrictEqual } from "node:util";
import type { PassagePlan } from "../../../net/mesh/plan/nat-tunnel-plan.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { PassageAnswer, PassageInput, PassageOutput } from "../../../net/nat-tunnel/worker.ts";
import type { Logger } from "../../host/logger.ts";
import { type SpawnWorker, type WorkerClient, workerClient } from "../../host/worker-client.ts";

/** A new certificate is used within that time, and a thread that could not start tries again. */
const LOOK_MS = 60_000;

export type PassageThread = {
  /** Undefined: no peer is reached by it. */
  follow(plan: PassagePlan | undefined): void;
  /** The line may be back. */
  tryAgain(): void;
  stop(): Promise<void>;
};

type Running = {
  client: WorkerClient<PassageInput, PassageAnswer, PassageOutput>;
  fixed: Omit<PassagePlan, "peers">;
  told?: { plan: PassagePlan; tls: TlsIdentity };
  hasFailed: boolean;
};

export function createPassageThread(options: {
  spawn: SpawnWorker;
  /** Undefined while the node has no certificate that it may use. */
  tls(): TlsIdentity | undefined;
  log: Pick<Logger, "info" | "warn">;
  fatal(message: string, details: Record<string, unknown>): never;
}): PassageThread {
  const { log } = options;
  let plan: PassagePlan | undefined;
  let running: Running | undefined;
  let timer: Timer | undefined;

  const start = (fixed: Running["fixed"]): Running => {
    const client = workerClient<PassageInput, PassageAnswer, PassageOutput>(
      options.spawn("passage"),
      "passage",
    );
    const started: Running = { client, fixed, hasFailed: false };
    client.onExit((exit) => {
      if (exit.wasAsked) return;
      const details = { code: exit.code, err: exit.error?.stack };
      options.fatal("The passage worker ended unasked", details);
    });
    client.onOutput((output) => {
      if (output.type === "open") {
        log.info({ nodes: output.indexes }, "Nodes reached through address translation");
        return;
      }
      if (output.type === "mended") {
        log.warn({}, "The device to nodes behind address translation was gone, and is made anew");
        return;
      }
      started.hasFailed = true;
      log.warn({ err: output.message }, "No way through address translation");
    });
    return started;
  };
  /** One thread after the other: they use one device and one port. */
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
    // Others may have looked meanwhile.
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
      if (plan) timer = setInterval(() => void look(false), LOOK_MS);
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
