/**
 * The parts of the scale benchmark that depend on shoal's version. Another commit is measured with its own managers,
 * simulated hosts, RPC client and npm packages, but with this commit's steps and Bun runtime.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { encodeProposal } from "../../core/store/proposal.ts";
import { connectRpc } from "../../net/rpc/client.ts";
import { networkDraft } from "../../test/core/store/objects.ts";
import { commitObstacle, sourceOfCommit, releaseCommit } from "../build-commit.ts";
import { UsageError } from "./flags.ts";
import { startShoal } from "./raft-cluster.ts";

export const OWN_PARTS = {
  agentsScript: join(import.meta.dir, "scale-agents.ts"),
  startShoal,
  connectRpc,
  encodeProposal,
  networkDraft,
};
export type ScaleParts = typeof OWN_PARTS;

const PATHS = {
  agentsScript: "scripts/bench/scale-agents.ts",
  startShoal: "scripts/bench/raft-cluster.ts",
  connectRpc: "net/rpc/client.ts",
  encodeProposal: "core/store/proposal.ts",
  networkDraft: "test/core/store/objects.ts",
} satisfies Record<keyof ScaleParts, string>;

/** @throws {UsageError} if the commit is unknown or has no scale benchmark. */
export async function partsOfCommit(commit: string): Promise<ScaleParts> {
  const obstacle = await commitObstacle(commit);
  if (obstacle !== undefined) throw new UsageError(`Invalid --against: ${obstacle}`);
  const source = await sourceOfCommit(commit);
  const missing = Object.values(PATHS).find((path) => !existsSync(join(source, path)));
  if (missing !== undefined) {
    throw new UsageError(
      `Invalid --against: commit ${commit} has no ${missing}; use ${releaseCommit("0.2.0")} or a later commit`,
    );
  }
  const load = async <Name extends keyof ScaleParts>(name: Name) =>
    ((await import(join(source, PATHS[name]))) as ScaleParts)[name];
  return {
    agentsScript: join(source, PATHS.agentsScript),
    startShoal: await load("startShoal"),
    connectRpc: await load("connectRpc"),
    encodeProposal: await load("encodeProposal"),
    networkDraft: await load("networkDraft"),
  };
}
