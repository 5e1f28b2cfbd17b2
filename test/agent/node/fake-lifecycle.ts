/** A node lifecycle with fake dependencies that record their calls in order. */
import { createLogger } from "../../../agent/platform/host/logger.ts";
import { type ManagerRpc, managerRpc } from "../../../agent/manager/manager-handlers.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { createLifecycleCore, type Lifecycle } from "../../../agent/node/lifecycle/context.ts";
import { createControllerRunner } from "../../../agent/manager/controller.ts";
import type { LocalComponents } from "../../../agent/node/local/components.ts";
import { becomeMember } from "../../../agent/node/lifecycle/member.ts";
import type { Identity, Member } from "../../../agent/node/lifecycle/state.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import { FIRST_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { createPool } from "../../../net/rpc/pool.ts";
import { seededRandom } from "../../fixtures/random.ts";

const IDENTITY: Identity = {
  nodeId: "n1",
  clusterId: "c1",
  listenAddr: "0.0.0.0:2377",
  advertiseAddr: "10.0.0.1:2377",
  dataPathAddr: "10.0.0.1",
  managers: [
    { nodeId: "n1", addr: "10.0.0.1:2377" },
    { nodeId: "n2", addr: "10.0.0.2:2377" },
  ],
};

/** A fake certificate whose text is its role. */
export const tlsOf = (role: NodeRole) => ({
  certificatePem: role,
  keyPem: "",
  caCertificatePem: "",
});

export type FakeLife = {
  life: Lifecycle;
  /** The recorded calls, in order. */
  done: string[];
  /** The role that the managers put into the next certificate. */
  certified: { role: NodeRole };
  /** Names of the calls that fail the next time. */
  failing: Set<string>;
  local: LocalComponents;
  member(role: NodeRole): Member;
};

export function fakeLife(): FakeLife {
  const done: string[] = [];
  const failing = new Set<string>();
  const certified: FakeLife["certified"] = { role: "worker" };
  const log = createLogger("silent");
  const random = seededRandom(1);
  const rows = createMemoryRows();
  let isRebuildPending = false;
  const act = (what: string) => {
    done.push(what);
    if (failing.delete(what)) throw new Error(`Cannot do: ${what}`);
  };
  const status = {
    term: 1,
    leaderId: "n2",
    isLeader: false,
    commitIndex: 1,
    appliedIndex: 1,
    members: [],
  };
  // Implements only what the components call while idle.
  const manager = {
    status: () => status,
    freshStatus: async () => status,
    read: async (read) => read(rows),
    readLocal: (read) => read(rows),
    leaderLost: () => undefined,
    withdrawalReason: () => undefined,
    setTls: () => undefined,
  } as Partial<Manager> as Manager;
  const life: Lifecycle = {
    ...createLifecycleCore({ log, random }),
    deps: {
      files: {
        saveIdentity: () => act("save identity"),
        saveCertificate: (_, role) => act(`save certificate of a ${role}`),
        removeManagerState: () => {
          act("remove manager's state");
          isRebuildPending = false;
        },
        removeManagerData: () => {
          act("remove what only managers have");
          isRebuildPending = false;
        },
        isRebuildPending: () => isRebuildPending,
        putLogAside: () => {
          act("put log aside");
          isRebuildPending = true;
        },
        clearForRebuild: () => {
          act("clear for rebuild");
          isRebuildPending = false;
        },
      },
      levels: { max: FIRST_LEVEL, of: () => FIRST_LEVEL },
      readCertificate: ({ certificatePem }) => ({
        role: certificatePem === "manager" ? "manager" : "worker",
        notAfterMs: Number.POSITIVE_INFINITY,
      }),
      createCertificateRenewer: ({ use }) => ({
        renew: async () => {
          use(tlsOf(certified.role), certified.role);
          return certified.role;
        },
        arm: () => undefined,
        disarm: () => undefined,
        followCa: () => undefined,
        status: () => undefined,
      }),
      sign: async () => "",
      // Connections never complete.
      createPool: (options) =>
        createPool({ ...options, connect: () => new Promise(() => undefined) }),
      connect: () => new Promise(() => undefined),
      describe: () => new Promise(() => undefined),
      onAssignments: () => undefined,
      startThreads: async () => {
        act("start threads");
        return {
          manager,
          disk: { space: () => ({ state: "ok", freeBytes: 1, text: "" }) },
          stop: async () => act("stop threads"),
        };
      },
      serve: (): ManagerRpc => managerRpc({ manager, nodeId: "n1", log, random }),
      startServices: () => ({
        handlers: {},
        controllers: createControllerRunner([], { manager, log }),
        logs: {
          open: () => ({ more: () => {}, grant: () => {}, close: () => {} }),
          serve: () => {},
        },
        seed: () => undefined,
        take: () => undefined,
        clusterChanged: () => undefined,
        statusChanged: () => undefined,
        stop: () => act("stop what works beside"),
      }),
      listen: async () => {
        act("listen");
        return {
          connections: () => [],
          end: () => undefined,
          setTls: () => undefined,
          close: () => act("close port"),
        };
      },
    },
  };
  const local = {
    followClock: (error) => {
      if (error) act(`run jobs by a clock that is ${error.aheadMs} ms ahead`);
    },
    stop: async () => act("wipe"),
  } as Partial<LocalComponents> as LocalComponents;
  return {
    life,
    done,
    certified,
    failing,
    local,
    member: (role) => becomeMember(life, { identity: IDENTITY, tls: tlsOf(role), local }),
  };
}
