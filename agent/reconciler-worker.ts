/**
 * Entry point of the reconciler worker thread (agent/runtime/reconciler). It must be in the same folder as main.ts; see
 * spawn-workers.ts.
 */
import "./platform/host/startup-jit.ts";
import { startReconcilerWorker } from "./runtime/reconciler/worker.ts";

startReconcilerWorker();
