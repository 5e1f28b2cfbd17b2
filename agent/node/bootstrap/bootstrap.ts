/**
 * Automatic cluster bootstrap, which replaces manual init and join. Every host gets the same list of managers
 * (`--cluster-peers`) and the same shared secret (see DESIGN.md).
 *
 * While the host is in no cluster, this module listens on the manager port and polls the peers. Once the host is a
 * manager, its normal RPC server passes other hosts' polls to `Bootstrap.answer`. A marker file prevents a second
 * bootstrap, so a node that left or was removed does not rejoin.
 */
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import { hostname } from "node:os";
import { join } from "node:path";
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import type { Random } from "../../../core/random.ts";
import { writeAtomically } from "../../../net/pki/atomic-file.ts";
import { splitAddress } from "../../../net/rpc/client.ts";
import { within } from "../../../net/wait.ts";
import { splitList } from "../../../core/text.ts";
import { DEFAULT_RPC_PORT } from "../../platform/host/address.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { decideBootstrap, type BootstrapRole, ownReports } from "./decide.ts";
import { queryPeer, createBootstrapListener } from "./listener.ts";
import { type BootstrapKey, openRequest, peersDigestOf, sealResponse } from "./message.ts";
import { type LocalRequest, removeReplacedNode } from "./take-over.ts";

/** Marker file in the data directory, created when the host first becomes a cluster member. */
const MARKER_FILE = "formed";
const PEERS_MAX = 15;
/** Interval between polls of the peers. Jitter is added so that hosts do not poll in lockstep. */
const POLL_INTERVAL_MS = 1_000;
/** Initial back-off after a failed join or init. It doubles, because every attempt may create a node object. */
const BACKOFF_MS_MIN = 2_000;
const BACKOFF_MS_MAX = 300_000;

export type BootstrapOptions = {
  /** The managers' host names or IPv4 addresses. The first host in the list initializes the cluster. */
  peers: readonly string[];
  key: BootstrapKey;
  role: BootstrapRole;
  /** The address to advertise. @default the address that this host's entry in `peers` resolves to */
  advertiseAddr?: string;
  dataDir: string;
  log: Logger;
  random: Random;
};

/** The node operations that bootstrap needs. */
export type BootstrapNode = {
  init(request: { AdvertiseAddr?: string }): Promise<string>;
  join(request: {
    AdvertiseAddr?: string;
    RemoteAddrs: string[];
    JoinToken: string;
  }): Promise<void>;
  localNode(): { state: string; isManager: boolean; nodeId?: string };
};

export type Bootstrap = {
  /** Starts polling the peers. Automatic init or join happens only if this host has never been in a cluster. */
  start(node: BootstrapNode, request: LocalRequest): void;
  /**
   * Sends the cluster's join tokens in response to a bootstrapping host. Used on managers.
   * @throws {ClusterError} with code `unauthenticated` if the other host has a different secret.
   */
  answer(
    sealed: Uint8Array,
    tokens: () => Promise<{ manager: string; worker: string }>,
  ): Promise<Uint8Array>;
  /** Returns why bootstrap is waiting, or undefined if it is not. */
  waitReason(): string | undefined;
  /** Releases the manager port for an init or join. Resolves when the listener is closed. */
  releasePort(): Promise<void>;
  stop(): Promise<void>;
};

/**
 * Parses `--cluster-peers`.
 * @throws {ClusterError} with code `invalid-argument` if the list is invalid.
 */
export function parsePeers(text: string): string[] {
  const peers = splitList(text);
  if (peers.length === 0 || peers.length > PEERS_MAX) {
    throw new ClusterError(
      "invalid-argument",
      `Invalid --cluster-peers: got ${peers.length} peers; give 1 to ${PEERS_MAX}, separated by commas, and the same list on every host`,
    );
  }
  for (const peer of peers) {
    const { host, port } = splitAddress(peer);
    if (port === DEFAULT_RPC_PORT && isIP(host) !== 6) continue;
    throw new ClusterError(
      "invalid-argument",
      `Invalid peer "${peer}" in --cluster-peers: bootstrap uses IPv4 on port ${DEFAULT_RPC_PORT}; give only a host name or an IPv4 address`,
    );
  }
  if (new Set(peers).size === peers.length) return peers;
  throw new ClusterError(
    "invalid-argument",
    `Invalid --cluster-peers "${text}": a peer is listed twice`,
  );
}

