/** Passes requests for leases to the main thread, which has the connections (agent/node/local/leases.ts). */
import { within } from "../../../net/wait.ts";
import type { LeaseAnswer, LeaseQuestion, ReconcilerOutput } from "./protocol.ts";
import type { LeaseOptions } from "./task-leases.ts";

/** Longer than the main thread's own timeouts. */
const TIMEOUT_MS = 5_000;

export function createLeaseRequests(output: (output: ReconcilerOutput) => void) {
  const waiting = new Map<number, (answer: LeaseAnswer) => void>();
  let lastId = 0;
  const ask = async (question: LeaseQuestion) => {
    const id = ++lastId;
    const answered = new Promise<LeaseAnswer>((resolve) => waiting.set(id, resolve));
    output({ type: "lease-wanted", id, question });
    return within(answered, TIMEOUT_MS).finally(() => waiting.delete(id));
  };
  const requests: Omit<LeaseOptions, "dir"> = {
    askLeader: async (leases) => (await ask({ leases }))?.verdicts,
    askStandby: async (volumes, leaseMs) => (await ask({ volumes, leaseMs }))?.isGranted === true,
  };
  return { requests, take: (id: number, answer: LeaseAnswer) => waiting.get(id)?.(answer) };
}
