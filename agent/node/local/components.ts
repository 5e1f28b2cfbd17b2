/**
 * The parts of every node, manager or not: the reconciler, the mesh and DNS, a thread each. They run from
 * their own journals from the first moment, whether or not a manager can be reached.
 *
 * Here they are started and stopped, told what they must have, and spoken with; what they do is in
 * reconciler/ and net/mesh/.
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { MessageChannel } from "node:worker_threads";
import { assert } from "../../../core/assert.ts";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";
import {
  describeOutage,
  type EngineOutage,
  outageRemedy,
} from "../../../core/objects/engine-outage.ts";
import type { NodeEncryption } from "../../../core/objects/node.ts";
import type { BackendName } from "../../../net/mesh/backends/backend.ts";
import type { MeshAnswer, MeshInput, MeshOutput } from "../../../net/mesh/protocol.ts";
import type { ClockError } from "../../../net/pki/identity.ts";
import type { UseHere } from "../../../net/rpc/methods.ts";
import type { Move } from "../../../net/endpoints/moves.ts";
import type { PlainContainer } from "../../../net/dns/plain-containers.ts";
import { loadTable } from "../../../net/endpoints/table.ts";
import { type ContainerDns, startContainerDns } from "./container-dns.ts";
import { meshDir, takeDnsThread } from "./dns-thread.ts";
import { meshShare, reconcilerShare } from "../session/assignment-filter.ts";
import { createPassageThread } from "./nat-tunnel-thread.ts";
import { createOfflineMode, type LocalWorkers, type OfflineOptions } from "./offline-mode.ts";
import { createSite } from "./site.ts";
import { readEngineDns } from "../../host/engine-dns.ts";
import { createEngine } from "../../engine/client.ts";
import type { Logger } from "../../host/logger.ts";
import type {
  ReconcilerAnswer,
  ReconcilerInput,
  ReconcilerOutput,
} from "../../reconciler/protocol.ts";
import { type SpawnWorker, workerClient } from "../../host/worker-client.ts";

/** How many words to the leader may wait for the mesh; the leader does not wait for long either. */
const ACKS_MAX = 1_000;
const DESCRIBE_TIMEOUT_MS = 10_000;
const USE_TIMEOUT_MS = 5_000;
const KEPT_TIMEOUT_MS = 10_000;
const WIPE_CONTAINERS_TIMEOUT_MS = 60_000;
const WIPE_MESH_TIMEOUT_MS = 30_000;

export type LocalParts = {
  /** Gives the message to both. `applied` is called once this node balances by it, if the message wants that. */
  assign(message: AssignmentsMessage, applied: () => void): void;
  /** What the engine and this host are. */
  describe(): Promise<Extract<ReconcilerAnswer, { type: "description" }>["description"]>;
  /** As `is-kept` of the reconciler's protocol. */
  keepsNetworkOf(attachmentId: string): Promise<boolean>;
  /** Call after a plain container was created, connected or disconnected. */
  refreshContainerDns: ContainerDns["refresh"];
  /** What this host and its tasks use. `past`: also their last hours, of `host` or a task's id. */
  use(past?: string): Promise<UseHere>;
  /** The statuses of all tasks are to be told again: a session has begun. */
  reportAll(): void;
  /** No manager is in reach. */
  managersLost(): void;
  /** What is known to be wrong with this host's clock. */
  followClock(error: ClockError | undefined): void;
  /** This host has another address than the managers know. */
  moved(move: Move): void;
  /** What the mesh has done. @throws {ClusterError} deadline; unavailable once it has ended. */
  askMesh<T extends MeshQuestion>(type: T, timeoutMs: number): Promise<MeshAnswerTo<T>>;
  /**
   * `wipe`: containers, networks and kernel state too, as for a node that leaves.
   * @throws {ClusterError} when something could not be removed; all else is, and the threads have ended.
   */
  stop(wipe: boolean): Promise<void>;
};

type MeshQuestion = "status" | "connections";
export type MeshAnswerTo<T extends MeshQuestion> = Extract<MeshAnswer, { type: T }>;

type LocalOptions = OfflineOptions & {
  spawn: SpawnWorker;
  engineSocket: string;
  /** The agent's own; absent: no container is made. */
  apiSocket?: string;
  meshBackend: "auto" | BackendName;
  /** A container of whoever, or a leg of one, is gone from the engine. */
  onContainerGone(): void;
  onStatuses(told: Extract<ReconcilerOutput, { type: "statuses" }>): void;
  /** What `describe` gives is not what it was. */
  onDescriptionChanged(): void;
  /** What the mesh says of encrypted networks has changed. */
  onEncryption(encryption: NodeEncryption): void;
  /** A thread ended unasked: the process must end. */
  fatal(message: string, details: Record<string, unknown>): never;
};

