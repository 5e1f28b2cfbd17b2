/** Deliberate bugs, each a text replacement that mutations.ts applies to a copy of the source tree. */
import type { ProfileName } from "../test/sim/cluster/faults.ts";

export type Mutation = {
  name: string;
  /** The simulator that must detect the bug. */
  simulator: "raft" | "cluster";
  /** Restricts the seeds to one fault profile (test/sim/cluster/faults.ts). */
  profile?: ProfileName;
  file: string;
  /** The text to replace. It must occur exactly once in the file. */
  find: string;
  replace: string;
};

export const MUTATIONS: readonly Mutation[] = [
  // ---- raft: scripts/sim.ts ---------------------------------------------------------------------
  {
    name: "vote not persisted",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "    hardState,\n    isLogCleared",
    replace: "    hardState: { ...hardState, votedFor: undefined },\n    isLogCleared",
  },
  {
    name: "second vote in a term",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "    : raft.votedFor === from || (raft.votedFor === undefined && raft.leaderId === undefined);",
    replace: "    : raft.leaderId === undefined;",
  },
  {
    name: "entries of earlier terms committed by counting",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "if (index <= log.commitIndex || termAt(log, index) !== raft.term) return;",
    replace: "if (index <= log.commitIndex) return;",
  },
  {
    name: "acknowledged before it is durable",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "    (canSendBeforePersist ? messagesBefore : messagesAfter).push(outgoing);",
    replace: "    (canSendBeforePersist || true ? messagesBefore : messagesAfter).push(outgoing);",
  },
  {
    name: "leader counts itself before its own disk",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "    voter === raft.nodeId ? log.persistedIndex : (raft.progress.get(voter)?.matchIndex ?? 0),",
    replace:
      "    voter === raft.nodeId ? lastIndex(log) : (raft.progress.get(voter)?.matchIndex ?? 0),",
  },
  {
    name: "ReadIndex without a round of the quorum",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  for (const round of takeConfirmedRounds(raft.reads, confirmedId)) {",
    replace:
      "  for (const round of takeConfirmedRounds(raft.reads, confirmedId + raft.reads.lastRoundId)) {",
  },
  {
    name: "ReadIndex before the own term's first commit",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  if (log.commitIndex < raft.noopIndex) return;",
    replace: "",
  },
  {
    name: "vote without looking at the candidate's log",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "    isUpToDate(raft.log, message);",
    replace:
      "    isUpToDate(raft.log, { lastIndex: lastIndex(raft.log), lastTerm: lastTerm(raft.log) });",
  },
  {
    name: "an append cuts off what follows it",
    simulator: "raft",
    file: "core/raft/log.ts",
    find: "    if (term === entry.term) continue;",
    replace: "",
  },
  {
    name: "append taken without a matching predecessor",
    simulator: "raft",
    file: "core/raft/log.ts",
    find: "  if (termAt(log, previous.index) !== previous.term) return undefined;",
    replace: "  if (termAt(log, previous.index) === undefined) return undefined;",
  },
  // "Follower commits up to its last entry, not only up to the matching prefix" is omitted because it has no effect.
  // The leader searches for the divergence point from above, and hints are never below it, so the first accepted
  // append replaces every entry that may differ.
  {
    name: "the commit index of an append that is refused counts",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  if (!result) {\n    const hint",
    replace:
      "  if (!result) {\n    commitTo(raft, Math.min(message.commitIndex, lastIndex(log)));\n    const hint",
  },
  {
    name: "a heartbeat names a commit beyond what matches",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  const commitIndex = Math.min(progress.matchIndex, raft.log.commitIndex);",
    replace: "  const commitIndex = raft.log.commitIndex;",
  },
  {
    name: "snapshot without its membership",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  const { configuration } = configurationAt(log, stored.index);",
    replace: "  const { configuration } = configurationAt(log, log.base.index);",
  },
  {
    name: "two membership changes at once",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  if (log.commitIndex < raft.noopIndex || log.commitIndex < raft.configurationIndex) {",
    replace: "  if (log.commitIndex < 0) {",
  },
  {
    name: "answers to an earlier membership count",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: '  if (raft.role !== "leader" || progress?.epoch !== message.epoch || !progress) {',
    replace: '  if (raft.role !== "leader" || !progress) {',
  },
  {
    name: "a member with an empty log votes",
    simulator: "raft",
    file: "core/raft/peer-filter.ts",
    find: "  return raft.joinedIndex !== undefined && lastIndex(raft.log) >= raft.joinedIndex;",
    replace: "  return true;",
  },
  {
    name: "the term is not persisted",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "    hardState,\n    isLogCleared",
    replace: "    hardState: { ...hardState, term: durable.term },\n    isLogCleared",
  },
  {
    name: "half is a majority",
    simulator: "raft",
    file: "core/raft/quorum.ts",
    find: "  return Math.floor(count / 2) + 1;",
    replace: "  return Math.ceil(count / 2);",
  },
  {
    name: "a configuration stays when its entry is replaced",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  if (result.truncatedFrom !== undefined || hasConfiguration(message.entries)) {",
    replace: "  if (hasConfiguration(message.entries)) {",
  },
  {
    name: "a snapshot is stored beside the old log",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "    isLogCleared: raft.newSnapshot?.pieces !== undefined,",
    replace: "    isLogCleared: false,",
  },
  {
    name: "what was committed counts as applied after a restart",
    simulator: "raft",
    file: "core/raft/log.ts",
    find: "  log.applyingIndex = log.appliedIndex;",
    replace: "  log.applyingIndex = Math.max(log.appliedIndex, stored.commitIndex);",
  },
  {
    name: "a former member is heard as a leader",
    simulator: "raft",
    file: "core/raft/raft.ts",
    find: "  const isAccepted = isSenderAccepted(raft, from, message.type);",
    replace:
      "  const isAccepted = isSenderAccepted(raft, from, message.type) || from !== raft.nodeId;",
  },
  {
    name: "a manager that was named is heard although the log has its removal",
    simulator: "raft",
    file: "core/raft/peer-filter.ts",
    find: "  if ((!isJoined || named.asOf > log.commitIndex) && named.nodeIds.includes(from)) return true;",
    replace: "  if (named.nodeIds.includes(from)) return true;",
  },
  {
    name: "a leader that the own log does not know yet is not heard",
    simulator: "raft",
    file: "core/raft/peer-filter.ts",
    find: "  if ((!isJoined || named.asOf > log.commitIndex) && named.nodeIds.includes(from)) return true;",
    replace: "",
  },
  {
    name: "a node with a deleted log accepts the epoch of its earlier membership",
    simulator: "raft",
    file: "core/raft/peer-filter.ts",
    find: "  return message.epoch < raft.lowestEpoch && !hasJoined(raft);",
    replace: "  return false;",
  },
  {
    name: "a removal that is not committed silences",
    simulator: "raft",
    file: "core/raft/peer-filter.ts",
    find: "    if (findMember(configurationAt(log, log.commitIndex).configuration, from)) return true;",
    replace: "",
  },
  {
    name: "a removed member has a say while it is told so",
    simulator: "raft",
    file: "core/raft/peer-filter.ts",
    find: "  if (RESPONSE_TYPES.has(type) && raft.progress.get(from)?.removal) return true;",
    replace: "  if (raft.progress.get(from)?.removal) return true;",
  },
  {
    name: "a damaged frame is taken",
    simulator: "raft",
    file: "core/raft/codec.ts",
    find: "      if (crc32(bytes) !== checksum) {",
    replace: "      if (crc32(bytes) !== checksum && bytes.length < 0) {",
  },

  // ---- control plane: scripts/sim-cluster.ts ------------------------------------------------------
  {
    name: "ifVersion ignored",
    simulator: "cluster",
    file: "core/store/refusals.ts",
    find: "  if (ifVersion === undefined || ifVersion === version) return undefined;",
    replace: "  if (ifVersion === undefined || ifVersion >= 0) return undefined;",
  },
  {
    name: "a reported status may move back",
    simulator: "cluster",
    file: "core/store/refusals.ts",
    find: "  if ((to > from && !isDead) || (to === from && status.atMs >= task.status.atMs)) return undefined;",
    replace: "  if (to > from || status.atMs >= 0 || isDead) return undefined;",
  },
  {
    name: "an address is free while the container still runs",
    simulator: "cluster",
    file: "core/store/claims.ts",
    find: "  if (isTaskDead(task.status.state)) return false;\n  const isShuttingDown",
    replace:
      '  if (isTaskDead(task.status.state) || task.desiredState === "shutdown") return false;\n  const isShuttingDown',
  },
  {
    name: "apply takes the time of its own host",
    simulator: "cluster",
    file: "core/store/apply.ts",
    find: '  next["updatedAtMs"] = context.atMs;',
    replace: '  next["updatedAtMs"] = Date.now();',
  },
  {
    name: "a refused proposal is undone but for its last step",
    simulator: "cluster",
    profile: "refusals",
    file: "core/store/apply.ts",
    find: "      for (const step of undo.reverse()) step();",
    replace: "      for (const step of undo.reverse().slice(1)) step();",
  },
  {
    name: "a lost task is replaced and never stopped",
    simulator: "cluster",
    file: "core/orchestrator/restart.ts",
    find: '  for (const task of lost) updateTask(draft, task, { desiredState: "shutdown" });',
    replace: "",
  },
  {
    name: "no delay before a restart",
    simulator: "cluster",
    file: "core/orchestrator/restart.ts",
    find: "  return heldUntilMs + restartDelayMs(service.spec.TaskTemplate.RestartPolicy);",
    replace: "  return heldUntilMs;",
  },
  {
    name: "a successor starts beside the task that it replaces",
    simulator: "cluster",
    file: "core/placement/slot.ts",
    find: '      desiredState: isDelayed || isBlocked ? "ready" : runningState(job),',
    replace: '      desiredState: isDelayed ? "ready" : runningState(job),',
  },
  {
    name: "a held task does not wait for the one that stops",
    simulator: "cluster",
    file: "core/placement/slot.ts",
    find: "    if (isBlocked && nowMs < blockedUntilMs) {",
    replace: "    if (isBlocked && nowMs < 0) {",
  },
  {
    name: "drained nodes get tasks",
    simulator: "cluster",
    file: "core/placement/filters.ts",
    find: '      node.status.state === "ready" && node.spec.Availability === "active",',
    replace: '      node.status.state === "ready",',
  },
  {
    name: "a difference of assignments drops its removals",
    simulator: "cluster",
    file: "core/dispatcher/own-items.ts",
    find: "  if (own.delete(key)) diff.removed.push(key);",
    replace: "  own.delete(key);",
  },
  {
    name: "an endpoint's end is not told",
    simulator: "cluster",
    file: "core/dispatcher/shared-updates.ts",
    find: "      else draft.removed.push(`endpoint/${before.task.id}`);",
    replace: "",
  },
  {
    name: "an unnamed endpoint's end is not told",
    simulator: "cluster",
    file: "core/dispatcher/shared-updates.ts",
    find: "      if (wasUnnamed) draft.released.push(...firstAddressOf(before.task));",
    replace: "      if (wasUnnamed) continue;",
  },
  {
    name: "endpoints keep their form when a service becomes large",
    simulator: "cluster",
    file: "core/dispatcher/shared-table.ts",
    find: "  if (table.large !== change.largeBefore) addCrossingEndpoints(table, change);",
    replace: "",
  },
  {
    name: "a gap in the generations is ignored",
    simulator: "cluster",
    file: "agent/node/session/generations.ts",
    find: "message.generation !== generation + 1 ||",
    replace: "message.generation < generation + 1 ||",
  },
  {
    name: "a status is forgotten before it was taken",
    simulator: "cluster",
    file: "agent/node/session/status-report.ts",
    find: "    const batch = [...queued.entries()].slice(0, batchMax);\n",
    replace: "    const batch = [...queued.entries()].slice(0, batchMax);\n    forget(batch);\n",
  },
  {
    name: "a returning node keeps tasks that were replaced",
    simulator: "cluster",
    file: "agent/runtime/reconciler/task-step.ts",
    find: '  if (task.desiredState === "shutdown" || task.desiredState === "remove") {',
    replace: '  if (task.desiredState === "remove") {',
  },
  {
    name: "containers of forgotten tasks stay",
    simulator: "cluster",
    file: "agent/runtime/reconciler/task-step.ts",
    find: '    if (!container) return { step: { type: "forget", taskId } };',
    replace:
      '    if (!container || container.state === "exited") return { step: { type: "forget", taskId } };',
  },
  {
    name: "a read without its barrier",
    simulator: "cluster",
    file: "agent/manager/manager.ts",
    find: "      const leaderLostMs = await barrier.wait(onStale !== undefined);",
    replace:
      "      const leaderLostMs = onStale === undefined ? undefined : await barrier.wait(true);",
  },
  {
    name: "a task on a silent node is ended at once",
    simulator: "cluster",
    profile: "silences",
    file: "core/placement/disconnected-tasks.ts",
    find: "    service !== undefined && !isStateful(service.spec) && !staysOnDisconnect(service.spec.Labels)",
    replace: "    service === undefined",
  },
  {
    name: "of two tasks in a slot the one that serves goes",
    simulator: "cluster",
    profile: "silences",
    file: "core/orchestrator/update.ts",
    find: '    if (state === "running") return isTaskAlive(task) ? 2 : -1;',
    replace: '    if (state === "running") return -1;',
  },
  {
    name: "a returning node counts before it has told of its tasks",
    simulator: "cluster",
    profile: "returns",
    file: "core/dispatcher/sessions.ts",
    find: "      if (nowMs < presence.reportDeadlineMs && isReturning(view, node, presence.session)) continue;",
    replace: "",
  },
  {
    name: "a node whose agent restarts is waited for as any silent one",
    simulator: "cluster",
    profile: "silences",
    file: "core/dispatcher/absence.ts",
    find: '    const isHeld = silentMs < restartHoldMs(node, farewell === "upgrades");',
    replace: "    const isHeld = silentMs < 4_000;",
  },
  {
    name: "all nodes are given up at once",
    simulator: "cluster",
    profile: "silences",
    file: "core/dispatcher/absence.ts",
    find: "    return count >= MASS_DISCONNECT_NODES_MIN && count * 2 > nodeCount + lostCount;",
    replace: "    return count > nodeCount + lostCount;",
  },
  {
    name: "a restart delay is waited out by a clock that was set back",
    simulator: "cluster",
    profile: "silences",
    file: "core/placement/slot.ts",
    find: "    const startAfterMs = Math.min(task.startAfterMs ?? 0, latestMs);",
    replace: "    const startAfterMs = task.startAfterMs ?? 0 * latestMs;",
  },
  {
    name: "a proposal is sent again without the barrier",
    simulator: "cluster",
    file: "agent/manager/proposer.ts",
    find: "    const settled = waitForBarrier(attempt.deadlineMs).then((isSettled) => {",
    replace:
      "    const settled = membership.waitForChange(LEADER_POLL_MS).then((isSettled = true) => {",
  },
  {
    name: "reads ignore changes that are not in state.db yet",
    simulator: "cluster",
    file: "core/store/unwritten-changes.ts",
    find: "      return file.index >= reportedIndex ? file : overlay(file, tables, reportedIndex);",
    replace: "      return file;",
  },
  {
    name: "a handover does not repin stateful slots",
    simulator: "cluster",
    profile: "volumes",
    file: "core/volumes/hand-over.ts",
    find: "  return [...actions, ...repinSlots(view, { sourceId, targetId: target.id, names })];",
    replace: "  return actions;",
  },
  {
    name: "a replacement task ignores its volume",
    simulator: "cluster",
    profile: "volumes",
    file: "core/scheduler/near-data.ts",
    find: "  if (places.length === 0) return undefined;",
    replace: "  if (places.length >= 0) return undefined;",
  },
];
