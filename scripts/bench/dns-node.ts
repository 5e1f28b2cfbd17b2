/**
 * The server process of `bench.ts dns`: one node's DNS thread and the mesh thread that feeds it, wired as in the agent.
 * Arguments: the directory of the endpoint table, the changes per second, and their source: `none`, `names` (sent
 * directly to the DNS thread) or `mesh`. Prints a line once it serves. When its input closes, it prints its statistics
 * as JSON and exits.
 */
import { MessageChannel, Worker } from "node:worker_threads";
import { workerClient } from "../../agent/platform/host/worker-client.ts";
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import { createDnsLink } from "../../net/dns/link.ts";
import { changeTable } from "../../net/endpoints/name-change.ts";
import type { DnsAnswer, DnsInput } from "../../net/dns/protocol.ts";
import type { MeshResponse, MeshInput, MeshOutput } from "../../net/mesh/protocol.ts";
import { loadTable } from "../../net/endpoints/table.ts";

const TICK_MS = 10;

const [dir = "", rate = "0", mode = "none"] = process.argv.slice(2);
const dns = workerClient<DnsInput, DnsAnswer, never>(
  new Worker(new URL("../../agent/dns-worker.ts", import.meta.url)),
  "dns",
);
await dns.request({ type: "init", dir });
let sent = 0;
const line = new MessageChannel();
await dns.request({ type: "link" }, { port: line.port1 });

/** Starts the mesh thread and returns a function that sends it a change. */
async function startMesh(): Promise<(item: AssignmentItem) => void> {
  const mesh = workerClient<MeshInput, MeshResponse, MeshOutput>(
    new Worker(new URL("../../agent/mesh-worker.ts", import.meta.url)),
    "mesh",
  );
  const applied = Promise.withResolvers<void>();
  mesh.onOutput((output) => {
    if (output.type === "apply-failed") console.error(output.message);
    if (output.type === "applied") applied.resolve();
  });
  await mesh.request({ type: "init", dir, backend: "nftables" }, { port: line.port2 });
  mesh.notify({ type: "assignments", isComplete: false, put: [], removed: [], mark: 1 });
  await applied.promise;
  return (item) =>
    mesh.notify({ type: "assignments", isComplete: false, put: [item], removed: [] });
}

async function startNames(): Promise<(item: AssignmentItem) => void> {
  const names = createDnsLink(line.port2);
  const table = await loadTable(dir);
  return (item) =>
    names.change(changeTable(table, { isComplete: false, put: [item], removed: [] }).names);
}

if (mode !== "none") {
  const tell = await (mode === "mesh" ? startMesh() : startNames());
  const { endpoints } = await loadTable(dir);
  const known = [...endpoints];
  const startMs = performance.now();
  setInterval(() => {
    const due = Math.floor(((performance.now() - startMs) * Number(rate)) / 1_000);
    for (; sent < due; sent += 1) {
      const [key, body] = known[(sent * 7) % known.length] ?? [];
      if (key === undefined || !body) continue;
      // Each endpoint becomes unready in one pass over the list and ready in the next.
      const isReady = Math.floor((sent * 7) / known.length) % 2 === 1;
      const item: AssignmentItem = { key, kind: "endpoint", body: { ...body, isReady } };
      tell(item);
    }
  }, TICK_MS);
}
console.log("serves");
for await (const _ of Bun.stdin.stream()) {
  // Wait for the end of the input.
}
const status = await dns.request({ type: "status" });
console.log(JSON.stringify({ sent, status }));
process.exit(0);