/** @throws {ClusterError} unavailable when the host or its engine lacks what a node needs. */
export async function startLocalParts(options: LocalOptions): Promise<LocalParts> {
  const { log } = options;
  const dns = takeDnsThread(options.dataDir, options.spawn);
  const reconciler = workerClient<ReconcilerInput, ReconcilerAnswer, ReconcilerOutput>(
    options.spawn("reconciler"),
    "reconciler",
  );
  const mesh = workerClient<MeshInput, MeshAnswer, MeshOutput>(options.spawn("mesh"), "mesh");
  for (const [name, client] of [
    ["reconciler", reconciler],
    ["mesh", mesh],
    ["dns", dns.client],
  ] as const) {
    client.onExit((exit) => {
      if (exit.wasAsked) return;
      const details = { code: exit.code, err: exit.error?.stack };
      options.fatal(`The ${name} worker ended unasked`, details);
    });
  }
  const acks = createAcks();
  const offline = createOfflineMode(options, { reconciler, mesh });
  const site =
    options.neighbours &&
    createSite({
      ...options.neighbours,
      dir: layersDir(options.dataDir),
      engineSocket: options.engineSocket,
      tell: reconciler.notify,
      log,
    });
  const passage = createPassageThread({
    spawn: options.spawn,
    tls: () => offline.identity()?.tls,
    log,
    fatal: options.fatal,
  });
  let containerDns: ContainerDns | undefined;
  const publishContainers = async (containers: PlainContainer[]) => {
    const { engineSocket } = options;
    const config = { engineSocket, engineServers: readEngineDns(engineSocket).servers, containers };
    const answer = await dns.client.request({ type: "containers", config });
    assert(answer.type === "containers-set", "containers is answered by containers-set");
    return answer.problems;
  };
  reconciler.onOutput((output) => {
    if (output.type === "statuses") options.onStatuses(output);
    else if (output.type === "serving") offline.serving(output);
    else if (output.type === "awaited") offline.awaited(output.serviceNames);
    else if (output.type === "image-wanted" || output.type === "image-pulled") site?.take(output);
    else if (output.type === "container-gone") {
      options.onContainerGone();
      void containerDns?.refresh(false);
    } else if (output.type === "networks-present") {
      mesh.notify({ type: "networks-present", networkIds: output.networkIds });
    } else if (output.type === "network-failed") {
      log.warn({ network: output.networkId, err: output.message }, "The engine refuses a network");
    } else if (output.type === "engine-outage") {
      logOutage(log, output.outage);
      options.onDescriptionChanged();
    } else {
      log.info({ engine: output.description.Engine.EngineVersion }, "The engine changed");
      options.onDescriptionChanged();
    }
  });
  mesh.onOutput((output) => {
    if (output.type === "applied") acks.applied(output.mark);
    else if (output.type === "encryption") options.onEncryption(output.encryption);
    else if (output.type === "passage") passage.follow(output.plan);
    else if (output.type === "repaired") log.warn({ what: output.what }, "Mesh drift mended");
    else log.error({ err: output.message }, "Mesh could not be programmed");
  });
  const stopBoth = () =>
    Promise.all([reconciler.stop({ type: "stop" }), mesh.stop({ type: "stop" }), passage.stop()]);
  const stopAll = async () => {
    containerDns?.stop();
    await stopBoth();
    await dns.client.stop({ type: "stop" });
  };
  const { engineSocket, apiSocket, dataDir } = options;
  try {
    const line = new MessageChannel();
    await dns.client.request({ type: "link" }, { port: line.port1 });
    const ready = await mesh.request(
      { type: "init", dir: meshDir(dataDir), backend: options.meshBackend },
      { port: line.port2 },
    );
    await dns.ready;
    assert(ready.type === "ready", "init is answered by ready");
    const engine = createEngine(engineSocket, () => Date.now());
    containerDns = startContainerDns({ engine, publish: publishContainers, log });
    const dir = join(dataDir, "node");
    const own = apiSocket === undefined ? {} : { apiSocket };
    await reconciler.request({ type: "init", engineSocket, dir, ...own });
    log.info({ backend: ready.backend, notes: ready.notes }, "Mesh ready");
    const { settings, peers } = await loadTable(meshDir(dataDir));
    site?.start(settings?.nodeId, peers.values());
  } catch (error) {
    await stopAll();
    throw error;
  }
  /** As the leader has told it with the first of all assignments. */
  let nodeId: NodeId | undefined;
  return {
    assign: ({ type, put, removed, isAckWanted }, applied) => {
      for (const { kind, body } of put) if (kind === "settings") ({ nodeId } = body);
      const change = {
        type: "assignments" as const,
        isComplete: type === "complete",
        removed,
      };
      site?.assign({ type, put, removed });
      reconciler.notify({ ...change, put: reconcilerShare(put, nodeId) });
      const mark = isAckWanted ? { mark: acks.expect(applied) } : {};
      mesh.notify({ ...change, put: meshShare(put), ...mark });
    },
    ...workerQueries({ reconciler, mesh }),
    refreshContainerDns: async (isAttached) => containerDns?.refresh(isAttached),
    reportAll: () => {
      reconciler.notify({ type: "report-all" });
      offline.managersBack();
      passage.tryAgain();
    },
    managersLost: offline.managersLost,
    followClock: (error) => reconciler.notify({ type: "clock", error }),
    moved: (move) => mesh.notify({ type: "moved", ...move }),
    stop: async (wipe) => {
      offline.stop();
      await site?.end();
      if (!wipe) {
        // A process that ends answers names to the last.
        await stopBoth();
        return;
      }
      await rm(layersDir(dataDir), { recursive: true, force: true });
      // A network that a user's container holds on to must not keep the kernel's part here, nor the threads.
      containerDns?.stop();
      const wipes = [
        // Redirected containers go back to the engine's resolver.
        () => publishContainers([]),
        () => reconciler.request({ type: "wipe" }, { timeoutMs: WIPE_CONTAINERS_TIMEOUT_MS }),
        () => mesh.request({ type: "wipe" }, { timeoutMs: WIPE_MESH_TIMEOUT_MS }),
      ];
      const failures: unknown[] = [];
      for (const run of wipes) await run().catch((error: unknown) => failures.push(error));
      await stopAll();
      if (failures.length > 0) throw failures[0];
    },
  };
}

