/**
 * The faults of a chaos run. Each fault breaks something real and then restores only what an operator or init system
 * would, such as restarting a process or reconnecting a cable. The mesh must repair the rest. Each fault also records
 * the time window in which requests may fail (see verdict.ts).
 */
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { scaledForLoad } from "../../../fixtures/pace.ts";
import { type ClusterState, isLive, readCluster, type TaskState } from "./cluster-state.ts";
import { createTurn, SERVICES, TURN } from "./services.ts";
import type { Ownership, Window } from "./verdict.ts";

/** Recovery deadlines: requests must succeed again this long after each kind of fault. */
const AFTER_CONTAINER_MS = 2_000;
const AFTER_HOST_MS = 10_000;
/** The mesh checks its rules and sysctls every 5 s, and then needs time to repair them. */
const AFTER_RULES_MS = 7_000;
const AFTER_DEVICE_MS = 2_000;
const AFTER_START_MS = 2_000;
/** The longest time that a service may be without running tasks before this counts as a violation. */
const NO_TASK_MS_MAX = 30_000;
const POLL_MS = 100;
/** An agent outage longer than this can mark the node down: heartbeats time out after 2 s, and startup takes 1 s. */
const NODE_DOWN_MS = 1_000;
/** Scaling, an update or a drain completes within this time if no fault interferes. */
const CHANGE_MS = 12_000;

export type Chaos = {
  lab: Lab;
  /** A directory that is mounted into all containers. */
  workDir: string;
  random: () => number;
  windows: Window[];
  owners: Map<string, Ownership[]>;
  /** Returns the current name of the `turn` service, which is repeatedly recreated as turn1, turn2 and so on. */
  turnName: () => string;
  /** Sets the DNS name under which containers request the `turn` service. undefined pauses those requests. */
  setTurnTarget(name: string | undefined): Promise<void>;
  note(line: string): void;
  violate(text: string): void;
  /** Hosts that are powered off, partitioned, or whose agent is down. */
  unavailableHosts: Set<Host>;
  agentFlags: string[];
  /** Returns this host's overrides of the lab's daemon.json. */
  engineConfig(host: Host): Record<string, unknown>;
  /** Background checks that must finish before the cluster is verified. */
  watches: Set<Promise<void>>;
};

export type Fault = (chaos: Chaos) => Promise<string>;

function pick<T>(list: readonly T[], random: () => number): T {
  const found = list[Math.floor(random() * list.length)];
  if (found === undefined) throw new Error("Cannot pick from an empty list");
  return found;
}
const between = (chaos: Chaos, fromMs: number, toMs: number) =>
  Math.round(fromMs + chaos.random() * (toMs - fromMs));

/** Reads the cluster state from any available manager, with retries. */
export async function cluster(
  chaos: Pick<Chaos, "lab" | "unavailableHosts">,
): Promise<ClusterState> {
  let last: unknown;
  for (let turn = 0; turn < 20; turn++) {
    for (const host of chaos.lab.hosts.slice(0, 3)) {
      if (chaos.unavailableHosts.has(host)) continue;
      try {
        return await readCluster(host);
      } catch (error) {
        last = error;
      }
    }
    await Bun.sleep(500);
  }
  throw new Error("No manager responds", { cause: last });
}

/** Runs a docker command on an available manager. Retries, because the leader may be changing. */
async function docker(chaos: Chaos, line: string): Promise<void> {
  let last: unknown;
  for (let turn = 0; turn < 20; turn++) {
    const host = chaos.lab.hosts
      .slice(0, 3)
      .find((candidate) => !chaos.unavailableHosts.has(candidate));
    try {
      await host?.docker(...line.split(" "));
      return;
    } catch (error) {
      // The previous attempt may have succeeded even though its response was lost.
      if (turn > 0 && /not found|already exists|in use by/.test(String(error))) return;
      last = error;
      await Bun.sleep(500);
    }
  }
  throw new Error(`Cannot "${line}"`, { cause: last });
}

function open(
  chaos: Chaos,
  fault: string,
  reach: Partial<Pick<Window, "hosts" | "services" | "lookupHosts" | "isChange">>,
): { closeIn(ms: number): void } {
  const window: Window = {
    fault,
    fromMs: Date.now(),
    toMs: Number.POSITIVE_INFINITY,
    hosts: [],
    services: [],
    lookupHosts: [],
    ...reach,
  };
  chaos.windows.push(window);
  return { closeIn: (ms) => void (window.toMs = Date.now() + scaledForLoad(ms)) };
}

