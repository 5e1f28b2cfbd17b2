/**
 * Tracks the managers that a node can connect to. The managers that the last leader listed come first, followed by
 * those stored in node.json.
 */
import type { NamedManagers } from "../../../core/threads/protocol.ts";
import type { ManagerAddress, RpcMethods } from "../../../net/rpc/methods.ts";

const MANAGERS_MAX = 64;

export type KnownManagers = {
  learn(managers: ManagerAddress[]): void;
  /** Updates the known managers and the Raft member list (`named`) from a leader's response. */
  learnNamed(answer: Pick<RpcMethods["heartbeat"]["result"], "managers" | "named">): void;
  /**
   * Returns the next manager, round robin. The addresses `justAsked` and `avoided` are used only if there is no other.
   */
  next(justAsked?: string, avoided?: ReadonlySet<string>): ManagerAddress | undefined;
};

export function createKnownManagers(ports: {
  /** Returns the managers stored in node.json. */
  managers(): ManagerAddress[];
  onManagers(managers: ManagerAddress[]): void;
  onNamed?(managers: NamedManagers): void;
}): KnownManagers {
  let learned: ManagerAddress[] = [];
  /**
   * The manager address that the round robin returned last. Following a redirect does not change it, because a manager
   * that redirects to a dead leader would then be retried forever.
   */
  let triedLast: string | undefined;
  const learn = (managers: ManagerAddress[]) => {
    if (managers.length === 0 || isSame(managers, learned)) return;
    learned = managers.slice(0, MANAGERS_MAX);
    ports.onManagers(learned);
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
      ports.onNamed?.(named ?? { nodeIds, asOf: Number.MAX_SAFE_INTEGER });
    },
    next: (justAsked, avoided) => {
      const all = [...learned, ...ports.managers()];
      const known = all.filter(
        (one, at) => all.findIndex((other) => other.addr === one.addr) === at,
      );
      const last = known.findIndex((manager) => manager.addr === triedLast);
      const inTurn = [...known.slice(last + 1), ...known.slice(0, last + 1)];
      const others = inTurn.filter(({ addr }) => addr !== justAsked);
      const next = others.find(({ addr }) => !avoided?.has(addr)) ?? others[0] ?? inTurn[0];
      triedLast = next?.addr;
      return next;
    },
  };
}

function isSame(one: ManagerAddress[], other: ManagerAddress[]): boolean {
  return (
    one.length === other.length &&
    one.every((m, at) => m.nodeId === other[at]?.nodeId && m.addr === other[at]?.addr)
  );
}
