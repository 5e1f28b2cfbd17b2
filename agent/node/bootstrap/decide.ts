/**
 * Decides whether a host that has never been in a cluster should initialize one, join one or wait. Has no side effects.
 *
 * These rules ensure that one peer list never produces two clusters:
 * - Only the first host in the list may initialize a cluster. All other hosts wait and then join.
 * - Before it does, every other peer must report, in the same poll, that it was never a member. An unreachable peer
 *   blocks this, because it might belong to an existing cluster.
 * - Each peer must confirm that it is the list entry that was dialed, because a name may resolve to the wrong host.
 */
import type { BootstrapResponse } from "./message.ts";

export type BootstrapRole = "auto" | "manager" | "worker";

/** A peer's response, or the reason why there is none. Reports are in the order of the peer list. */
export type PeerReport = { addr: string } & ({ answer: BootstrapResponse } | { failure: string });

export type BootstrapDecision =
  | { type: "found"; self: string }
  | { type: "join"; addrs: string[]; token: string; self?: string }
  | { type: "wait"; why: string };

/** Decides whether to initialize, join or wait. `local` holds this agent's boot ID, role and peer list digest. */
export function decideBootstrap(
  local: { bootId: string; peersDigest: string; role: BootstrapRole },
  reports: readonly PeerReport[],
): BootstrapDecision {
  const own = ownReports(local, reports);
  const self = own[0]?.addr;
  if (own.length > 1) {
    return wait(
      `"${own.map(({ addr }) => addr).join('" and "')}" all resolve to this host: list each host once`,
    );
  }
  const role = local.role === "auto" ? (self === undefined ? "worker" : "manager") : local.role;
  const members = reports.flatMap((report) =>
    "answer" in report && report.answer.tokens
      ? [{ addr: report.addr, token: report.answer.tokens[role] }]
      : [],
  );
  const [member] = members;
  if (member) {
    const addrs = members.filter(({ token }) => token === member.token).map(({ addr }) => addr);
    return { type: "join", addrs, token: member.token, ...(self === undefined ? {} : { self }) };
  }
  // Ignore the response that this host got from itself. Its only purpose is to reveal which peer list entry is this
  // host.
  const others = reports.filter((report) => !own.includes(report));
  const blockers = others.flatMap((report) => blockersOf(local.peersDigest, report));
  const first = reports[0]?.addr ?? "";
  if (self === undefined || role === "worker") {
    return wait(
      `no manager of an existing cluster responds (${blockers.join("; ") || "no cluster exists yet"})`,
    );
  }
  if (self !== first) {
    const details = blockers.length === 0 ? "" : ` (${blockers.join("; ")})`;
    return wait(`${first} will initialize the cluster when all peers respond${details}`);
  }
  const duplicate = reports.find(
    (report, index) =>
      "answer" in report &&
      reports.findIndex(
        (other) => "answer" in other && other.answer.bootId === report.answer.bootId,
      ) !== index,
  );
  if (duplicate) return wait(`${duplicate.addr} is the same host as another peer in the list`);
  if (blockers.length > 0)
    return wait(`the cluster will be initialized when all peers respond: ${blockers.join("; ")}`);
  return { type: "found", self };
}

/** Returns the reports that this host received from itself. They show which entry in the peer list is this host. */
export function ownReports(
  local: { bootId: string },
  reports: readonly PeerReport[],
): readonly PeerReport[] {
  return reports.filter((report) => "answer" in report && report.answer.bootId === local.bootId);
}

/** Returns the reason why this peer prevents the cluster from being initialized, or an empty list if it does not. */
function blockersOf(peersDigest: string, report: PeerReport): string[] {
  if ("failure" in report) return [`${report.addr}: ${report.failure}`];
  const { state, peersDigest: peerDigest, self } = report.answer;
  if (state === "left") {
    return [
      `${report.addr} has left an earlier cluster: join it manually, or empty its data directory`,
    ];
  }
  if (state === "member") return [`${report.addr} is in a cluster, but sent no join token`];
  if (peerDigest !== peersDigest) return [`${report.addr} has a different --cluster-peers list`];
  if (self !== report.addr) {
    return [
      self === undefined
        ? `${report.addr} resolves to a host that has not yet identified its own entry in --cluster-peers`
        : `${report.addr} resolves to the host that identifies itself as ${self}`,
    ];
  }
  return [];
}

const wait = (why: string): BootstrapDecision => ({ type: "wait", why });
