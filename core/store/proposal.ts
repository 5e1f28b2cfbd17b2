/** The encoding of proposals in the Raft log. */
import type { Proposal } from "./action.ts";

/** The maximum size of a proposal. It matches Docker Swarm's gRPC message limit of 4 MiB. */
export const PROPOSAL_BYTES_MAX = 4 * 1024 * 1024;

const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** Encodes a proposal as JSON, which Bun reads and writes 2 to 4 times as fast as msgpack. */
export function encodeProposal(proposal: Proposal): Uint8Array {
  return encoder.encode(JSON.stringify(proposal));
}
export function decodeProposal(data: Uint8Array): Proposal {
  // The cast is safe: encodeProposal wrote these bytes on some replica, and the log's checksum has verified them.
  return JSON.parse(decoder.decode(data)) as Proposal;
}
