/** Entry point of the NAT tunnel thread (net/nat-tunnel). See spawn-workers.ts for why it is here. */
import { startNatTunnelWorker } from "../net/nat-tunnel/worker.ts";

startNatTunnelWorker();
