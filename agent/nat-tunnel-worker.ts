/**
 * Entry point of the NAT tunnel thread (net/nat-tunnel). It must be in the same folder as main.ts; see
 * spawn-workers.ts.
 */
import { startNatTunnelWorker } from "../net/nat-tunnel/worker.ts";

startNatTunnelWorker();
