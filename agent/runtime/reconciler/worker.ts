/** The reconciler's worker thread: connects the reconciler to the real engine, clock and disk. */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { assert, unreachable } from "../../../core/assert.ts";
import { serveWorker } from "../../../core/threads/worker-server.ts";
import { mtuOption } from "../../../net/mesh/plan/docker-network.ts";
import { reasonOf } from "../../../core/errors.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { createHolders } from "../../platform/engine/holders.ts";
import { pinVolumes } from "../../platform/engine/pin-volumes.ts";
import {
  removeFormerJobs,
  removeStrayJobs,
  STOPPED_BACKUP,
} from "../../platform/engine/stray-jobs.ts";
import { createEngine, type Engine } from "../../platform/engine/client.ts";
import {
  listSwarmContainers,
  listSwarmIngressPorts,
  listSwarmNetworks,
} from "../../platform/engine/swarm.ts";
import { readEngineConfig } from "../../platform/host/engine-config.ts";
import { apiSocketsOf } from "./api-socket.ts";
import { type Docker, createDocker } from "./docker.ts";
import { createPlugins } from "./engine-plugins.ts";
import { isFirstSinceBoot } from "./reboot-detection.ts";
import { createImages, type Images } from "./image.ts";
import { createImageHold } from "./image-hold.ts";
import { createLeaseRequests } from "./lease-requests.ts";
import { openLocalStore } from "./local-store.ts";
import { createLivenessProbes } from "./liveness-probes.ts";
import { createDockerNetworks } from "./networks.ts";
import { readOpenPorts } from "./open-ports.ts";
import { createCheckRunner } from "./check-watch.ts";
import { probeRoute } from "./probe-route.ts";
import type { ReconcilerResponse, ReconcilerInput, ReconcilerOutput } from "./protocol.ts";
import { type Reconciler, startReconciler } from "./reconciler.ts";
import { createSiteSeeds } from "./site-seeds.ts";
import { createTaskFiles } from "./task-files.ts";
import { drainConnections } from "./tcp-drain.ts";
import { containerCounters, readHierarchies } from "../usage/cgroups.ts";
import { fullest, hostCounters, spaceOf } from "../usage/host-counters.ts";
import { type Sampler, startSampler } from "../usage/sampler.ts";
import { projectFilesDir } from "../project-files/mounts.ts";
import { createProjectFiles } from "../project-files/provide.ts";
import { POOL_RECORD } from "../../platform/host/default-paths.ts";
import type { VolumePool } from "./volume-pool.ts";
import { createClusterImageLoads } from "./cluster-image-loads.ts";
import { createDataDirectories } from "./data-directories.ts";
import { createDirectoryDisk } from "../../platform/engine/directory-disk.ts";
import { requireNoTwin } from "../../platform/engine/volume-users.ts";

/** The tmpfs directory for task files. Task IDs are unique, so several agents on one test host can share it. */
const TASK_FILES_DIR = "/run/shoal/tasks";
/** An agent adopts all leases that it finds, so those on one test host each have their own directory. */
const leasesDir = (dir: string) => `/run/shoal/leases-${Bun.SHA256.hash(dir, "hex").slice(0, 8)}`;
/** A marker file that exists once a reconciler has run since the last boot. */
const BOOT_MARK = "/run/shoal/has-run";
/**
 * The assumed MTU of the network between nodes: Ethernet's 1500 bytes. If the path to another node has a lower MTU, the
 * host reports that to its containers through path MTU discovery, like any router.
 */
const UNDERLAY_MTU = 1_500;
const COLLECT_PERIOD_MS = 600_000;