/** Returns the names under which streams refer to a service. */
const namesOf = (service: string) => (/^turn\d+$/.test(service) ? [TURN, service] : [service]);
const servicesOn = (state: ClusterState, host: Host) => [
  ...new Set(
    state.tasks
      .filter((task) => task.host === host.name && isLive(task))
      .flatMap(({ service }) => namesOf(service)),
  ),
];
const isUp = (task: TaskState) => task.state === "running" && task.desired === "running";

/** Opens a failure window for the single-replica service `solo`, and closes it once a replacement task is running. */
function watchSolo(
  chaos: Chaos,
  fault: string,
  knownIds: string[],
  afterMs = AFTER_START_MS,
): void {
  const window = open(chaos, fault, { services: ["solo"] });
  const watch = (async () => {
    const beganMs = Date.now();
    for (;;) {
      const state = await cluster(chaos);
      const fresh = state.tasks.some(
        (task) =>
          task.service === "solo" &&
          isUp(task) &&
          !knownIds.includes(task.id) &&
          ![...chaos.unavailableHosts].some((host) => host.name === task.host),
      );
      if (fresh) break;
      if (Date.now() - beganMs > scaledForLoad(NO_TASK_MS_MAX)) {
        const seen = state.tasks.filter(({ service }) => service === "solo");
        chaos.violate(
          `${fault}: solo does not run ${NO_TASK_MS_MAX} ms later: ${seen.map((task) => `${task.id} ${task.host} ${task.state}/${task.desired}`).join(", ")}`,
        );
        break;
      }
      await Bun.sleep(POLL_MS);
    }
    window.closeIn(afterMs);
  })().catch((error: unknown) => chaos.violate(`${fault}: ${String(error)}`));
  chaos.watches.add(watch);
  void watch.finally(() => chaos.watches.delete(watch));
}
const hasSolo = (state: ClusterState, host: Host) =>
  state.tasks.some((task) => task.service === "solo" && task.host === host.name && isUp(task));
const soloIds = (state: ClusterState) =>
  state.tasks.filter(({ service }) => service === "solo").map(({ id }) => id);

// ---- processes ------------------------------------------------------------------------------------

export const killContainer: Fault = async (chaos) => {
  const state = await cluster(chaos);
  const names = SERVICES.map((name) => (name === TURN ? chaos.turnName() : name));
  const candidates = state.tasks.filter(
    (task) => names.includes(task.service) && isUp(task) && task.containerId !== "",
  );
  const task = pick(candidates, chaos.random);
  const host = chaos.lab.hosts.find(({ name }) => name === task.host);
  if (!host) throw new Error(`No host ${task.host}`);
  const isByEngine = chaos.random() < 0.5;
  if (task.service === "solo") watchSolo(chaos, "container", soloIds(state));
  const window = open(chaos, "container", { services: namesOf(task.service) });
  if (isByEngine) await host.engine("kill", task.containerId);
  else {
    const pid = await host.engine("inspect", "-f", "{{.State.Pid}}", task.containerId);
    process.kill(Number(pid), "SIGKILL");
  }
  window.closeIn(AFTER_CONTAINER_MS);
  return `${isByEngine ? "docker kill" : "kill -9"} of a task of ${task.service} on ${host.name}`;
};

export const killAgent: Fault = async (chaos) => {
  const host = pick(chaos.lab.hosts, chaos.random);
  const downMs = between(chaos, 300, 4_000);
  const state = await cluster(chaos);
  // Traffic continues without the agent, but DNS does not, because the agent serves it.
  const window = open(chaos, "agent", { lookupHosts: [host.name] });
  // In a long outage the managers mark the node down and reschedule its tasks.
  if (downMs > NODE_DOWN_MS) {
    const reach = { services: servicesOn(state, host), hosts: [host.name] };
    open(chaos, "agent, for long", reach).closeIn(downMs + AFTER_HOST_MS);
    if (hasSolo(state, host)) watchSolo(chaos, "agent, for long", [], AFTER_HOST_MS);
  }
  chaos.unavailableHosts.add(host);
  await host.killAgent("SIGKILL");
  await Bun.sleep(downMs);
  await host.startAgent(chaos.agentFlags);
  chaos.unavailableHosts.delete(host);
  window.closeIn(AFTER_START_MS);
  return `agent on ${host.name} killed, restarted ${downMs} ms later`;
};

