/** Entry point of the reconciler worker thread (agent/reconciler). See spawn-workers.ts for why it is here. */
import { startReconcilerWorker } from "./reconciler/worker.ts";

startReconcilerWorker();
