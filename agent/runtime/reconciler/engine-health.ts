/**
 * Decides whether the Docker Engine is down. An outage begins when two pings in a row fail. It also begins when reading
 * the state of containers and networks has kept failing for FAILING_MS. The outage ends when a ping succeeds and a
 * later read succeeds too.
 */
import type { EngineOutage } from "../../../core/objects/engine-outage.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { LivenessProbes } from "./liveness-probes.ts";

const PING_PERIOD_MS = 5_000;
const PING_PERIOD_MS_DOWN = 500;
const FAILING_MS = 30_000;
const DETAIL_LENGTH_MAX = 300;

export type EngineHealth = {
  outage(): EngineOutage | undefined;
  /** Pings the engine now, or waits for the ping that is already in flight. */
  probe(): Promise<void>;
  observationFailed(message: string): void;
  observationSucceeded(): void;
  stop(): void;
};

export function startEngineHealth(options: {
  probes: Pick<LivenessProbes, "pingEngine">;
  onChange(outage: EngineOutage | undefined): void;
  /**
   * Called when the engine responds to pings again. The caller should then read the engine's state again. The outage
   * ends when that read succeeds.
   */
  onReachable(): void;
}): EngineHealth {
  const { probes, onChange, onReachable } = options;
  let outage: EngineOutage | undefined;
  let isReachable = true;
  let failingSinceMs: number | undefined;
  let inFlight: Promise<void> | undefined;
  let timer: Timer | undefined;
  let isStopped = false;

  // Do not update the reason during an outage. It is part of the node's description, and every change of the
  // description makes the agent reconnect to the manager.
  const begin = ({ reason, detail }: EngineOutage) => {
    if (outage || isStopped) return;
    outage = { reason, detail: detail.slice(0, DETAIL_LENGTH_MAX) };
    onChange(outage);
  };
  const ping = async () => {
    clearTimeout(timer);
    // Ping twice before reporting an outage. The first ping can time out merely because this process was suspended.
    const failure = (await probes.pingEngine()) && (await probes.pingEngine());
    inFlight = undefined;
    if (isStopped) return;
    const wasReachable = isReachable;
    isReachable = !failure;
    if (failure) begin(failure);
    else if (!wasReachable) onReachable();
    timer = setTimeout(() => void probe(), failure ? PING_PERIOD_MS_DOWN : PING_PERIOD_MS);
  };
  const probe = () => {
    inFlight ??= ping().catch(crash);
    return inFlight;
  };
  void probe();

  return {
    outage: () => outage,
    probe,
    observationFailed: (detail) => {
      failingSinceMs ??= performance.now();
      if (performance.now() - failingSinceMs >= FAILING_MS) begin({ reason: "failing", detail });
      void probe();
    },
    observationSucceeded: () => {
      failingSinceMs = undefined;
      if (!outage || !isReachable) return;
      outage = undefined;
      onChange(undefined);
    },
    stop: () => {
      isStopped = true;
      clearTimeout(timer);
    },
  };
}
