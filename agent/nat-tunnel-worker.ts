/** Entry of the passage's thread; its code is in net/nat-tunnel, and spawn-workers.ts says why it is here. */
import { startPassageWorker } from "../net/nat-tunnel/worker.ts";

startPassageWorker();
