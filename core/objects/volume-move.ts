/** The state of an operation that moves volumes to another node. */
import type { NodeId } from "../ids.ts";

export type MoveDetails = { kind: "move"; sourceId: NodeId; targetId: NodeId; volumes: string[] };