function workerQueries({
  reconciler,
  mesh,
}: LocalWorkers): Pick<LocalParts, "describe" | "keepsNetworkOf" | "use" | "askMesh"> {
  return {
    describe: async () => {
      const answer = await reconciler.request(
        { type: "describe" },
        { timeoutMs: DESCRIBE_TIMEOUT_MS },
      );
      assert(answer.type === "description", "describe is answered by description");
      return answer.description;
    },
    keepsNetworkOf: async (attachmentId) => {
      const answer = await reconciler.request(
        { type: "is-kept", attachmentId },
        { timeoutMs: KEPT_TIMEOUT_MS },
      );
      assert(answer.type === "kept", "is-kept is answered by kept");
      return answer.isKept;
    },
    use: async (past) => {
      const wish = past === undefined ? {} : { past };
      const answer = await reconciler.request(
        { type: "use", ...wish },
        { timeoutMs: USE_TIMEOUT_MS },
      );
      assert(answer.type === "use", "use is answered by use");
      return answer.use;
    },
    askMesh: async (type, timeoutMs) => {
      const answer = await mesh.request({ type }, { timeoutMs });
      assert(answer.type === type, `${type} is answered by ${type}`);
      // The answer of that type, as was just looked at.
      return answer as MeshAnswerTo<typeof type>;
    },
  };
}

function logOutage(log: Logger, outage: EngineOutage | undefined): void {
  if (!outage) {
    log.info("Docker Engine is available again: this node takes tasks");
    return;
  }
  const text = `${describeOutage(outage)}: this node takes no tasks until you ${outageRemedy("this host")}`;
  log.warn({ reason: outage.reason }, text);
}

/** Layers of images that hosts of one site have from each other. */
function layersDir(dataDir: string): string {
  return join(dataDir, "layers");
}

/** Who waits for which mark; one word covers all before it. */
function createAcks() {
  let newest = 0;
  const waiting = new Map<number, () => void>();
  return {
    expect: (applied: () => void): number => {
      newest += 1;
      waiting.set(newest, applied);
      if (waiting.size > ACKS_MAX) waiting.delete(newest - ACKS_MAX);
      return newest;
    },
    applied: (upTo: number): void => {
      for (const [mark, applied] of waiting) {
        if (mark > upTo) break;
        waiting.delete(mark);
        applied();
      }
    },
  };
}
