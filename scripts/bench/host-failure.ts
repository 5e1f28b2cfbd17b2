/** Measures the time from a host's power failure until the replacement of its task serves requests on another host. */
import { waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import type { Lab } from "../lab/lab.ts";
import { createBenchLab } from "./checkout.ts";
import type { Orchestrator, StartOrchestrator } from "./orchestrators.ts";
import { inWorkDir } from "./workplace.ts";

const SERVICE = { name: "web", replicas: 1, version: "1", port: 8_080 };
/** Each host fails at a random moment within this time, so that the rounds sample every phase of the heartbeats. */
const FAILURE_WINDOW_MS = 10_000;

/**
 * Returns each orchestrator's time in milliseconds. Each gets a new cluster of a manager and a worker. The clusters run
 * at once, because they spend nearly all of the time waiting for a timeout.
 */
export function timeHostFailures(starts: readonly StartOrchestrator[]): Promise<number[]> {
  return inWorkDir(async (_dir, onEnd) => {
    const lab = await createBenchLab({ hosts: 2 * starts.length });
    onEnd(() => lab.down());
    const clusters = await Promise.all(
      starts.map(async (start, index) => {
        const [manager, worker] = [lab.host(2 * index + 1), lab.host(2 * index + 2)];
        await serveOn(lab, worker, await start(lab, [manager, worker]));
        return { manager, worker };
      }),
    );
    return Promise.all(
      clusters.map(async ({ manager, worker }) => {
        await Bun.sleep(Math.random() * FAILURE_WINDOW_MS);
        // Unplug the host first. Otherwise the kernel would close its connections, which a power failure does not.
        await worker.cutOff();
        const failedAtMs = performance.now();
        await worker.powerOff();
        await untilServing(lab, manager);
        return performance.now() - failedAtMs;
      }),
    );
  });
}

async function serveOn(lab: Lab, worker: Host, orchestrator: Orchestrator): Promise<void> {
  await orchestrator.setSchedulable(false);
  await orchestrator.create(SERVICE);
  await untilServing(lab, worker);
  await waitFor("the task to be reported as running", () => orchestrator.isRunning(SERVICE));
  await orchestrator.setSchedulable(true);
}

function untilServing(lab: Lab, { name, address }: Host): Promise<string> {
  return waitFor(`a response from ${name}`, () =>
    lab.client.curl(`http://${address}:${SERVICE.port}/`),
  );
}
