/** The engine's coming and going: its events, and what it is. */
import { backOffMs } from "../../core/back-off.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { NodeDescription } from "../../core/objects/node.ts";
import { nodeDescription } from "./description.ts";
import type { Docker } from "./docker.ts";
import type { ExecuteInput } from "./execute.ts";
import type { Observer } from "./observe.ts";
import type { ReconcilerOutput } from "./protocol.ts";

/** How often the engine is described anew: no event tells that the host has another name, or more memory. */
const DESCRIBE_PERIOD_MS = 60_000;
const RETRY_MS = 200;
const RETRY_MS_MAX = 5_000;

export type EngineLink = {
  /**
   * Its events are heard, and what it is was told to the managers, when this resolves. True when it was away before:
   * all that is known of it may be old.
   * @throws {ClusterError} unavailable, docker.
   */
  ready(): Promise<boolean>;
  platform(): ExecuteInput["platform"];
  /** Where the engine's data are; absent until it has told. */
  dataDir(): string | undefined;
  /** What this node is now. @throws {ClusterError} as ready. */
  describe(): Promise<NodeDescription>;
  /** It is away; gives when to ask again, ever more slowly. */
  lost(): number;
  close(): void;
};

export function createEngineLink(options: {
  docker: Docker;
  observer: Observer;
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
  /** Something has happened to a container, a network or the engine. */
  onEvent(): void;
}): EngineLink {
  const { docker, observer, nowMs, output, onEvent } = options;
  let events: { close(): void } | undefined;
  /** In a row. */
  let failures = 0;
  let platform: ExecuteInput["platform"] = { architecture: "", os: "" };
  let dataDir: string | undefined;
  let described: string | undefined;
  let describedAtMs = 0;
  let isDescriptionDue = false;

  const note = (description: NodeDescription) => {
    const text = JSON.stringify(description);
    const isChanged = text !== described;
    described = text;
    return isChanged;
  };
  /** Tells the managers when the engine is another, has other drivers, labels or resources, or its host another name. */
  const describeAnew = async () => {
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
    ({ dataDir } = info);
    const description = nodeDescription(info);
    if (note(description)) output({ type: "description-changed", description });
  };
  const open = async () => {
    // Events first: what happens between them and the observation is seen by one of the two.
    const opened = await docker.watchEvents({
      onEvent: ({ containerId, end, isGone, isOfEngine }) => {
        if (containerId && end) observer.noteEnd(containerId, end);
        if (isGone) output({ type: "container-gone" });
        if (isOfEngine) isDescriptionDue = true;
        else if (containerId) observer.markStale(containerId);
        else observer.markNetworksStale();
        onEvent();
      },
      onEnd: () => {
        events = undefined;
        onEvent();
      },
    });
    try {
      await describeAnew();
    } catch (error) {
      opened.close();
      throw error;
    }
    events = opened;
    failures = 0;
    observer.markAllStale();
  };
  const close = () => {
    events?.close();
    events = undefined;
  };

  return {
    ready: async () => {
      if (!events) {
        await open();
        return true;
      }
      if (Math.abs(nowMs() - describedAtMs) >= DESCRIBE_PERIOD_MS) isDescriptionDue = true;
      if (isDescriptionDue) await describeAnew();
      return false;
    },
    platform: () => platform,
    dataDir: () => dataDir,
    describe: async () => {
      const description = nodeDescription(await docker.info());
      note(description);
      return description;
    },
    lost: () => {
      close();
      return backOffMs(failures++, RETRY_MS, RETRY_MS_MAX);
    },
    close,
  };
}
