/**
 * Entry point of the reconciler worker thread (agent/reconciler). It must be in the same folder as main.ts; see
 * spawn-workers.ts.
 */
import "./host/startup-jit.ts";
import { startReconcilerWorker } from "./reconciler/worker.ts";

startReconcilerWorker();
