import { connect } from "node:net";

/**
 * The result of a TCP connection attempt. `refused` still proves that packets get through in both directions, and
 * `silent` means a timeout.
 */
export type TcpOutcome =
  | { type: "connected" | "refused"; ms: number }
  | { type: "silent"; ms: number }
  | { type: "failed"; message: string; code?: string; ms?: number };

/** Attempts a TCP connection. Never throws. */
export function tryTcp(address: string, port: number, timeoutMs: number): Promise<TcpOutcome> {
  return new Promise((resolve) => {
    const startedMs = performance.now();
    const socket = connect({ host: address, port });
    const end = (outcome: TcpOutcome) => {
      clearTimeout(timer);
      socket.destroy();
      resolve(outcome);
    };
    const ms = () => Math.round((performance.now() - startedMs) * 10) / 10;
    const timer = setTimeout(() => end({ type: "silent", ms: timeoutMs }), timeoutMs);
    socket.on("connect", () => end({ type: "connected", ms: ms() }));
    socket.on("error", (failure: Error & { code?: string }) => {
      const { code = "", message } = failure;
      if (code === "ECONNREFUSED" || code === "ECONNRESET") end({ type: "refused", ms: ms() });
      else if (code === "ETIMEDOUT") end({ type: "silent", ms: ms() });
      else end({ type: "failed", message: code || message, code, ms: ms() });
    });
  });
}
