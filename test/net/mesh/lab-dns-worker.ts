import { findNetworkNamespace } from "../../../agent/engine/probes.ts";
import { startDnsWorker } from "../../../net/dns/worker.ts";

startDnsWorker(findNetworkNamespace);
