/** Entry point of the mesh worker thread (net/mesh). See spawn-workers.ts for why it is here. */
import { startMeshWorker } from "../net/mesh/worker.ts";

startMeshWorker();
