/**
 * Decides whether the engine is down. An outage begins when two pings in a row fail, or when observations have failed
 * for FAILING_MS. It ends when a ping and then an observation succeed.
 */
import type { EngineOutage } from "../../core/objects/engine-outage.ts";
import { crash } from "../../core/threads/crash.ts";
import type { LivenessProbes } from "./liveness-probes.ts";

const PING_PERIOD_MS = 5_000;
const PING_PERIOD_MS_DOWN = 500;
const FAILING_MS = 30_000;
const DETAIL_LENGTH_MAX = 300;

export type EngineHealth = {
  outage(): EngineOutage | undefined;
  /** Pings the engine now, or joins the ping in flight. */
  probe(): Promise<void>;
  observationFailed(message: string): void;
  observationSucceeded(): void;
  stop(): void;
};

export function startEngineHealth(options: {
  probes: Pick<LivenessProbes, "pingEngine">;
  onChange(outage: EngineOutage | undefined): void;
  /** Called when the engine responds to pings again, so that an observation can end the outage. */
  onReachable(): void;
}): EngineHealth {
  const { probes, onChange, onReachable } = options;
  let outage: EngineOutage | undefined;
  let isReachable = true;
  let failingSinceMs: number | undefined;
  let inFlight: Promise<void> | undefined;
  let timer: Timer | undefined;
  let isStopped = false;

  // Keep an outage's first reason, because every change of the description opens a new manager session.
  const begin = ({ reason, detail }: EngineOutage) => {
    if (outage || isStopped) return;
    outage = { reason, detail: detail.slice(0, DETAIL_LENGTH_MAX) };
    onChange(outage);
  };
  const ping = async () => {
    clearTimeout(timer);
    // Ping twice, because the first ping also times out when this process, not the engine, was suspended.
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
