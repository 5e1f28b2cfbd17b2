/** The managers that a node may ask for a session: those that the last leader told, and those known from before. */
import type { NamedManagers } from "../../../core/threads/protocol.ts";
import type { ManagerAddress, RpcMethods } from "../../../net/rpc/methods.ts";

const MANAGERS_MAX = 64;

export type KnownManagers = {
  learn(managers: ManagerAddress[]): void;
  /** The same from an answer of the leader's, which says as well who takes part in consensus. */
  learnNamed(answer: Pick<RpcMethods["heartbeat"]["result"], "managers" | "named">): void;
  /** The one after the one tried last in turn; `justAsked` and `avoided` (addresses) only where there is no other. */
  next(justAsked?: string, avoided?: ReadonlySet<string>): ManagerAddress | undefined;
};

export function createKnownManagers(ports: {
  /** Those known from before, as of now. */
  managers(): ManagerAddress[];
  onManagers(managers: ManagerAddress[]): void;
  onNamed?(managers: NamedManagers): void;
}): KnownManagers {
  let learned: ManagerAddress[] = [];
  /** The last that was tried in turn. One that another had named does not count: a manager that names
   * one that is gone would be asked again and again, and those behind it never. */
  let triedLast: string | undefined;
  const learn = (managers: ManagerAddress[]) => {
    if (managers.length === 0 || isSame(managers, learned)) return;
    learned = managers.slice(0, MANAGERS_MAX);
    ports.onManagers(learned);
  };
  return {
    learn,
    learnNamed: ({ managers, named }) => {
      // They are as they were.
      if (managers.length === 0) return;
      learn(managers);
      const nodeIds = managers.slice(0, MANAGERS_MAX).map(({ nodeId }) => nodeId);
      // The first release does not say since when: its word holds until the next.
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
