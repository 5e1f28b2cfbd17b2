/** A cluster whose managers run different versions, with control over each host's version and over the leader. */
import { waitFor } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { get } from "../chaos/cluster-state.ts";

export type Version = {
  /** Display name. */
  name: string;
  binary: string;
};

export type MixedCluster = {
  lab: Lab;
  managers: readonly Host[];
  versionOf(host: Host): Version;
  /** Replaces the host's agent and waits until all managers are ready. */
  install(host: Host, version: Version): Promise<void>;
  leader(): Promise<Host>;
  /** Restarts the leader until a manager of this version is elected, and returns that manager. */
  electLeaderOf(version: Version): Promise<Host>;
};

/**
 * Managers of the first release reschedule a host's tasks after four missed heartbeats. With the default of 1 s, an
 * agent restart on a busy machine could take long enough to trigger that.
 */
const HEARTBEAT = "30s";
const HANDOVERS_MAX = 5;

// The subset of Docker's API types that this file reads.
type ApiNode = {
  Description: { Hostname: string };
  Status: { State: string };
  ManagerStatus?: { Leader?: boolean; Reachability: string };
};

/** Creates a new cluster with the CLI. Hosts first leave any cluster that they are in. */
export async function formCluster(options: {
  lab: Lab;
  version: Version;
  /** The first manager runs `swarm init`. */
  managers: readonly Host[];
  workers?: readonly Host[];
}): Promise<MixedCluster> {
  const { lab, version, managers, workers = [] } = options;
  const hosts = [...managers, ...workers];
  const versions = new Map(hosts.map((host) => [host, version]));
  await Promise.all(
    hosts.map(async (host) => {
      if (host.isAgentAlive()) await host.tryRun(["docker", "swarm", "leave", "--force"]);
      await replaceAgent(host, version);
    }),
  );
  const [first, ...rest] = managers;
  if (!first) throw new Error("A cluster needs at least one manager");
  await first.docker("swarm", "init");
  for (const host of rest) await join(host, first, "manager");
  for (const host of workers) await join(host, first, "worker");
  await waitManagers(managers);
  await first.docker("swarm", "update", "--dispatcher-heartbeat", HEARTBEAT);

  const versionOf = (host: Host) => versions.get(host) ?? version;
  const leader = () => waitManagers(managers);
  /** Restarts the leader once, so that one of `heirs` is likely, but not certain, to be elected. */
  const handOver = async (old: Host, heirs: readonly Host[]) => {
    // Raft elects a node with the longest log, so suspend the other candidates while one more entry is written.
    const others = managers.filter((host) => host !== old && !heirs.includes(host));
    const asleep = others.flatMap((host) => host.pid("agent") ?? []);
    for (const pid of asleep) process.kill(pid, "SIGSTOP");
    try {
      const name = `before-handover-${Date.now()}`;
      await old.run(["docker", "config", "create", name, "-"], { stdin: name });
      await old.killAgent("SIGTERM");
    } finally {
      for (const pid of asleep) process.kill(pid, "SIGCONT");
    }
    await old.startAgent();
  };
  const letLead = async (wanted: Version) => {
    for (let restarts = 0; restarts <= HANDOVERS_MAX; restarts++) {
      const now = await leader();
      if (versionOf(now) === wanted) return now;
      const heirs = managers.filter((host) => versionOf(host) === wanted);
      if (heirs.length === 0) break;
      await handOver(now, heirs);
    }
    throw new Error(`No manager running ${wanted.name} became the leader`);
  };
  return {
    lab,
    managers,
    versionOf,
    install: async (host, next) => {
      await replaceAgent(host, next);
      versions.set(host, next);
      await waitManagers(managers);
    },
    leader,
    electLeaderOf: letLead,
  };
}

/** Upgrades like install.sh: stops the agent with SIGTERM, replaces its binary and starts it. */
export async function replaceAgent(host: Host, version: Version): Promise<void> {
  if (host.isAgentAlive()) await host.killAgent("SIGTERM");
  await host.install(version.binary);
  await host.startAgent();
}

/** @throws {CommandError} with the CLI's output when the join fails. */
export async function join(host: Host, manager: Host, role: "manager" | "worker"): Promise<void> {
  const token = await manager.docker("swarm", "join-token", "-q", role);
  await host.docker("swarm", "join", "--token", token, `${manager.address}:2377`);
}

/** Waits until the managers agree that all are ready and reachable and on who leads. Returns the leader. */
export async function waitManagers(managers: readonly Host[]): Promise<Host> {
  let said = "";
  return waitFor(`${managers.length} ready managers`, async () => {
    const answers = await Promise.all(managers.map((host) => get<ApiNode[]>(host, "/nodes")));
    const leaders = answers.map((nodes) => {
      const ready = nodes.filter(
        ({ Status, ManagerStatus }) =>
          Status.State === "ready" && ManagerStatus?.Reachability === "reachable",
      );
      const leader = nodes.find(({ ManagerStatus }) => ManagerStatus?.Leader === true);
      return ready.length >= managers.length ? leader?.Description.Hostname : undefined;
    });
    said = leaders.map((name, index) => `${managers[index]?.name}: ${name}`).join(", ");
    const [name] = leaders;
    const leader = managers.find((host) => host.name === name);
    if (leader && leaders.every((other) => other === name)) return leader;
    throw new Error(`The managers report these leaders: ${said}`);
  });
}