/** Returns true if this host is or has been a cluster member. Such a host does not bootstrap again. */
export function wasInCluster(dataDir: string): boolean {
  return existsSync(join(dataDir, MARKER_FILE)) || existsSync(join(dataDir, "node.json"));
}

export function createBootstrap(options: BootstrapOptions): Bootstrap {
  const { peers, key, role, log } = options;
  const markerPath = join(options.dataDir, MARKER_FILE);
  const bootId = randomUUID();
  const peersDigest = peersDigestOf(peers);
  /** The entry of `peers` that is this host, once known. */
  let self: string | undefined;
  let failureCount = 0;
  let waitReason: string | undefined;
  let lastLogged = "";
  let isStopped = false;
  let timer: Timer | undefined;
  let running: Promise<void> = Promise.resolve();

  const wasMember = () => existsSync(markerPath);
  const listener = createBootstrapListener({
    key,
    random: options.random,
    answer: () => ({
      bootId,
      peersDigest,
      state: wasMember() ? "left" : "fresh",
      ...(self === undefined ? {} : { self }),
    }),
  });
  /** Opens or closes the listener for bootstrap requests. After `stop` has been called, the listener stays closed. */
  const setListening = (shouldListen: boolean) => listener.setListening(shouldListen && !isStopped);
  const writeMarker = () => {
    if (!wasMember()) writeAtomically(markerPath, "", 0o600);
  };
  const setWaitReason = (text: string | undefined) => {
    waitReason = text;
    if (text === undefined || text === lastLogged) return;
    lastLogged = text;
    log.info({ component: "bootstrap" }, text);
  };

  const pollPeers = async (node: BootstrapNode) => {
    await setListening(true);
    const reports = await Promise.all(
      peers.map((addr) => queryPeer(addr, key, { bootId, peersDigest })),
    );
    const decision = decideBootstrap({ bootId, peersDigest, role }, reports);
    self = ownReports({ bootId }, reports)[0]?.addr;
    if (isStopped) return;
    if (decision.type === "wait") {
      setWaitReason(`Automatic bootstrap is waiting: ${decision.why}`);
      return;
    }
    const advertised = options.advertiseAddr ?? (await advertiseAddressOf(decision.self));
    const advertise = advertised === undefined ? {} : { AdvertiseAddr: advertised };
    failureCount += 1;
    if (decision.type === "found") {
      await rejectAmbiguousName(decision.self);
      await node.init(advertise);
      log.info(
        { component: "bootstrap", peers },
        "Initialized a new cluster, because all hosts in --cluster-peers responded and none is in a cluster yet",
      );
    } else {
      await node.join({ ...advertise, RemoteAddrs: decision.addrs, JoinToken: decision.token });
    }
    failureCount = 0;
  };

  /**
   * Runs `step`. If it throws a ClusterError, records the error as the reason for waiting. The next poll retries the
   * step.
   */
  const tryStep = async (failureText: string, step: () => Promise<void>) => {
    try {
      await step();
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      setWaitReason(`Automatic bootstrap ${failureText}: ${error.message}`);
    }
  };

  const run = async (node: BootstrapNode, request: LocalRequest) => {
    const { state, isManager } = node.localNode();
    if (state === "inactive" && !wasMember()) {
      await tryStep("failed and will retry", () => pollPeers(node));
      // The node has an ID even if its join is still running in the background.
      const { nodeId, isManager: joinedAsManager } = node.localNode();
      if (nodeId === undefined) return;
      writeMarker();
      if (joinedAsManager)
        await removeReplacedNode(request, nodeId, { isStopped: () => isStopped, log });
    } else if (state === "inactive") {
      // Keep listening after leaving a cluster, because bootstrapping peers wait for a response from every host.
      setWaitReason(undefined);
      await tryStep("cannot tell its peers that this host has left its cluster", () =>
        setListening(true),
      );
    } else {
      await setListening(false);
      setWaitReason(undefined);
      if (state === "active" || isManager) writeMarker();
    }
  };

  return {
    start: (node, request) => {
      const poll = () => {
        running = run(node, request)
          .catch((error: unknown) => {
            const text = error instanceof Error ? (error.stack ?? error.message) : String(error);
            log.error(
              { component: "bootstrap", err: text },
              "Unexpected error in automatic bootstrap",
            );
          })
          .then(() => {
            if (isStopped) return;
            const delayMs =
              failureCount === 0
                ? POLL_INTERVAL_MS
                : backOffMs(failureCount, BACKOFF_MS_MIN, BACKOFF_MS_MAX);
            timer = setTimeout(poll, delayMs * (0.75 + Math.random() / 2));
          });
      };
      poll();
    },
    answer: async (sealed, tokens) => {
      const { number } = openRequest(key, sealed);
      const answer = { number, bootId, peersDigest, tokens: await tokens() };
      return sealResponse(key, { ...answer, state: "member" });
    },
    waitReason: () => waitReason,
    releasePort: () => setListening(false),
    stop: async () => {
      isStopped = true;
      clearTimeout(timer);
      await setListening(false);
      // Do not wait long for a join in progress; stopping the node aborts it.
      await within(running, POLL_INTERVAL_MS);
    },
  };
}

