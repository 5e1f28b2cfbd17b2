/**
 * Service labels that control load balancing, and whether tasks see the client's address.
 *
 * `shoal.balance.prefer=local` prefers tasks on the node that balances the connection. That is the client's node, or
 * the node whose published port was contacted. Other tasks are used only if that node has none.
 *
 * `shoal.balance.affinity=client` sends each client address to the same task, as long as the set of ready tasks is
 * unchanged.
 *
 * `shoal.publish=<policy>` applies to all published ports, and `shoal.publish.<port>[/<protocol>]=<policy>` to one. The
 * policies are:
 * - `preserve` (default): every node accepts connections, and the task sees the client's address.
 * - `local`: only nodes with a ready task accept connections.
 * - `snat`: every node accepts connections, and the task sees the node's address.
 */
import type { Labels } from "./object-meta.ts";
import type { ServiceSpec } from "./service.ts";

export const PUBLISH_POLICIES = ["preserve", "local", "snat"] as const;
export type PublishPolicy = (typeof PUBLISH_POLICIES)[number];
/** Load-balancing options. By default, each connection is balanced independently across all ready tasks. */
export type Balancing = { isLocalFirst?: true; hasAffinity?: true };

export const PREFER_LABEL = "shoal.balance.prefer";
export const AFFINITY_LABEL = "shoal.balance.affinity";
export const PUBLISH_LABEL = "shoal.publish";

/** Reads the load-balancing options from a service's labels, ignoring invalid values. */
export function balancingOf(labels: Labels | undefined): Balancing {
  return {
    ...(labels?.[PREFER_LABEL] === "local" ? { isLocalFirst: true } : {}),
    ...(labels?.[AFFINITY_LABEL] === "client" ? { hasAffinity: true } : {}),
  };
}

/** Returns a published port's policy, taken from the most specific label that applies to it. */
export function publishPolicyOf(
  labels: Labels | undefined,
  port: { Protocol: string; PublishedPort: number },
): PublishPolicy {
  const names = [
    `${PUBLISH_LABEL}.${port.PublishedPort}/${port.Protocol}`,
    `${PUBLISH_LABEL}.${port.PublishedPort}`,
    PUBLISH_LABEL,
  ];
  const value = names.map((name) => labels?.[name]).find((text) => text !== undefined);
  return isPolicy(value) ? value : "preserve";
}

/** Validates the load-balancing labels. Returns an error message, or undefined if they are valid. */
export function balancingProblem(spec: Pick<ServiceSpec, "Labels">): string | undefined {
  for (const [label, value] of Object.entries(spec.Labels ?? {})) {
    if (label === PREFER_LABEL && value !== "local") {
      return `label ${label}: "${value}" is not a valid preference: use local, or remove the label`;
    }
    if (label === AFFINITY_LABEL && value !== "client") {
      return `label ${label}: "${value}" is not a valid affinity: use client, or remove the label`;
    }
    if (label !== PUBLISH_LABEL && !label.startsWith(`${PUBLISH_LABEL}.`)) continue;
    const port = label.slice(PUBLISH_LABEL.length + 1);
    if (label !== PUBLISH_LABEL && !isPortName(port)) {
      return `label ${label}: "${port}" is not a valid port: use ${PUBLISH_LABEL}.8080 or ${PUBLISH_LABEL}.8080/udp`;
    }
    if (!isPolicy(value)) {
      return `label ${label}: "${value}" is not a valid policy: use ${PUBLISH_POLICIES.join(", ")}`;
    }
  }
  return undefined;
}

/** Reports whether the label is one of the load-balancing labels. */
export function isBalancingLabel(label: string): boolean {
  return (
    label === PREFER_LABEL ||
    label === AFFINITY_LABEL ||
    label === PUBLISH_LABEL ||
    label.startsWith(`${PUBLISH_LABEL}.`)
  );
}

function isPolicy(value: string | undefined): value is PublishPolicy {
  return PUBLISH_POLICIES.some((policy) => policy === value);
}

function isPortName(text: string): boolean {
  const [, digits] = /^(\d{1,5})(?:\/(?:tcp|udp|sctp))?$/.exec(text) ?? [];
  return digits !== undefined && Number(digits) >= 1 && Number(digits) <= 65_535;
}
