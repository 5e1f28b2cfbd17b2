/** Limits the number of ACME certificates and orders. Any user who can deploy a service can declare hostnames. */
import type { UnixMs } from "../ids.ts";
import type { Certificate } from "../objects/certificate.ts";
import { wildcardOf } from "../objects/ingress.ts";

/** Let's Encrypt accepts 300 orders per account in this period. */
export const ORDER_WINDOW_MS = 3 * 3_600_000;

/** `renewal` replaces an issued certificate, `first` is a hostname's first order, and `retry` follows a failed one. */
export type OrderKind = "renewal" | "first" | "retry";
/** An order may begin while the window has fewer orders than this, so failing hostnames cannot block renewals. */
const ORDERS_MAX: Record<OrderKind, number> = { renewal: 290, first: 250, retry: 150 };
/** The same for the orders of one stack, so that a stack cannot block the others. */
const STACK_ORDERS_MAX: Record<OrderKind, number> = { renewal: 240, first: 200, retry: 100 };
export const ACME_CERTIFICATES_MAX = 2_000;
export const STACK_CERTIFICATES_MAX = 1_000;

export function orderKindOf(certificate: Certificate | undefined): OrderKind {
  if (certificate?.issued) return "renewal";
  return certificate?.failure ? "retry" : "first";
}

/** Returns the times of the orders that still count against the limits. */
export function recentOrders(
  { orderedAtMs = [] }: Pick<Certificate, "orderedAtMs">,
  nowMs: UnixMs,
): UnixMs[] {
  return orderedAtMs.filter((atMs) => nowMs - atMs < ORDER_WINDOW_MS);
}

export type OrderLimits = {
  /** Returns why no order may begin now for `name` of `stack`, whose record is `certificate` if it has one. */
  obstacle(name: string, certificate: Certificate | undefined, stack: string): string | undefined;
  /** Counts an order that is about to begin. */
  count(certificate: Certificate | undefined, stack: string): void;
};

/** Sums up the certificates and recent orders of each stack. */
export function createOrderLimits(certificates: Iterable<Certificate>, nowMs: UnixMs): OrderLimits {
  const total = { certificates: 0, orders: 0 };
  const stacks = new Map<string, typeof total>();
  const add = (stack: string, certificateCount: number, orderCount: number) => {
    const usage = stacks.get(stack) ?? { certificates: 0, orders: 0 };
    stacks.set(stack, usage);
    for (const sum of [total, usage]) {
      sum.certificates += certificateCount;
      sum.orders += orderCount;
    }
  };
  const successors = new Set<string>();
  for (const certificate of certificates) {
    if (certificate.source !== "acme") continue;
    add(certificate.stack ?? "", 1, recentOrders(certificate, nowMs).length);
    successors.add(wildcardOf(certificate.name));
  }
  return {
    count: (certificate, stack) => add(stack, certificate ? 0 : 1, 1),
    obstacle: (name, certificate, stack) => {
      // The certificates that a wildcard replaces stay until it exists, so they must not block it.
      const isAdded = !certificate && !successors.has(name);
      const own = stacks.get(stack) ?? { certificates: 0, orders: 0 };
      const remedy =
        'remove unused ones with "shoal ingress cert rm", or add a wildcard certificate';
      if (isAdded && own.certificates >= STACK_CERTIFICATES_MAX)
        return `the stack has reached its limit of ${STACK_CERTIFICATES_MAX} ACME certificates: ${remedy}`;
      if (isAdded && total.certificates >= ACME_CERTIFICATES_MAX)
        return `the cluster has reached its limit of ${ACME_CERTIFICATES_MAX} ACME certificates: ${remedy}`;
      const kind = orderKindOf(certificate);
      if (own.orders < STACK_ORDERS_MAX[kind] && total.orders < ORDERS_MAX[kind]) return undefined;
      return "too many certificates were ordered in the last three hours; orders continue automatically";
    },
  };
}
