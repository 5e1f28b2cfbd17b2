/**
 * How a node enters a cluster: one sequence, for which founding, joining and restoring one give their recipes. Each
 * step registers how it is undone, so a failure leaves a node that is in no cluster, with no part and no file of one.
 *
 * Up to node.json a crash is swept at the next start; from there on the start goes on with what is missing.
 */
import type { NodeRole } from "../../../core/objects/node.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { removePki } from "../../../net/pki/store.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import { formatHostPort, type NodeAddresses } from "../../host/address.ts";
import { removeIdentity } from "../../host/identity.ts";
import type { Manager } from "../../manager/manager.ts";
import type { Life, ManagerStart } from "./context.ts";
import type { LocalParts } from "../local/components.ts";
import { startManaging } from "./managing.ts";
import { becomeMember, endMembership } from "./member.ts";
import type { NodeHost } from "./node-host.ts";
import type { Identity, Member } from "./state.ts";

export type Recipe = {
  addresses: NodeAddresses;
  /** Gets the certificate; the local parts run, so that a node is whole when others hear of it. */
  certify(): Promise<Certified> | Certified;
  /** A manager's files besides; gives what node.json has to say of them. */
  prepare?(): Pick<Identity, "pendingInit">;
  start?: ManagerStart;
  /** What a manager must have done before the node counts as in the cluster. */
  begin?(member: Member, manager: Manager): Promise<void>;
};

export type Certified = Pick<Identity, "nodeId" | "clusterId"> & {
  role: NodeRole;
  tls: TlsIdentity;
  /** The managers to begin with. */
  managers: ManagerAddress[];
};

/** @throws {ClusterError} what keeps it from entering; nothing is left of it then. */
export async function enterCluster(life: Life, host: NodeHost, recipe: Recipe): Promise<Member> {
  life.now.isEntering = true;
  try {
    await using made = new AsyncDisposableStack();
    await host.options.formation?.giveWay();
    made.defer(() => forgetCluster(life, host));
    const local = await host.startLocal();
    made.defer(() => wipe(life, local));
    const { role, tls, nodeId, clusterId, managers } = await recipe.certify();
    life.ports.files.saveCertificate(tls, role);
    const prepared = recipe.prepare?.();
    const { listen, advertise, dataPath } = recipe.addresses;
    const identity: Identity = {
      nodeId,
      clusterId,
      listenAddr: formatHostPort(listen),
      advertiseAddr: formatHostPort(advertise),
      dataPathAddr: dataPath,
      managers,
      ...prepared,
    };
    life.ports.files.saveIdentity(identity);
    const member = becomeMember(life, { identity, tls: host.clock.begin(tls), local });
    made.defer(() => endMembership(life, member));
    if (role === "manager") {
      const { manager } = await startManaging(life, member, recipe.start ?? {});
      await recipe.begin?.(member, manager);
    }
    made.move();
    return member;
  } finally {
    life.now.isEntering = false;
  }
}

/** What the node ran for its cluster is removed from this host. */
export async function wipe({ log }: Life, local: LocalParts): Promise<void> {
  await local
    .stop(true)
    .catch((error: unknown) => log.warn({ err: String(error) }, "Local parts not wiped"));
}

/** The node is in no cluster any more, and nothing on its disk says otherwise. */
export function forgetCluster({ now }: Life, { dataDir, vault, lock }: NodeHost): void {
  now.state = { type: "out" };
  now.trouble = undefined;
  removePki(dataDir);
  removeIdentity(dataDir);
  vault.forget();
  lock.forget();
}
