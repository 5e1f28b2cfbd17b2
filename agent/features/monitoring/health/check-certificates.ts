/** Checks the certificates of the nodes, the root CA, the remote API and the HTTP routes. */
import { roughDuration } from "../../../../core/text.ts";
import type { AlertSubject } from "./alert.ts";
import { notReported } from "./check-capacity.ts";
import {
  addFinding,
  addMissing,
  type CheckContext,
  CLUSTER_SUBJECT,
  DAY_MS,
  nodeSubject,
} from "./check.ts";
import { hasLeft } from "./status.ts";

const WARNING_MS = 14 * DAY_MS;
/** A root rotation needs every node to be online, which can take weeks to arrange. */
const ROOT_WARNING_MS = 90 * DAY_MS;
const CRITICAL_MS = 3 * DAY_MS;

export function checkCertificates(context: CheckContext): void {
  const { certificates } = context.observations;
  checkNodeCertificates(context);
  checkApiCertificates(context);
  if (!certificates) {
    addMissing(context, "certificates", ["certificate"]);
    return;
  }
  checkExpiry(context, certificates.rootEndMs, ROOT_WARNING_MS, {
    id: "certificate/root",
    subject: CLUSTER_SUBJECT,
    name: "The cluster's root CA",
    reason: "Nodes cannot connect to each other without it",
    remedy: 'Run "docker swarm ca --rotate"',
  });
  for (const fault of certificates.ingress) {
    const { host, id = host, stack, isUsable, expiresAtMs = Infinity, message } = fault;
    const hasTime = isUsable && expiresAtMs - context.nowMs > CRITICAL_MS;
    addFinding(context, {
      id: `certificate/ingress/${id}`,
      kind: "certificate",
      severity: hasTime ? "warning" : "critical",
      subject: {
        type: "certificate",
        id: host,
        name: host,
        ...(stack === undefined ? {} : { stack }),
      },
      title: isUsable
        ? `The certificate for ${host} needs attention`
        : `${host} has no valid certificate`,
      reason: message,
    });
  }
}

function checkNodeCertificates(context: CheckContext): void {
  const { usage } = context.observations;
  if (!usage) {
    addMissing(context, "usage", ["certificate"]);
    return;
  }
  const byNode = new Map(usage.map((each) => [each.nodeId, each]));
  for (const node of context.nodes.values()) {
    if (hasLeft(node)) continue;
    const report = byNode.get(node.id);
    const subject = nodeSubject(node);
    if (!report?.certificate) {
      context.unknown.push({ kinds: ["certificate"], subject, reason: notReported(node, report) });
      continue;
    }
    const { notAfterMs, failure } = report.certificate;
    // A short lifetime is no problem while renewals work.
    if (failure === undefined) continue;
    checkExpiry(context, notAfterMs, WARNING_MS, {
      id: `certificate/node/${node.id}`,
      subject,
      name: `The node certificate of ${node.name}`,
      reason: `Its renewal fails: ${failure}`,
      remedy: "Fix the cause. The node retries every five minutes",
    });
  }
}

function checkApiCertificates(context: CheckContext): void {
  for (const { nodeId, status } of context.observations.managers ?? []) {
    const node = context.nodes.get(nodeId);
    if (!node) continue;
    const id = `certificate/api/${nodeId}`;
    const subject = nodeSubject(node);
    if (!status && context.history.has(id))
      context.unknown.push({
        kinds: ["certificate"],
        subject,
        reason: notReported(node, undefined),
      });
    checkExpiry(context, status?.apiCertificateEndMs, WARNING_MS, {
      id,
      subject,
      name: `The remote API certificate of ${node.name}`,
      reason: "Clients cannot connect over TLS without it",
      remedy: 'Create a new certificate with "shoal api-certs --host", and install it on that node',
    });
  }
}

function checkExpiry(
  context: CheckContext,
  endMs: number | undefined,
  warningMs: number,
  {
    name,
    reason,
    ...alert
  }: { id: string; subject: AlertSubject; name: string; reason: string; remedy: string },
): void {
  if (endMs === undefined) return;
  const leftMs = endMs - context.nowMs;
  if (leftMs >= warningMs) return;
  const time = roughDuration(Math.abs(leftMs));
  addFinding(context, {
    ...alert,
    kind: "certificate",
    severity: leftMs < CRITICAL_MS ? "critical" : "warning",
    title: `${name} ${leftMs > 0 ? "expires soon" : "has expired"}`,
    reason: `It ${leftMs > 0 ? `expires in ${time}` : `expired ${time} ago`}. ${reason}`,
  });
}