export const killEngine: Fault = async (chaos) => {
  const host = pick(chaos.lab.hosts, chaos.random);
  const isLiveRestore = chaos.engineConfig(host)["live-restore"] !== false;
  const state = await cluster(chaos);
  const downMs = between(chaos, 300, 4_000);
  const kind = isLiveRestore ? "engine" : "engine, no live-restore";
  const names = open(chaos, kind, { lookupHosts: [host.name] });
  // Without live-restore, the containers die with the engine.
  const services = servicesOn(state, host);
  const window = isLiveRestore ? undefined : open(chaos, kind, { services, hosts: [host.name] });
  if (!isLiveRestore && hasSolo(state, host)) watchSolo(chaos, kind, soloIds(state));
  await host.killDockerd();
  await Bun.sleep(downMs);
  await host.startDockerd(chaos.engineConfig(host));
  names.closeIn(AFTER_START_MS);
  window?.closeIn(AFTER_HOST_MS);
  return `engine of ${host.name} killed${isLiveRestore ? "" : " with its containers"}, started ${downMs} ms later`;
};

// ---- hosts ----------------------------------------------------------------------------------------

export const cutPower: Fault = async (chaos) => {
  const host = pick(chaos.lab.hosts, chaos.random);
  const state = await cluster(chaos);
  const downMs = between(chaos, 1_000, 15_000);
  const through = open(chaos, "power", { hosts: [host.name], lookupHosts: [host.name] });
  const others = open(chaos, "power", { services: servicesOn(state, host) });
  if (hasSolo(state, host)) watchSolo(chaos, "power", soloIds(state));
  chaos.unavailableHosts.add(host);
  await host.powerOff();
  others.closeIn(AFTER_HOST_MS);
  await Bun.sleep(downMs);
  await host.powerOn();
  await host.startDockerd(chaos.engineConfig(host));
  await host.startAgent(chaos.agentFlags);
  chaos.unavailableHosts.delete(host);
  through.closeIn(AFTER_HOST_MS);
  return `power cut on ${host.name}, restored ${downMs} ms later`;
};

export const cutNetwork: Fault = async (chaos) => {
  const host = pick(chaos.lab.hosts, chaos.random);
  const state = await cluster(chaos);
  const downMs = between(chaos, 1_000, 20_000);
  const through = open(chaos, "network", { hosts: [host.name], lookupHosts: [host.name] });
  const others = open(chaos, "network", { services: servicesOn(state, host) });
  chaos.unavailableHosts.add(host);
  await host.cutOff();
  // Pass no known task IDs, because the same task may be running again after the partition.
  if (hasSolo(state, host)) watchSolo(chaos, "network", [], AFTER_HOST_MS);
  others.closeIn(AFTER_HOST_MS);
  await Bun.sleep(downMs);
  await host.reconnect();
  chaos.unavailableHosts.delete(host);
  through.closeIn(AFTER_HOST_MS);
  // After reconnecting, the host's tasks may briefly run alongside their replacements, and either copy may be stopped.
  open(chaos, "network", { services: servicesOn(state, host) }).closeIn(AFTER_CONTAINER_MS);
  return `${host.name} disconnected for ${downMs} ms`;
};

// ---- kernel state -----------------------------------------------------------------------------------

const breakKernel =
  (
    fault: string,
    afterMs: number,
    commands: (chaos: Chaos, host: Host) => Promise<string[]>,
  ): Fault =>
  async (chaos) => {
    const host = pick(chaos.lab.hosts, chaos.random);
    const state = await cluster(chaos);
    const command = await commands(chaos, host);
    const window = open(chaos, fault, {
      hosts: [host.name],
      services: servicesOn(state, host),
      lookupHosts: [host.name],
    });
    await host.run(command);
    window.closeIn(afterMs);
    return `"${command.join(" ")}" on ${host.name}`;
  };

export const flushNft = breakKernel("nft flush", AFTER_RULES_MS, async () => [
  "nft",
  "flush",
  "ruleset",
]);
export const flushIptables = breakKernel("iptables -F", AFTER_RULES_MS, async (chaos) => {
  const table = pick(["filter", "nat"], chaos.random);
  return ["iptables", "-w", "-t", table, "-F"];
});
export const deleteDevice = breakKernel("vxlan deleted", AFTER_DEVICE_MS, async () => [
  "ip",
  "link",
  "del",
  "shmesh",
]);
export const changeSysctl = breakKernel("sysctl", AFTER_RULES_MS, async (chaos, host) => {
  const devices = await host.run(["sh", "-c", "ls /proc/sys/net/ipv4/conf"]);
  const bridges = devices.split("\n").filter((name) => /^sh[0-9a-f]{8}$|^shmesh$/.test(name));
  if (bridges.length === 0) return ["true"];
  const bridge = pick(bridges, chaos.random);
  const change = pick(
    [
      `net.ipv4.conf.${bridge}.proxy_arp=0`,
      `net.ipv4.conf.${bridge}.rp_filter=1`,
      `net.ipv4.conf.${bridge}.route_localnet=0`,
      `net.ipv4.conf.${bridge}.forwarding=0`,
      ...(bridge === "shmesh" ? [] : ["nf_call_iptables"]),
    ],
    chaos.random,
  );
  const unfilter = ["ip", "link", "set", "dev", bridge, "type", "bridge", "nf_call_iptables", "0"];
  return change === "nf_call_iptables" ? unfilter : ["sysctl", "-q", "-w", change];
});

