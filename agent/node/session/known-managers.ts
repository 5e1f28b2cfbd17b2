/**
 * Tracks the managers that a node can connect to. The managers that the last leader listed come first, followed by
 * those stored in node.json.
 */
import type { ManagerList } from "../../../core/threads/protocol.ts";
import type { ManagerAddress, RpcMethods } from "../../../net/rpc/methods.ts";

const MANAGERS_MAX = 64;

export type KnownManagers = {
  learn(managers: ManagerAddress[]): void;
  /** Updates the known managers and the Raft member list (`named`) from a leader's response. */
  learnNamed(response: Pick<RpcMethods["heartbeat"]["result"], "managers" | "named">): void;
  /**
   * Returns the next manager, round robin. The address `justTried` and those in `avoided` are used only if there is no
   * other.
   */
  next(justTried?: string, avoided?: ReadonlySet<string>): ManagerAddress | undefined;
};

export function createKnownManagers(deps: {
  /** Returns the managers stored in node.json. */
  managers(): ManagerAddress[];
  onManagers(managers: ManagerAddress[]): void;
  onNamed?(managers: ManagerList): void;
}): KnownManagers {
  let learned: ManagerAddress[] = [];
  /**
   * The manager address that the round robin returned last. Following a redirect does not change it, because a manager
   * that redirects to a dead leader would then be retried forever.
   */
  let lastTried: string | undefined;
  const learn = (managers: ManagerAddress[]) => {
    if (managers.length === 0 || isSame(managers, learned)) return;
    learned = managers.slice(0, MANAGERS_MAX);
    deps.onManagers(learned);
  };
  return {
    learn,
    learnNamed: ({ managers, named }) => {
      // An empty list means that the managers are unchanged.
      if (managers.length === 0) return;
      learn(managers);
      const nodeIds = managers.slice(0, MANAGERS_MAX).map(({ nodeId }) => nodeId);
      // Version 0.1.0 does not send the Raft index (`asOf`) of its manager list. Treat such a list as the newest until
      // the next response.
      deps.onNamed?.(named ?? { nodeIds, asOf: Number.MAX_SAFE_INTEGER });
    },
    next: (justTried, avoided) => {
      const all = [...learned, ...deps.managers()];
      const known = all.filter(
        (manager, index) => all.findIndex((other) => other.addr === manager.addr) === index,
      );
      const last = known.findIndex((manager) => manager.addr === lastTried);
      const rotated = [...known.slice(last + 1), ...known.slice(0, last + 1)];
      const others = rotated.filter(({ addr }) => addr !== justTried);
      const next = others.find(({ addr }) => !avoided?.has(addr)) ?? others[0] ?? rotated[0];
      lastTried = next?.addr;
      return next;
    },
  };
}

function isSame(a: ManagerAddress[], b: ManagerAddress[]): boolean {
  return (
    a.length === b.length &&
    a.every((m, index) => m.nodeId === b[index]?.nodeId && m.addr === b[index]?.addr)
  );
}
