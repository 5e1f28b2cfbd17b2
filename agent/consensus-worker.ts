/**
 * Entry point of the Raft worker thread (core/raft). It must be in the same folder as main.ts; see spawn-workers.ts.
 */
import "./platform/host/startup-jit.ts";
import { startConsensusWorker } from "../core/raft/worker.ts";
import { snapshotFault } from "../core/store/sqlite-snapshot.ts";
import { createRaftTransport } from "../net/rpc/raft-transport.ts";

startConsensusWorker({ createTransport: createRaftTransport, snapshotFault });
