/**
 * Runs Nomad from conda-forge on lab hosts, with its Docker driver. The first host is a real server, whose Raft log is
 * on disk, and every host is a client. Timeouts keep their defaults.
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildArtifact } from "../../test/lab/support/apps/images.ts";
import { run, waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import { IMAGE } from "../lab/image.ts";
import type { Lab } from "../lab/lab.ts";
import { launch, makeControlGroup, untilReady } from "../lab/processes.ts";
import {
  commandOf,
  imageIdOf,
  jsonClient,
  type Service,
  type StartOrchestrator,
  UPDATE_PARALLELISM,
} from "./orchestrators.ts";
import { note } from "./rows.ts";

/**
 * Nomad creates cgroups at the root of each hierarchy, where they would outlive the lab. This script makes one of the
 * lab's cgroups look like the root. Arguments: the cgroup, then the command.
 */
const IN_OWN_CGROUP = `
set -e
for root in $(findmnt -n -l -o TARGET -t cgroup,cgroup2 | sort -u); do
  mkdir -p "$root/$0"
  mount --bind "$root/$0" "$root"
done
exec "$@"
`;

/** Nomad's API listens only on TCP inside the host. This relay offers it on a Unix socket, as the others do. */
const RELAY = `
const { connect, createServer } = require("node:net");
createServer((client) => {
  const nomad = connect({ host: "127.0.0.1", port: 4646, noDelay: true });
  client.on("error", () => nomad.destroy()).pipe(nomad).on("error", () => client.destroy()).pipe(client);
}).listen(process.argv[1]);
`;

type Node = {
  ID: string;
  Name: string;
  Status: string;
  Drivers?: { docker?: { Healthy: boolean } };
};
type Allocation = { ClientStatus: string; DesiredStatus: string; JobVersion: number };

/** Returns undefined, and notes the reason, if Nomad cannot be installed. */
export async function findNomad(): Promise<StartOrchestrator | undefined> {
  const { path, obstacle } = await buildArtifact("nomad");
  if (obstacle !== undefined) {
    note(`Nomad is skipped: ${obstacle}`);
    return undefined;
  }
  const version = await run([path, "version"], { env: { CHECKPOINT_DISABLE: "1" } });
  note(`Peer: ${version.split("\n")[0]}`);
  return (lab, hosts) => startNomad(path, lab, hosts);
}

async function startNomad(
  binary: string,
  lab: Lab,
  hosts: [Host, ...Host[]],
): ReturnType<StartOrchestrator> {
  const [server] = hosts;
  const socket = join(lab.dir, server.name, "nomad.sock");
  const call = jsonClient(socket, "/v1");
  await launchOn(lab, server, "relay", [process.execPath, "-e", RELAY, socket]);
  const nodeOf = async ({ name }: Host) =>
    (await call<Node[]>("GET", "/nodes")).find(
      ({ Name, Status, Drivers }) =>
        Name === name && Status === "ready" && Drivers?.docker?.Healthy,
    );
  for (const host of hosts) {
    // The first container makes the engine set up the controllers of the cgroup that Nomad uses as its root.
    await host.engine("run", "--rm", IMAGE, "true");
    const config = join(lab.dir, host.name, "nomad.hcl");
    writeFileSync(config, configOf(host, server));
    const { id, logPath } = await launchOn(lab, host, "nomad", [
      ..."env DOCKER_HOST=unix:///run/docker.sock unshare --mount sh -c".split(" "),
      IN_OWN_CGROUP,
      `${lab.name}-lab/${host.name}/containers`,
      binary,
      "agent",
      `-config=${config}`,
    ]);
    await untilReady(`Nomad on ${host.name}`, id, logPath, async () => Boolean(await nodeOf(host)));
  }
  const serverNode = await waitFor("Nomad's first client", () => nodeOf(server));
  const image = await imageIdOf(server);
  const submit = (service: Service) => call("POST", "/jobs", { Job: jobOf(service, image) });
  const versionOf = async (name: string) =>
    (await call<{ Version: number }>("GET", `/job/${name}`)).Version;
  return {
    create: submit,
    update: submit,
    isRunning: async ({ name, replicas }) => {
      const version = await versionOf(name);
      const running = (await call<Allocation[]>("GET", `/job/${name}/allocations`)).filter(
        ({ ClientStatus, DesiredStatus, JobVersion }) =>
          ClientStatus === "running" && DesiredStatus === "run" && JobVersion === version,
      );
      return running.length === replicas;
    },
    isUpdated: async ({ name }) => {
      type Deployment = { Status: string; JobVersion: number };
      const latest = await call<Deployment | null>("GET", `/job/${name}/deployment`);
      return latest?.Status === "successful" && latest.JobVersion === (await versionOf(name));
    },
    remove: ({ name }) => call("DELETE", `/job/${name}?purge=true`),
    collectGarbage: () => call("GET", "/client/gc"),
    setSchedulable: (isSchedulable) =>
      call("POST", `/node/${serverNode.ID}/eligibility`, {
        Eligibility: isSchedulable ? "eligible" : "ineligible",
      }),
  };
}

/** Starts a daemon in the host's cgroup, so that it ends with the host. */
async function launchOn(lab: Lab, host: Host, name: string, command: string[]) {
  const logPath = join(lab.dir, host.name, `${name}.log`);
  const id = await launch({
    command: host.enter(command),
    pidPath: join(lab.dir, host.name, `${name}.pid`),
    logPath,
    controlGroup: await makeControlGroup(`${lab.name}-lab/${host.name}/daemons`),
  });
  return { id, logPath };
}

/** The list of fingerprinters leaves out those that query cloud metadata services, Consul and Vault. */
const configOf = (host: Host, server: Host) => `
name = "${host.name}"
data_dir = "/var/lib/nomad"
disable_update_check = true
bind_addr = "${host.address}"
addresses { http = "127.0.0.1" }
advertise { http = "${host.address}" }
consul {
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}
server {
  enabled = ${host === server}
  bootstrap_expect = ${host === server ? 1 : 0}
}
client {
  enabled = true
  servers = ["${server.address}"]
  network_interface = "eth0"
  options = {
    "driver.allowlist" = "docker"
    "fingerprint.allowlist" = "arch,cgroup,cpu,host,memory,network,nomad,signal,storage"
  }
}
plugin "docker" {
  config {
    gc { image = false }
  }
}
`;

function jobOf(service: Service, image: string) {
  const { name, replicas, version, port } = service;
  const task = {
    Name: "main",
    Driver: "docker",
    Config: { image, entrypoint: commandOf(service), ports: port === undefined ? [] : ["http"] },
    Env: { VERSION: version },
    // With the default reservations, 60 tasks would not fit on two cores.
    Resources: { CPU: 20, MemoryMB: 64 },
    // Leave the logs to the engine, as the others do. Nomad's own collection starts two more processes per task.
    LogConfig: { Disabled: true, MaxFiles: 1, MaxFileSizeMB: 1 },
  };
  const group = {
    Name: "main",
    Count: replicas,
    // Nomad waits MinHealthyTime after every batch, whereas Swarm's monitoring period only delays the completion.
    Update: { MaxParallel: UPDATE_PARALLELISM, HealthCheck: "task_states", MinHealthyTime: 0 },
    EphemeralDisk: { SizeMB: 10 },
    Networks:
      port === undefined ? [] : [{ ReservedPorts: [{ Label: "http", Value: port, To: 80 }] }],
    Tasks: [task],
  };
  return { ID: name, Type: "service", TaskGroups: [group] };
}
