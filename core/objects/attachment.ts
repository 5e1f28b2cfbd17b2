import type { NetworkId, NodeId } from "../ids.ts";
import type { ObjectMeta } from "./object-meta.ts";

/**
 * A standalone container's attachment to a cluster network (`docker run --network`). The attachment holds its address
 * until the node reports that no container uses it. On a local-scope network, all of the node's containers share one
 * attachment, which stops the node from removing the network.
 */
export type Attachment = ObjectMeta & {
  nodeId: NodeId;
  networkId: NetworkId;
  /**
   * The container's address, without a prefix length. It is empty on a local-scope network, where the engine assigns
   * it.
   */
  address: string;
  /** The container's IPv6 address, if the network has IPv6. */
  address6?: string;
  /** The container's name. Other containers on the network can resolve it and its aliases. */
  name: string;
  aliases: string[];
  /** The container's short ID and hostname; absent until its node has reported them. */
  hostnames?: string[];
  /** True if the container is stopped. It then keeps its address, but its names do not resolve. */
  isStopped?: boolean;
};

/** A node's report about the container of one attachment. */
export type AttachmentNames = Required<Pick<Attachment, "id" | "name" | "hostnames" | "isStopped">>;
