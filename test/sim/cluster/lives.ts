/** Starts and kills the agents of simulated hosts. */
import { assert } from "../../../core/assert.ts";
import { startAgent } from "./agent.ts";
import type { HostContext, SimHost } from "./host.ts";
import { loseStateTail } from "./state-store.ts";
import type { Process } from "./virtual-time.ts";

/** Kills the host's agent immediately. */
export function killHostAgent(
  host: SimHost,
  context: HostContext,
  how: { isPowerCut: boolean; why: string },
): void {
  const { life } = host;
  if (!life) return;
  host.life = undefined;
  life.closeFiles();
  life.process.isAlive = false;
  context.network.processEnded(life.process, how.isPowerCut);
  if (how.isPowerCut && context.random.next() < context.faults.stateLossRate) {
    loseStateTail(host.stateFile, context.random);
    const { undo } = host.journal;
    for (let lost = context.random.next() * undo.length; lost >= 1; lost--) undo.pop()?.();
  }
  host.journal.undo = [];
  context.trace(host, `dies ${how.why}, state at ${host.stateFile.index}`);
}

export function startHostAgent(host: SimHost, context: HostContext): void {
  assert(!host.life, "The host's agent is already running");
  assert(host.identity, "Cannot start an agent on a host that has not joined");
  const process: Process = {
    name: host.name,
    isAlive: true,
    pausedUntilMs: 0,
    clock: host.clock,
  };
  context.trace(host, `starts as ${host.identity.role} with level ${host.level}`);
  const logs = context.hosts().map(({ raftDisk }) => raftDisk.read());
  const index = Math.max(...logs.map(({ base, entries }) => base.index + entries.length));
  host.lastStart = { atMs: context.time.world.nowMs, index };
  context.time.enter(process, () => {
    host.life = startAgent(host, process, context);
  });
}
