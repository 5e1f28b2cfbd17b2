/** Entry point of the Raft worker thread (core/raft). See spawn-workers.ts for why it is here. */
import { startConsensusWorker } from "../core/raft/worker.ts";
import { snapshotFault } from "../core/store/sqlite-snapshot.ts";
import { createRaftTransport } from "../net/rpc/raft-transport.ts";

startConsensusWorker({ makeLines: createRaftTransport, snapshotFault });
