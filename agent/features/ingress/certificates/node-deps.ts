/** What node.ts shares with the modules that it loads on demand. */
import { join } from "node:path";
import type { ProxySecret } from "../../../../core/objects/ingress.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";
import type { Logger } from "../../../platform/host/logger.ts";

export type NodeDeps = {
  dataDir: string;
  /** Returns the session's connection to the leader, if there is one. */
  connection(): Pick<RpcConnection, "request"> | undefined;
  publish(certificates: ProxySecret[]): void;
  log: Logger;
};

export function cacheDirOf(dataDir: string): string {
  return join(dataDir, "ingress-certificates");
}
