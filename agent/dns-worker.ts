/** Entry point of the DNS worker thread (net/dns). See spawn-workers.ts for why it is here. */
import { startDnsWorker } from "../net/dns/worker.ts";
import { findNetworkNamespace } from "./engine/probes.ts";

startDnsWorker(findNetworkNamespace);
