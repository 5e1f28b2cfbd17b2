/** Entry point of the DNS worker thread (net/dns). It must be in the same folder as main.ts; see spawn-workers.ts. */
import "./platform/host/startup-jit.ts";
import { startDnsWorker } from "../net/dns/worker.ts";
import { findNetworkNamespace } from "./platform/engine/probes.ts";

startDnsWorker(findNetworkNamespace);
