/**
 * A node's membership: its connection pool, its certificate, and the session over which it receives its tasks and role.
 */
import type { Rejection } from "../session/session-end.ts";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import { FIRST_LEVEL, outdatedBinaryError } from "../../../core/store/levels.ts";
import { type ClockError, type TlsIdentity, withClock } from "../../../net/pki/identity.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import { createRaftMember } from "../../manager/raft-member.ts";
import { storeManagers, storeRaftMembers, type Lifecycle, type LifecycleState } from "./context.ts";
import type { LocalComponents } from "../local/components.ts";
import { stopManaging } from "./managing.ts";
import { markAddressReported } from "./own-address.ts";
import { askForCertificate } from "./renew.ts";
import { followRole } from "./role.ts";
import { type Session, type SessionState, startSession } from "../session/session.ts";
import { type Identity, managerOf, type Member, otherManagers } from "./state.ts";

/** Idle timeout of a worker's pooled connections. A worker needs only its session to stay open. */
const IDLE_MS = 5_000;

/**
 * Switches the node to the `member` state. Only the reconciler, mesh and DNS threads run at this point; the manager and
 * the session are started later.
 */
export function becomeMember(
  lifecycle: Lifecycle,
  initial: { identity: Identity; tls: TlsIdentity; local: LocalComponents },
): Member {
  const { now, deps, log, random } = lifecycle;
  const pool = deps.createPool({
    tls: () => member.tls,
    minLevel: () => managerOf(member)?.level ?? FIRST_LEVEL,
    idleMs: () => (managerOf(member) ? undefined : IDLE_MS),
    log: (message) => log.debug(message),
    onUnreachable: (nodeId) => managerOf(member)?.manager.reportUnreachable(nodeId),
  });
  const { nodeId } = initial.identity;
  const others = () => otherManagers(member.identity);
  const keys = deps.createDataKeyController?.({ nodeId, otherManagers: others, pool, log });
  const member: Member = {
    ...initial,
    type: "member",
    pool,
    certificates: deps.createCertificateRenewer({
      tls: () => (now.isStopping || now.state !== member ? undefined : member.tls),
      ask: (params) => askForCertificate(lifecycle, member, params),
      use: (next, role) => useCertificate(lifecycle, member, next, role),
      onChanged: () => member.session?.descriptionChanged(),
      exclusive: lifecycle.exclusive,
      log,
      random,
    }),
    raft: createRaftMember({
      me: () => member.identity,
      otherManagers: others,
      ask: lifecycle.ask,
      ...(keys ? { keys } : {}),
      log,
    }),
    session: undefined,
    wantedRole: undefined,
    duty: { type: "worker" },
  };
  now.state = member;
  member.local.followClock(member.tls.clock);
  return member;
}

/** Stops the session, the manager and the connection pool. The reconciler, mesh and DNS threads keep running. */
export async function endMembership({ now }: Lifecycle, member: Member): Promise<void> {
  now.state = { type: "idle", identity: member.identity };
  member.certificates.disarm();
  member.session?.close();
  await stopManaging(member);
  member.pool.close();
}

/**
 * Opens the node's session with the leader and schedules certificate renewal. This is the last step whenever the node
 * starts or enters a cluster.
 */
export function startMemberSession(lifecycle: Lifecycle, member: Member): Session {
  const { deps, random } = lifecycle;
  const session = startSession({
    managers: () => knownManagers(member),
    connect: (addr) => deps.connect(member, addr),
    description: async () => ({
      ...(await deps.describe(member)),
      ...(member.shutdown ? { shutdown: member.shutdown } : {}),
    }),
    get dataPathAddr() {
      return member.identity.dataPathAddr;
    },
    get advertiseAddr() {
      return member.identity.advertiseAddr;
    },
    onAssignments: (message, applied) => applyAssignments(lifecycle, member, message, applied),
    onManagers: (managers) => storeManagers(lifecycle, member, managers),
    onNamed: (named) => storeRaftMembers(lifecycle, member, named),
    get mayBeRelayed() {
      return !managerOf(member);
    },
    onLevel: (level) => {
      if (level > deps.levels.max) managerOf(member)?.manager.withdraw(outdatedBinaryError(level));
    },
    onState: (state, reason, rejection) =>
      sessionChanged(lifecycle, member, { state, reason, rejection }),
    random,
  });
  member.session = session;
  member.certificates.arm();
  return session;
}

function useCertificate(
  lifecycle: Lifecycle,
  member: Member,
  next: TlsIdentity,
  role: NodeRole,
): void {
  lifecycle.deps.files.saveCertificate(next, role);
  useTls(member, withClock(next, member.tls.clock));
  // Close pooled connections, because each keeps the role from the certificate that it was opened with.
  member.pool.reset();
}

function useTls(member: Member, tls: TlsIdentity): void {
  member.tls = tls;
  const parts = managerOf(member);
  parts?.server.setTls(tls);
  parts?.manager.setTls(tls);
}

/** Passes the new offset of the host's clock on to TLS certificate validation and to the local worker threads. */
export function useClock({ state }: LifecycleState, clock: ClockError | undefined): void {
  if (state.type !== "member") return;
  useTls(state, withClock(state.tls, clock));
  state.local.followClock(clock);
}

/**
 * Returns the managers to connect to. If this node is a manager, it is listed with its current address, because the
 * stored list may still have an old one.
 */
export function knownManagers(member: Member): ManagerAddress[] {
  const { identity } = member;
  if (!managerOf(member)) return identity.managers;
  return [...otherManagers(identity), { nodeId: identity.nodeId, addr: identity.advertiseAddr }];
}

function applyAssignments(
  lifecycle: Lifecycle,
  member: Member,
  message: AssignmentsMessage,
  applied: () => void,
): void {
  if (lifecycle.now.state !== member) return;
  member.local.assign(message, applied);
  lifecycle.deps.onAssignments(message);
  for (const { kind, body } of message.put) {
    if (kind !== "settings") continue;
    storeManagers(lifecycle, member, body.managers);
    followRole(lifecycle, member, body.role);
    member.certificates.followCa(body);
  }
}

function sessionChanged(
  lifecycle: Lifecycle,
  member: Member,
  {
    state,
    reason,
    rejection,
  }: { state: SessionState; reason: string | undefined; rejection: Rejection | undefined },
): void {
  const { now, log } = lifecycle;
  log.info({ state, reason }, "Session");
  if (now.state !== member) return;
  if (state === "connected") {
    now.blockingError = undefined;
    markAddressReported(lifecycle, member);
    member.local.reportAll();
  } else if (rejection) {
    // The managers are reachable but reject this node. Report the reason and keep the containers running, but do not
    // switch to the offline mode that is used when no manager is reachable.
    now.blockingError = reason;
    if (rejection === "removed") member.local.nodeRemoved();
  } else member.local.managersLost();
}
