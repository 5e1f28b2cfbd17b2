/**
 * Tracks the other hosts of this node's site (hosts with the same SITE_LABEL, which share a WAN link), and shares image
 * downloads with them (agent/features/images/site-cache/DESIGN.md). The image sharing code is loaded only if there is
 * such a host.
 */
import { rm } from "node:fs/promises";
import type { AssignmentsMessage, Peer } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";
import { reasonOf } from "../../../core/errors.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { SiteImages, SiteImagesDeps } from "../../features/images/site-cache/site-images.ts";
import type { ReconcilerInput, ReconcilerOutput } from "../../runtime/reconciler/protocol.ts";

export type Site = {
  /** Initializes the node ID and the list of cluster nodes from the data that the previous agent process stored. */
  start(nodeId: NodeId | undefined, peers: Iterable<Peer>): void;
  assign(message: Pick<AssignmentsMessage, "type" | "put" | "removed">): void;
  take(
    output: Extract<ReconcilerOutput, { type: "image-wanted" } | { type: "image-pulled" }>,
  ): void;
  end(): Promise<void>;
};

export function createSite(deps: SiteImagesDeps & { tell(input: ReconcilerInput): void }): Site {
  /** All nodes of the cluster, at any site, by their key in the node's assignments. */
  const peers = new Map<string, Peer>();
  let ownId: NodeId | undefined;
  let images: Promise<SiteImages> | undefined;
  const releases = new Map<number, () => Promise<void>>();

  const load = async () => {
    const { createSiteImages } = await import("../../features/images/site-cache/site-images.ts");
    return createSiteImages(deps);
  };
  const end = async () => {
    const ended = images;
    images = undefined;
    await (await ended)?.end();
  };
  /** Stops sharing images and deletes the cached layers, which no peer will request. */
  const clear = async () => {
    await end();
    if (images) return;
    await rm(deps.dir, { recursive: true, force: true }).catch((error: unknown) => {
      deps.log.warn(
        { err: reasonOf(error) },
        "Image sharing between nodes is now off on this host, but removing its cached image layers failed",
      );
    });
  };
  const updateSitePeers = () => {
    const self = [...peers.values()].find((peer) => peer.nodeId === ownId);
    const others = [...peers.values()].filter((peer) => peer !== self && peer.site === self?.site);
    const hasOthers = self !== undefined && others.length > 0;
    if (hasOthers || images) deps.tell({ type: "site", hasOthers });
    if (hasOthers) {
      images ??= load();
      images.then((loaded) => loaded.site(self, others)).catch(crash);
    } else clear().catch(crash);
  };

  const seed = async ({
    id,
    reference,
    auth,
  }: {
    id: number;
    reference: string;
    auth?: string;
  }) => {
    const request = { reference, ...(auth ? { auth } : {}) };
    const loaded = await images;
    const seeded = await loaded?.seed(request, () => deps.tell({ type: "image-answered", id }));
    const rateLimit = seeded?.rateLimit;
    if (seeded && rateLimit === undefined) releases.set(id, seeded.release);
    deps.tell({ type: "image-seeded", id, ...(rateLimit === undefined ? {} : { rateLimit }) });
  };

  return {
    start: (nodeId, storedPeers) => {
      ownId = nodeId;
      for (const peer of storedPeers) if (peer.site) peers.set(`peer/${peer.nodeId}`, peer);
      updateSitePeers();
    },
    assign: ({ type, put, removed }) => {
      const isComplete = type === "complete";
      let isChanged = isComplete && peers.size > 0;
      if (isComplete) peers.clear();
      for (const item of put) {
        if (item.kind === "settings" && ownId !== item.body.nodeId) {
          ownId = item.body.nodeId;
          isChanged ||= peers.size > 0;
        }
        if (item.kind !== "peer") continue;
        isChanged = peers.delete(item.key) || isChanged;
        if (!item.body.site) continue;
        peers.set(item.key, item.body);
        isChanged = true;
      }
      for (const key of removed) isChanged = peers.delete(key) || isChanged;
      if (isChanged) updateSitePeers();
    },
    take: (output) => {
      if (output.type === "image-wanted") {
        seed(output).catch(crash);
        return;
      }
      const release = releases.get(output.id);
      releases.delete(output.id);
      release?.().catch(crash);
    },
    end,
  };
}
