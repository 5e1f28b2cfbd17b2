/** Stored images: the real repair and collection over modelled files, and a checker that reads no record of a copy. */
import { makeCopies, planCopies } from "../../../agent/features/images/store/copy.ts";
import {
  createRepair,
  dropLostCopies,
  type RepairDeps,
} from "../../../agent/features/images/store/repair.ts";
import { type BlobHolder, LEASE_MS } from "../../../agent/features/images/store/store.ts";
import { unneededBlobs } from "../../../agent/specs/images/retention.ts";
import { ClusterError, refusal } from "../../../core/errors.ts";
import { blobsOf } from "../../../core/objects/image.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { chance, fail, type Host, pick, type Sim, type Steps } from "./types.ts";

const PERIOD_MS = 10_000;
/** The repair has examined a host that has been connected for this long. */
const AUDIT_MS = 30_000;

export type Images = ReturnType<typeof createImages>;

export function createImages(sim: Sim, applyEach: (actions: StoreAction[]) => void) {
  const { view } = sim;
  /** Each host's blobs, with the end of their leases. */
  const disks = new Map(sim.hosts.map((host) => [host, new Map<string, number>()]));
  const blobsOn = (host: Host) => disks.get(host) ?? fail("no such host");
  const losses: { host: Host; digests: string[]; atMs: number }[] = [];
  let full = new Set<Host>();
  let pushCount = 0;

  const holderOf = (nodeId: string): BlobHolder => {
    const reach = async () => {
      await Bun.sleep(sim.random.next() * 300);
      const host = sim.hosts.find(({ id }) => id === nodeId);
      if (!host?.session.isOpen) throw new ClusterError("unavailable", "the node is not connected");
      return host;
    };
    return {
      lacking: async (blobs) => {
        const stored = blobsOn(await reach());
        for (const { digest } of blobs)
          if (stored.has(digest)) stored.set(digest, sim.nowMs() + LEASE_MS);
        return blobs.flatMap(({ digest }) => (stored.has(digest) ? [] : digest));
      },
      read: async (digest) => {
        if (blobsOn(await reach()).has(digest)) return new Uint8Array(1);
        throw new ClusterError("not-found", "the node lacks the blob");
      },
      write: async ({ digest, size }) => {
        const host = await reach();
        if (full.has(host)) throw refusal("the disk is full");
        blobsOn(host).set(digest, sim.nowMs() + LEASE_MS);
        return { offset: size, isComplete: true };
      },
    };
  };
  const deps: RepairDeps = {
    selfId: "",
    holderOf,
    read: (read) => read(view),
    propose: async (actions) => applyEach(actions),
    refusals: new Map(),
    nowMs: () => sim.nowMs(),
    log: { info: () => sim.count("image repaired"), warn: () => {} },
  };

  /** Call when shoal gives up a host's blobs. It may rely on a copy whose loss it has had no time to find. */
  const discarded = (host: Host, digests: Iterable<string>, how: string) => {
    const needed = new Set(view.images().flatMap((it) => blobsOf(it).map(({ digest }) => digest)));
    const unnoticed = losses
      .filter(({ host: { session }, atMs }) => {
        return !session.isOpen || sim.nowMs() - Math.max(atMs, session.sinceMs) < AUDIT_MS;
      })
      .flatMap((it) => (view.node(it.host.id) ? it.digests : []));
    const others = sim.hosts.filter((it) => it !== host && view.node(it.id));
    for (const digest of digests) {
      const isKept = unnoticed.includes(digest) || others.some((it) => blobsOn(it).has(digest));
      if (needed.has(digest) && !isKept)
        sim.violation("last-image", `${how} has discarded the last copy of ${digest}`);
    }
  };
  const collect = (host: Host) => {
    const stored = blobsOn(host);
    const free = [...stored].flatMap(([digest, untilMs]) => (untilMs < sim.nowMs() ? digest : []));
    const unneeded = unneededBlobs(view, host.id, free);
    discarded(host, unneeded, `the collection on ${host.name}`);
    for (const digest of unneeded) stored.delete(digest);
  };
  const maintain = async () => {
    const repair = createRepair(deps);
    for (;;) {
      await Bun.sleep(PERIOD_MS);
      await repair();
      for (const host of sim.hosts) if (host.session.isOpen) collect(host);
    }
  };
  const push = async () => {
    const host = pick(sim, sim.hosts) ?? fail("no host");
    const id = `image-${++pushCount}`;
    const config = { digest: id, size: 1 };
    const base = { digest: "base", size: 1 };
    for (const blob of [config, base])
      await holderOf(host.id).write({ ...blob, at: 0, bytes: new Uint8Array(1) });
    const plan = planCopies(view, host.id, [config, base], new Set([id, base.digest]));
    const { copies } = await makeCopies({ selfId: host.id, holderOf }, plan);
    if (copies.length === 0 || copies.some((it) => !view.node(it))) fail("no copy was made");
    const fields = { tags: [id], repository: id, isKept: true, architecture: "amd64" };
    const object = { id, ...fields, config, layers: [base], copies, usedAtMs: sim.nowMs() };
    sim.propose([{ type: "create", table: "image", object }]);
  };

  const steps: Steps = {
    "push-image": [3, push],
    "images-lost": [
      1,
      () => {
        const host = pick(sim, sim.hosts) ?? fail("no host");
        losses.push({ host, digests: [...blobsOn(host).keys()], atMs: sim.nowMs() });
        blobsOn(host).clear();
      },
    ],
    "image-disks-full": [
      2,
      () => {
        full = new Set(sim.hosts.slice(0, -1).filter(() => chance(sim, 0.9)));
        setTimeout(() => full.clear(), sim.random.next() * 300_000);
      },
    ],
  };
  return {
    steps,
    maintain,
    refusals: deps.refusals,
    audit: () => dropLostCopies(deps),
    /** Call when a retirement has removed the node. */
    retired(nodeId: string): void {
      const recorded = view.images().filter(({ copies }) => copies.includes(nodeId));
      const digests = new Set(recorded.flatMap(blobsOf).map(({ digest }) => digest));
      for (const host of sim.hosts.filter(({ id }) => id === nodeId))
        discarded(host, digests.intersection(blobsOn(host)), `the retirement of ${host.name}`);
    },
  };
}
