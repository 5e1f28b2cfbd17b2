/** Entry of the consensus worker thread; its code is in core/raft, and spawn-workers.ts says why it is here. */
import { startConsensusWorker } from "../core/raft/worker.ts";
import { snapshotFault } from "../core/store/sqlite-snapshot.ts";
import { createPeerLines } from "../net/rpc/raft-transport.ts";

startConsensusWorker({ makeLines: createPeerLines, snapshotFault });