/**
 * Resolves a peer's name to the IP address to advertise, because other hosts may be unable to resolve the name. Returns
 * undefined if the name resolves to a loopback address, as a host's own name does on Debian. Init and join then fall
 * back to the host's only address.
 */
async function advertiseAddressOf(peer: string | undefined): Promise<string | undefined> {
  if (peer === undefined) return undefined;
  const { host, port } = splitAddress(peer);
  const [address] = await resolveHost(host);
  return address === undefined || isLoopback(address) ? undefined : `${address}:${port}`;
}

/**
 * Checks that the first peer's name identifies exactly one host. The first peer initializes the cluster, so several
 * hosts with that name would each create a separate cluster.
 * @throws {ClusterError} with code `failed-precondition` if the check fails.
 */
async function rejectAmbiguousName(firstPeer: string): Promise<void> {
  const { host } = splitAddress(firstPeer);
  const addresses = await resolveHost(host);
  const ambiguityError = (reason: string) =>
    new ClusterError(
      "failed-precondition",
      `Cannot initialize the cluster: the first entry of --cluster-peers (${firstPeer}) ${reason}. Use a name or IP address that belongs to exactly one host`,
    );
  if (addresses.length > 1) throw ambiguityError(`resolves to ${addresses.join(" and ")}`);
  const [shortHostname = ""] = hostname().split(".");
  const isOwnName = host.split(".")[0] === shortHostname;
  if (addresses.some(isLoopback) && !isOwnName)
    throw ambiguityError("is a loopback address, which every host has");
}

/**
 * Resolves a host name to its IPv4 addresses.
 * @throws {ClusterError} with code `unavailable` if the lookup fails.
 */
async function resolveHost(host: string): Promise<string[]> {
  if (isIP(host) !== 0) return [host];
  try {
    const records = await lookup(host, { family: 4, all: true });
    return [...new Set(records.map(({ address }) => address))];
  } catch (cause) {
    const text = reasonOf(cause);
    throw new ClusterError(
      "unavailable",
      `Cannot look up ${host} (from --cluster-peers) in DNS: ${text}`,
      { cause },
    );
  }
}

const isLoopback = (address: string) => address.startsWith("127.");
