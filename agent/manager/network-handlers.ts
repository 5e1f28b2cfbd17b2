/**
 * The leader's RPC handlers for networks: addresses of standalone containers, network lookup, mesh state and diagnosis.
 */
import { isDeepStrictEqual } from "node:util";
import { findForWorker, planAttachment } from "../../core/allocator/attachments.ts";
import { ClusterError } from "../../core/errors.ts";
import type { Random } from "../../core/random.ts";
import { ATTACHMENT_NAMES_LEVEL, requireLevel } from "../../core/store/levels.ts";
import type { NetReport } from "../../net/rpc/methods.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import { createSerialQueue } from "../platform/host/serial-queue.ts";
import type { Callers } from "./callers.ts";
import { allocateWithRetry } from "./choose-free.ts";
import type { Manager } from "./manager.ts";

export function networkHandlers(options: {
  manager: Manager;
  callers: Callers;
  /** Runs the network checks on all nodes. Absent in the simulator. */
  netDoctor: ((ref?: string) => Promise<NetReport>) | undefined;
  random: Random;
}): Pick<
  RpcHandlers,
  "attach" | "attachment-names" | "detach" | "find-network" | "mesh-state" | "net-doctor"
> {
  const { manager, callers, random } = options;
  const serialize = createSerialQueue();
  return {
    attach: async (params, connection) => {
      callers.requireLeader();
      const { id: nodeId } = await callers.node(connection);
      const choose = () =>
        manager.read((view) => planAttachment(view, { ...params, nodeId }, random));
      const claim = async ({
        network,
        object,
        isNew,
        update,
      }: ReturnType<typeof planAttachment>) => {
        if (isNew) await manager.propose([{ type: "create", table: "attachment", object }]);
        if (update) {
          await manager.read((view) =>
            requireLevel(view, ATTACHMENT_NAMES_LEVEL, "new aliases for a container"),
          );
          await manager.propose([update]);
        }
        const { gateway = "", spec } = network;
        const { id, address, address6 } = object;
        const ipv6 = address6 === undefined ? {} : { address6 };
        const config = spec.ConfigFrom === undefined ? {} : { configFrom: spec.ConfigFrom };
        const networkFields = { networkName: spec.Name, networkId: network.id };
        return { id, ...networkFields, address, ...ipv6, gateway, ...config };
      };
      return serialize(() => allocateWithRetry(choose, claim));
    },
    "attachment-names": async ({ attachments }, connection) => {
      callers.requireLeader();
      const { id: nodeId } = await callers.node(connection);
      const nodeAttachments = await manager.read((view) => {
        // `requireLevel` throws if some manager is too old to store container hostnames. No hostnames are lost: the
        // node keeps reporting them until they appear in its assignments.
        requireLevel(view, ATTACHMENT_NAMES_LEVEL, "hostnames of standalone containers");
        return attachments.filter(({ id }) => view.attachment(id)?.nodeId === nodeId);
      });
      const actions = nodeAttachments.map(
        ({ id, ...set }) => ({ type: "update", table: "attachment", id, set }) as const,
      );
      if (actions.length > 0) await manager.propose(actions, "each");
      return {};
    },
    detach: async ({ ids }, connection) => {
      callers.requireLeader();
      const { id: nodeId } = await callers.node(connection);
      const nodeAttachments = await manager.read((view) =>
        ids.filter((id) => view.attachment(id)?.nodeId === nodeId),
      );
      const actions = nodeAttachments.map(
        (id) => ({ type: "remove", table: "attachment", id }) as const,
      );
      if (actions.length > 0) await manager.propose(actions, "each");
      return {};
    },
    "find-network": async ({ ref }, connection) => {
      callers.requireLeader();
      await callers.node(connection);
      const network = await manager.read((view) => findForWorker(view, ref));
      return network ? { network } : {};
    },
    "mesh-state": async ({ encryption }, connection) => {
      callers.requireLeader();
      const { id, encryption: stored } = await callers.node(connection);
      if (isDeepStrictEqual(stored, encryption)) return {};
      await manager.propose([{ type: "update", table: "node", id, set: { encryption } }]);
      return {};
    },
    "net-doctor": async ({ node }, connection) => {
      callers.requireLeader();
      await callers.manager(connection);
      if (!options.netDoctor)
        throw new ClusterError(
          "not-implemented",
          'This manager cannot run the network checks of "shoal net doctor"; use another manager',
        );
      return { report: await options.netDoctor(node) };
    },
  };
}
