/** Entry point of the mesh worker thread (net/mesh). It must be in the same folder as main.ts; see spawn-workers.ts. */
import "./platform/host/startup-jit.ts";
import { startMeshWorker } from "../net/mesh/worker.ts";

startMeshWorker();
