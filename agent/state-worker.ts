/**
 * Entry point of the state worker thread (core/store). It must be in the same folder as main.ts; see spawn-workers.ts.
 */
import "./platform/host/startup-jit.ts";
import { startStateWorker } from "../core/leader/worker.ts";

startStateWorker();
