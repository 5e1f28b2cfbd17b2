/**
 * Allocates addresses for standalone containers on attachable networks. The leader allocates an address when a node
 * requests one (`planAttachment`). The leader releases the address when the node reports it as unused, or when the node
 * is removed (`planDetachment`).
 */
import { whyCannotEncrypt } from "../encryption/mesh-keys.ts";
import { ClusterError } from "../errors.ts";
import { newId, type NodeId } from "../ids.ts";
import { isEncrypted, isNodeLocal, type Network } from "../objects/network.ts";
import type { Plan, PlanInput } from "../store/plan.ts";
import type { Random } from "../random.ts";
import type { Draft, UpdateAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { address6Field } from "./address6.ts";
import { explainExhaustion, openAddressPools, takeAddress, takeRequestedAddress } from "./ipam.ts";
import { reserveAddresses } from "./slot-addresses.ts";

/** The maximum number of attachments per node. It guards against a runaway loop that creates containers. */
export const ATTACHMENTS_PER_NODE_MAX = 1_000;

export type AttachmentRequest = {
  nodeId: NodeId;
  /** The network's name, ID or unique ID prefix. */
  network: string;
  name: string;
  aliases: string[];
  /** A specific address requested by the user. By default, the next free address is used. */
  address?: string;
  /** True if the container already has `address`. Its attachment, if any, is then kept. */
  isHeld?: boolean;
};

/**
 * Plans a standalone container's attachment to a network, and returns the network and the attachment to create. If
 * concurrent requests choose the same address, the store rejects the second. On a local-scope network, all of a node's
 * containers share one attachment, so an existing attachment may be returned (`isNew` is false). So may
 * that of a held address, in which case `update` replaces its aliases if they differ.
 * @throws {ClusterError} with one of these codes:
 * - `not-found` if the network is unknown;
 * - `forbidden` if the network is not attachable;
 * - `failed-precondition` if the address is taken or no address is left;
 * - `invalid-argument` if the address is invalid;
 * - `busy` if the node has too many attachments.
 */
export function planAttachment(
  view: ClusterView,
  request: AttachmentRequest,
  random: Random,
): { network: Network; object: Draft<"attachment">; isNew: boolean; update?: UpdateAction } {
  const network = findForWorker(view, request.network);
  if (!network) {
    throw new ClusterError("not-found", `network ${request.network} not found`);
  }
  const { spec } = network;
  if (!spec.Attachable) {
    throw new ClusterError(
      "forbidden",
      // Docker's message, followed by a hint.
      `Could not attach to network ${spec.Name}: network ${spec.Name} not manually attachable: create it with --attachable`,
    );
  }
  const node = view.node(request.nodeId);
  const encryptionProblem = node && isEncrypted(network) ? whyCannotEncrypt(node) : undefined;
  if (encryptionProblem !== undefined) {
    throw new ClusterError(
      "failed-precondition",
      `Could not attach to network ${spec.Name}: it is encrypted, and this node cannot encrypt (${encryptionProblem})`,
    );
  }
  const { nodeId, name, aliases } = request;
  const ofNode = view.attachments().filter((it) => it.nodeId === nodeId);
  const held = ofNode.find(
    (it) =>
      request.isHeld &&
      it.networkId === network.id &&
      it.address === request.address &&
      it.name === name,
  );
  if (held) {
    const update = { type: "update", table: "attachment", id: held.id, set: { aliases } } as const;
    const isSame = JSON.stringify(held.aliases) === JSON.stringify(aliases);
    return { network, object: held, isNew: false, ...(isSame ? {} : { update }) };
  }
  const attachmentCount = ofNode.length;
  if (attachmentCount >= ATTACHMENTS_PER_NODE_MAX) {
    throw new ClusterError(
      "busy",
      `Cannot attach to network ${spec.Name}: this node's containers already hold ${attachmentCount} addresses, and the limit is ${ATTACHMENTS_PER_NODE_MAX}; remove unused containers`,
    );
  }
  if (isNodeLocal(network)) {
    const existing = ofNode.find((other) => other.networkId === network.id);
    const created = {
      id: newId(random),
      nodeId,
      networkId: network.id,
      address: "",
      name,
      aliases,
    };
    return { network, object: existing ?? created, isNew: existing === undefined };
  }
  const pools = openAddressPools(view);
  reserveAddresses(view, pools);
  const pool = pools.get(network.id);
  const requestedAddress = request.address;
  const address =
    pool &&
    (requestedAddress === undefined
      ? takeAddress(pool)
      : takeRequestedAddress(pool, requestedAddress));
  if (!pool || address === undefined) {
    const message = pool
      ? explainExhaustion(pool)
      : `network "${spec.Name}" has no subnet: remove it and create it again`;
    throw new ClusterError("failed-precondition", message);
  }
  const object = {
    id: newId(random),
    nodeId,
    networkId: network.id,
    address,
    ...address6Field(network, address),
    name,
    aliases,
  };
  return { network, object, isNew: true };
}

/** Looks up a network for a worker's request by ID, name or unique ID prefix, ignoring predefined networks. */
export function findForWorker(view: ClusterView, ref: string): Network | undefined {
  const networks = view.networks().filter(({ predefined }) => !predefined);
  const exact =
    networks.find(({ id }) => id === ref) ?? networks.find(({ spec }) => spec.Name === ref);
  if (exact || ref === "") return exact;
  const prefixMatches = networks.filter(({ id }) => id.startsWith(ref));
  return prefixMatches.length === 1 ? prefixMatches[0] : undefined;
}

/** Removes the attachments of nodes that are no longer in the cluster. */
export function planDetachment({ view }: PlanInput): Plan {
  const actions = view
    .attachments()
    .filter(({ nodeId }) => !view.node(nodeId))
    .map(
      ({ id, version }) =>
        ({ type: "remove", table: "attachment", id, ifVersion: version }) as const,
    );
  return { actions, reasons: [] };
}
