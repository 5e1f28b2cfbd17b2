/**
 * Tracks the connection to the Docker Engine: the event stream, outages, and the node description that is built from
 * the engine's info.
 */
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { EngineOutage } from "../../../core/objects/engine-outage.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import { within } from "../../../net/wait.ts";
import { nodeDescription } from "./description.ts";
import type { Docker, EngineInfo } from "./docker.ts";
import { startEngineHealth } from "./engine-health.ts";
import type { ExecuteInput } from "./execute.ts";
import type { LocalStore } from "./local-store.ts";
import type { LivenessProbes } from "./liveness-probes.ts";
import { forgetLogDefaults } from "./log-limit.ts";
import type { Observer } from "./observe.ts";
import type { ReconcilerOutput } from "./protocol.ts";

/**
 * How often the node's description is refreshed. Polling is needed because no engine event reports a change of the
 * hostname or the memory size.
 */
const DESCRIBE_PERIOD_MS = 60_000;
/**
 * How long to wait for the engine's info when connecting to a manager. A hung engine must not delay the connection, or
 * the leader would mark the node down and replace its running tasks.
 */
const DESCRIBE_WAIT_MS = 500;
const RETRY_MS = 200;
const RETRY_MS_MAX = 5_000;

export type EngineLink = {
  /**
   * Opens the engine's event stream if needed, and refreshes the node's description when a refresh is due. Returns true
   * if the stream had to be reopened. All cached engine state may then be stale.
   * @throws {ClusterError} with code `unavailable` if the engine is unreachable, or `docker` if it returns an error.
   */
  ready(): Promise<boolean>;
  platform(): ExecuteInput["platform"];
  /** Returns the directories of the engine's data and images, or none until the engine has responded. */
  dataDirs(): string[];
  /**
   * Returns this node's description. It uses the last known values if the engine does not respond in time.
   * @throws {ClusterError} with code `unavailable` or `docker` if the engine call fails and no values are known.
   */
  describe(): Promise<NodeDescription>;
  /** Records a failed attempt to read the engine's state, and returns the delay before the next attempt. */
  lost(error: ClusterError): number;
  /** Records that the engine's state was read successfully. */
  observed(): void;
  outage(): EngineOutage | undefined;
  /** Pings the engine now. */
  probe(): Promise<void>;
  /**
   * Returns true if the engine has exited or is shutting down, and has not come back yet. Returns false for an engine
   * that is merely hung.
   */
  hasStopped(): boolean;
  /** Returns the engine's last known live-restore setting, or true if it is unknown. */
  hasLiveRestore(): boolean;
  /** Returns true if the engine's own Swarm mode was on when the engine was last described. */
  isInSwarm(): boolean;
  close(): void;
};

