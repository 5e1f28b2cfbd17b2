import { assert } from "../assert.ts";
import type { NodeId } from "../ids.ts";
import type { Configuration, ConfigurationMember } from "./messages.ts";

/** Builds a configuration with its members sorted by node ID, so that equal configurations encode identically. */
export function configurationOf(members: readonly ConfigurationMember[]): Configuration {
  const sorted = members.toSorted((a, b) => (a.nodeId < b.nodeId ? -1 : 1));
  for (let i = 1; i < sorted.length; i++) {
    assert(
      sorted[i]?.nodeId !== sorted[i - 1]?.nodeId,
      `Duplicate Raft member ${sorted[i]?.nodeId}`,
    );
  }
  return { members: sorted };
}

/** Returns the member with this node ID, or undefined if the node is not in the configuration. */
export function findMember(
  configuration: Configuration,
  nodeId: NodeId,
): ConfigurationMember | undefined {
  return configuration.members.find((member) => member.nodeId === nodeId);
}

export function votersOf(configuration: Configuration): NodeId[] {
  return configuration.members.filter((m) => !m.isLearner).map((m) => m.nodeId);
}

export function isVoter(configuration: Configuration, nodeId: NodeId): boolean {
  const member = findMember(configuration, nodeId);
  return member !== undefined && !member.isLearner;
}

export function encodeConfiguration(configuration: Configuration): Uint8Array {
  const rows = configuration.members.map((m) => [m.nodeId, m.addr, m.isLearner, m.addedAtIndex]);
  return new TextEncoder().encode(JSON.stringify(rows));
}

/**
 * Decodes a configuration. codec.ts also uses it to validate entries received from peers.
 * @throws {Error} if the bytes are not a valid configuration.
 */
export function decodeConfiguration(bytes: Uint8Array): Configuration {
  const rows: unknown = JSON.parse(new TextDecoder().decode(bytes));
  if (!Array.isArray(rows)) throw new SyntaxError("A Raft configuration must be an array");
  const members = rows.map((row: unknown): ConfigurationMember => {
    if (!Array.isArray(row)) throw new SyntaxError("A Raft member must be an array");
    const [nodeId, addr, isLearner, addedAtIndex] = row as unknown[];
    if (typeof nodeId !== "string" || typeof addr !== "string" || typeof isLearner !== "boolean") {
      throw new SyntaxError("A Raft member must start with [nodeId, addr, isLearner]");
    }
    if (typeof addedAtIndex !== "number") throw new SyntaxError("addedAtIndex must be a number");
    return { nodeId, addr, isLearner, addedAtIndex };
  });
  if (new Set(members.map(({ nodeId }) => nodeId)).size < members.length) {
    throw new SyntaxError("The Raft configuration has a duplicate member");
  }
  return configurationOf(members);
}
