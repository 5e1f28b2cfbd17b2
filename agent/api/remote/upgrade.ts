/** Recognizes the upgrade requests (../routes/cluster/upgrade.ts) that a manager forwards to other nodes. */
import { routedPath } from "../request/paths.ts";

const UPGRADE_PATH = /^\/shoal\/v1\/program(?:\/exchange|\/patches\/[0-9a-f]{64})?$/;
const NODE_UPGRADE_PATH = /^\/shoal\/v1\/nodes\/([^/]+)(\/program(?:\/.*)?)$/;

export function isUpgradeRequest(target: string): boolean {
  return UPGRADE_PATH.test(routedPath(target));
}

/** Parses /shoal/v1/nodes/{id}/program requests into the node ID and the target to send to that node. */
export function parseNodeUpgradeRequest(
  target: string,
): { nodeId: string; target: string; isExchange: boolean } | undefined {
  const [, nodeId, rest] = NODE_UPGRADE_PATH.exec(routedPath(target)) ?? [];
  if (nodeId === undefined || rest === undefined) return undefined;
  const query = target.indexOf("?");
  return {
    nodeId,
    target: `/shoal/v1${rest}${query === -1 ? "" : target.slice(query)}`,
    isExchange: rest === "/program/exchange",
  };
}
