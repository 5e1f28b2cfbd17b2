/** Entry point of the state worker thread (core/store). See spawn-workers.ts for why it is here. */
import { startStateWorker } from "../core/leader/worker.ts";

startStateWorker();