/** Serves the reconciler protocol (protocol.ts) in this worker thread. */
export function startReconcilerWorker(): void {
  let reconciler: Reconciler | undefined;
  let images: Images | undefined;
  let sampler: Sampler | undefined;
  const running = (): Reconciler => {
    assert(reconciler, "init must be the reconciler's first message");
    return reconciler;
  };
  const seeds = createSiteSeeds((output) => server.notify(output));
  const loads = createClusterImageLoads((output) => server.notify(output));
  let volumePool: Promise<VolumePool> | undefined;
  const leases = createLeaseRequests((output) => server.notify(output));
  const imageHold = createImageHold();
  const server = serveWorker<ReconcilerInput, ReconcilerResponse, ReconcilerOutput>(
    async (input) => {
      switch (input.type) {
        case "init": {
          assert(!reconciler, "init must be sent only once");
          const { engineSocket, apiSocket } = input;
          const plain = createDocker(engineSocket, { nodeDir: input.dir });
          const pool = async () =>
            existsSync(POOL_RECORD)
              ? (volumePool ??= import("./volume-pool.ts").then((module) =>
                  module.createVolumePool(plain, (request) =>
                    server.notify({ type: "volumes-new", request }),
                  ),
                ))
              : undefined;
          const docker: Docker = {
            ...plain,
            createContainer: async (...args) => ((await pool()) ?? plain).createContainer(...args),
          };
          const engine = createEngine(engineSocket);
          images = imageHold.guard(
            createImages(docker, { seed: seeds.seed, loadFromCluster: loads.load }),
          );
          const dir = projectFilesDir(dirname(input.dir));
          const projectFiles = createProjectFiles({ dir, engine, download: loads.load });
          // After a failure, such as an outage of the engine, the next round tries again.
          const collect = () => void projectFiles.collect(Date.now()).catch(() => undefined);
          setInterval(collect, COLLECT_PERIOD_MS).unref();
          void removeFormerJobs(engine);
          // After a restart, every container is new. The first digit of their IDs makes 16 queues.
          const pinInTurn = oneAtATimeByKey();
          reconciler = startReconciler({
            projectFiles,
            pool,
            docker,
            images,
            plugins: createPlugins(engineSocket),
            ...(apiSocket === undefined ? {} : { sockets: apiSocketsOf(engineSocket, apiSocket) }),
            networks: createDockerNetworks(
              docker,
              UNDERLAY_MTU,
              () => mtuOption(readEngineConfig(engineSocket).overlayOptions),
              (name) => server.notify({ type: "leftover-removed", name }),
            ),
            files: createTaskFiles(TASK_FILES_DIR),
            store: openLocalStore(input.dir, join(dirname(input.dir), "pki", "journal.key")),
            isFirstSinceBoot: isFirstSinceBoot(BOOT_MARK),
            probes: createLivenessProbes(engineSocket),
            swarm: swarmReaderOf(engine),
            pinVolumes: (containerId) =>
              void pinInTurn(containerId.slice(0, 1), () => pinVolumes(engine, containerId)).catch(
                (error: unknown) =>
                  server.notify({ type: "pin-failed", containerId, message: reasonOf(error) }),
              ),
            disk: createDirectoryDisk(dirname(input.dir)),
            holders: createHolders(engine),
            leases: { ...leases.requests, dir: leasesDir(input.dir) },
            readOpenPorts,
            probeRoute,
            runCheck: createCheckRunner(engine),
            drainConnections,
            dataDirectories: createDataDirectories(dirname(input.dir), docker),
            requireNoTwin: (...args) => requireNoTwin(engine, ...args),
            endBackups: (volumes) => removeStrayJobs(engine, { value: STOPPED_BACKUP, volumes }),
            nowMs: () => Date.now(),
            output: (output) => server.notify(output),
          });
          sampler = startUsageSampler(reconciler, input.dir);
          return { type: "ready" };
        }
        case "assignments":
          running().assignments(input);
          return undefined;
        case "describe":
          return { type: "description", description: await running().describe() };
        case "use":
          assert(sampler, "init must be the reconciler's first message");
          return { type: "use", use: await sampler.usage(input.past) };
        case "is-kept":
          return { type: "kept", isKept: running().keepsNetworkOf(input.attachmentId) };
        case "ensure-image":
          assert(images, "init must be the reconciler's first message");
          await images.ensure(input.image);
          return { type: "done" };
        case "sandbox":
          await running().sandbox(input.step);
          return { type: "done" };
        case "report-all":
          running().reportAll();
          return undefined;
        case "managers-lost":
          running().managersLost();
          return undefined;
        case "node-removed":
          running().nodeRemoved();
          return undefined;
        case "elsewhere":
          running().runsElsewhere(input.tasks);
          return undefined;
        case "peer-jobs":
          running().peerJobs(input.nodeId, input.jobs);
          return undefined;
        case "clock":
          running().followClock(input.error);
          return undefined;
        case "site":
        case "image-answered":
        case "image-seeded":
          seeds.take(input);
          return undefined;
        case "cluster-image-loaded":
          loads.take(input);
          return undefined;
        case "volumes-pooled":
          (await volumePool)?.take(input);
          return undefined;
        case "lease-answer":
          leases.take(input.id, input.answer);
          return undefined;
        case "renew-leases":
          await running().renewLeases();
          return { type: "done" };
        case "hold-images":
          imageHold.hold();
          return { type: "images-held", references: running().taskImages() };
        case "release-images":
          imageHold.release();
          return undefined;
        case "stop-tasks":
          return { type: "tasks-stopped", left: await running().stopTasks() };
        case "wipe":
          await running().wipe();
          sampler?.forget();
          return { type: "done" };
        case "stop":
          sampler?.stop();
          await reconciler?.stop();
          reconciler = undefined;
          setTimeout(() => server.exit(), 0);
          return { type: "done" };
        default:
          return unreachable(input);
      }
    },
  );
}

const swarmReaderOf = (engine: Engine) => ({
  containers: () => listSwarmContainers(engine),
  networks: () => listSwarmNetworks(engine),
  ingressPorts: listSwarmIngressPorts,
});

/** Starts sampling the resource usage of the host and its tasks, from /proc and cgroups. */
function startUsageSampler({ running, engineDataDirs }: Reconciler, dir: string): Sampler {
  const hierarchies = readHierarchies(readFileSync("/proc/self/mountinfo", "utf8"));
  return startSampler({
    dir,
    running,
    host: hostCounters,
    container: (container) => containerCounters(hierarchies, container),
    space: () => fullest(engineDataDirs().map(spaceOf)),
    nowMs: () => Date.now(),
    monotonicMs: () => performance.now(),
    sleep: (ms) => Bun.sleep(ms),
  });
}