// ---- operator actions -------------------------------------------------------------------------------

/** Scales a service. Its window is marked `isChange`, so on its own it excuses no failed request. */
export const scale: Fault = async (chaos) => {
  const name = pick(["web", "rr", "dgram"], chaos.random);
  const count = between(chaos, 2, 6);
  open(chaos, "scale", { services: [name], isChange: true }).closeIn(CHANGE_MS);
  await docker(chaos, `service scale -d ${name}=${count}`);
  return `${name} scaled to ${count}`;
};

let updateCount = 0;
export const update: Fault = async (chaos) => {
  const name = pick(["web", "rr", "dgram", "every", "solo"], chaos.random);
  // The global service always updates stop-first, to keep one task per node. Stop-first interrupts `solo`.
  const order = name === "every" || chaos.random() < 0.5 ? "stop-first" : "start-first";
  if (name === "solo" && order === "stop-first") {
    watchSolo(chaos, "update of solo", soloIds(await cluster(chaos)));
  }
  updateCount += 1;
  open(chaos, "update", { services: [name], isChange: true }).closeIn(CHANGE_MS);
  await docker(
    chaos,
    `service update -d --update-order ${order} --env-add TURN=${updateCount} ${name}`,
  );
  return `${name} updated, ${order}`;
};

/** Removes the `turn` service and recreates it under the next name, reusing its ports and addresses. */
export const recreateService: Fault = async (chaos) => {
  const old = chaos.turnName();
  const next = `turn${Number(old.slice(TURN.length)) + 1}`;
  await chaos.setTurnTarget(undefined);
  const window = open(chaos, "made again", { services: [TURN, next] });
  await docker(chaos, `service rm ${old}`);
  const owned = chaos.owners.get(TURN) ?? [];
  chaos.owners.set(TURN, owned);
  const last = owned.at(-1);
  if (last) last.toMs = Date.now();
  owned.push({ identity: next, fromMs: Date.now(), toMs: Number.POSITIVE_INFINITY });
  await createOn(chaos, next);
  const beganMs = Date.now();
  for (;;) {
    const state = await cluster(chaos);
    if (state.tasks.filter((task) => task.service === next && isUp(task)).length === 2) break;
    if (Date.now() - beganMs > scaledForLoad(NO_TASK_MS_MAX)) {
      const seen = state.tasks.filter(({ service }) => service === next);
      chaos.violate(
        `${next} is not running ${NO_TASK_MS_MAX} ms after its creation: ${seen.map((task) => `${task.id} ${task.host} ${task.state}/${task.desired}`).join(", ")}`,
      );
      break;
    }
    await Bun.sleep(POLL_MS);
  }
  window.closeIn(AFTER_START_MS);
  await Bun.sleep(AFTER_START_MS);
  await chaos.setTurnTarget(next);
  return `${old} removed, ${next} created and running in ${Date.now() - AFTER_START_MS - beganMs} ms`;
};

async function createOn(chaos: Chaos, name: string): Promise<void> {
  let last: unknown;
  for (let turn = 0; turn < 20; turn++) {
    const host = chaos.lab.hosts
      .slice(0, 3)
      .find((candidate) => !chaos.unavailableHosts.has(candidate));
    try {
      if (host) await createTurn(host, name, chaos.workDir);
      return;
    } catch (error) {
      if (turn > 0 && /already exists/.test(String(error))) return;
      last = error;
      await Bun.sleep(500);
    }
  }
  throw new Error(`Cannot create ${name}`, { cause: last });
}

export const drain: Fault = async (chaos) => {
  const host = pick(chaos.lab.hosts, chaos.random);
  const state = await cluster(chaos);
  if (hasSolo(state, host)) watchSolo(chaos, "drain", soloIds(state));
  const services = servicesOn(state, host);
  open(chaos, "drain", { services, isChange: true }).closeIn(CHANGE_MS);
  await docker(chaos, `node update --availability drain ${host.name}`);
  await Bun.sleep(between(chaos, 2_000, 8_000));
  await docker(chaos, `node update --availability active ${host.name}`);
  return `${host.name} drained and reactivated`;
};
