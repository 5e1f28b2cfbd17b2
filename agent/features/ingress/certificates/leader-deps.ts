/** The types that the leader's certificate modules share. */
import type { UnixMs } from "../../../../core/ids.ts";
import type { Random } from "../../../../core/random.ts";
import type { Change } from "../../../../core/store/action.ts";
import type { RpcHandlers } from "../../../../net/rpc/server.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";

export type LeaderDeps = {
  manager: Pick<Manager, "read" | "readLocal" | "propose">;
  /** Resolves to true if another manager has become the leader, because this one cannot run lego. */
  stepAside(): Promise<boolean>;
  vault: Pick<Vault, "seal" | "open">;
  onChanges(handler: (changes: readonly Change[]) => void): void;
  /** Queries one node's proxy. */
  askProxy(
    nodeId: string,
  ): Promise<{ isServing: boolean; acmeThumbprint?: string | undefined } | undefined>;
  /** This node's Docker Engine, which runs lego. `loadImage` gives it an image that the cluster stores. */
  engine: { socketPath: string; loadImage(reference: string): Promise<void> };
  nowMs(): UnixMs;
  random: Random;
  log: Logger;
};

export type CertificatesHandler = NonNullable<RpcHandlers["proxy-certificates"]>;
