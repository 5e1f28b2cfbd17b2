import { findNetworkNamespace } from "../../../agent/platform/engine/probes.ts";
import { startDnsWorker } from "../../../net/dns/worker.ts";

startDnsWorker(findNetworkNamespace);
