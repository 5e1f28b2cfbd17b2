/** What a node asks for, and what the leader answers. Types only, because the web console loads the RPCs' types. */
import type { RaftIndex, TaskId } from "../ids.ts";

export type LeaseRequest = { taskId: TaskId; id: RaftIndex };
/** The length of the grant. After `released`, the task needs no lease any more. */
export type LeaseVerdict = number | "refused" | "released";
