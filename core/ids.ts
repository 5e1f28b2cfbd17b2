import type { Random } from "./random.ts";

export type NodeId = string;
export type ServiceId = string;
export type TaskId = string;
export type NetworkId = string;

/** A Raft log index, starting at 1; 0 means "before the first entry". Object versions are Raft indexes too. */
export type RaftIndex = number;
/** Milliseconds since 1970-01-01 UTC. */
export type UnixMs = number;

const ID_LENGTH = 25;

/** Returns a random ID: 25 base-36 characters from 17 random bytes. Source: SwarmKit identity/randomid.go. */
export function newId(random: Random): string {
  const value = BigInt(`0x${random.bytes(17).toHex()}`);
  return value.toString(36).padStart(ID_LENGTH, "0").slice(-ID_LENGTH);
}