export function createEngineLink(options: {
  docker: Docker;
  probes: LivenessProbes;
  store: Pick<LocalStore, "engine" | "putEngine">;
  observer: Observer;
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
  /** Called when a container, a network or the engine has changed. `taskId` is a container's task, if known. */
  onEvent(taskId?: string): void;
  /** Called when a container or a network of Docker Swarm has changed. */
  onSwarmEvent?(): void;
}): EngineLink {
  const { docker, probes, store, observer, nowMs, output, onEvent } = options;
  let events: { close(): void } | undefined;
  let hasStreamEnded = false;
  let isClosed = false;
  /** The number of consecutive failed attempts to read the engine's state. */
  let failures = 0;
  let platform: ExecuteInput["platform"] = { architecture: "", os: "" };
  let dataDirs: string[] = [];
  let lastDescriptionJson: string | undefined;
  let describedAtMs = 0;
  let isDescriptionDue = false;
  let isInSwarm = false;

  const storeEngineInfo = (info: EngineInfo) => {
    const snapshot = {
      description: nodeDescription(info),
      hasLiveRestore: info.hasLiveRestore === true,
    };
    const isChanged = JSON.stringify(snapshot) !== JSON.stringify(store.engine());
    if (isChanged && !isClosed) store.putEngine(snapshot);
    return snapshot.description;
  };
  const recordDescription = (description: NodeDescription) => {
    const text = JSON.stringify(description);
    const isChanged = text !== lastDescriptionJson;
    lastDescriptionJson = text;
    return isChanged;
  };
  /** Refreshes the node's description, and reports it if the engine version, drivers, labels or host have changed. */
  const refreshDescription = async () => {
    isDescriptionDue = false;
    describedAtMs = nowMs();
    const info = await docker.info();
    const { architecture, os, version: engineVersion, hasContainerdStore = false } = info;
    platform = {
      architecture,
      os,
      engineVersion,
      hasContainerdStore,
      isolation: info.isolation ?? {},
    };
    ({ isInSwarm = false } = info);
    dataDirs = [info.dataDir, info.imageDir].filter((it) => it !== undefined);
    const description = storeEngineInfo(info);
    if (recordDescription(description)) output({ type: "description-changed", description });
  };
  const open = async () => {
    // Subscribe to events before listing containers, so that no change is missed in between.
    const opened = await docker.watchEvents({
      onEvent: (event) => {
        const { containerId, end, isGone, isOfEngine, isOfSwarm, volume, isSignal } = event;
        if (isOfSwarm) options.onSwarmEvent?.();
        if (volume) return output({ type: "volumes-changed", event: volume });
        if (containerId && isSignal) observer.noteSignal(containerId);
        if (containerId && end) observer.noteEnd(containerId, end);
        if (isGone) output({ type: "container-gone" });
        const taskId = containerId && (observer.taskOf(containerId) ?? event.taskId);
        if (isOfEngine) isDescriptionDue = true;
        else if (containerId) observer.markStale(containerId, taskId);
        else observer.markNetworksStale();
        onEvent(taskId);
      },
      onEnd: () => {
        events = undefined;
        hasStreamEnded = true;
        onEvent();
      },
    });
    forgetLogDefaults(docker);
    // Volumes may have changed while no stream was open.
    output({ type: "volumes-changed" });
    try {
      await refreshDescription();
    } catch (error) {
      opened.close();
      throw error;
    }
    events = opened;
    hasStreamEnded = false;
    failures = 0;
    observer.markAllStale();
  };
  const disconnect = () => {
    events?.close();
    events = undefined;
  };
  const health = startEngineHealth({
    probes,
    onChange: (outage) => {
      // Close the event stream when an outage begins, so that all state is reloaded from the engine when it is back.
      if (outage) disconnect();
      output({ type: "engine-outage", outage });
    },
    onReachable: () => onEvent(),
  });
  /** Returns a fresh node description from the engine, or the previous description if the engine fails or is slow. */
  const describeOr = async (previous: NodeDescription) => {
    const fresh = docker.info().then(storeEngineInfo, async (error: unknown) => {
      if (!(error instanceof ClusterError)) throw error;
      await health.probe();
      return undefined;
    });
    const description = await within(fresh, DESCRIBE_WAIT_MS);
    if (!description) isDescriptionDue = true;
    return description ?? store.engine()?.description ?? previous;
  };

  return {
    ready: async () => {
      if (!events) {
        await open();
        return true;
      }
      if (Math.abs(nowMs() - describedAtMs) >= DESCRIBE_PERIOD_MS) isDescriptionDue = true;
      if (isDescriptionDue) await refreshDescription();
      return false;
    },
    platform: () => platform,
    dataDirs: () => dataDirs,
    describe: async () => {
      let description = store.engine()?.description;
      if (!description) description = storeEngineInfo(await docker.info());
      else if (!health.outage()) description = await describeOr(description);
      recordDescription(description);
      const engineOutage = health.outage();
      return engineOutage ? { ...description, engineOutage } : description;
    },
    lost: (error) => {
      disconnect();
      health.observationFailed(error.message);
      return backOffMs(failures++, RETRY_MS, RETRY_MS_MAX);
    },
    observed: health.observationSucceeded,
    outage: health.outage,
    probe: health.probe,
    hasStopped: () => hasStreamEnded || health.outage()?.reason === "unreachable",
    hasLiveRestore: () => store.engine()?.hasLiveRestore ?? true,
    isInSwarm: () => isInSwarm,
    close: () => {
      isClosed = true;
      health.stop();
      disconnect();
    },
  };
}
