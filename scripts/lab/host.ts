/**
 * One lab host: a set of namespaces, kept alive by a holder process, in which an engine and an agent run.
 *
 * A host has its own network (fabric.ts), hostname and mounts, so programs can use their default paths: /run
 * (docker.sock, shoal/docker.sock, xtables.lock), /var/lib (docker, shoal), /etc (an overlay that keeps writes inside
 * the lab) and /sys (which shows the host's links). It shares PIDs and cgroups with the machine; its containers run
 * under the lab's cgroup (processes.ts).
 *
 * A host does not depend on the process that created it. All its state is in the lab's directory.
 */
import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import {
  type CommandOptions,
  type CommandResult,
  CommandError,
  run,
  tryRun,
  waitFor,
} from "./command.ts";
import {
  dropHost,
  hostAddress,
  LAB_SUBNET,
  namespacePath,
  remakeHost,
  replugHost,
  setHostAddress,
  setHostLink,
} from "./fabric.ts";
import {
  clearControlGroup,
  end,
  isAlive,
  launch,
  makeControlGroup,
  type ProcessId,
  readProcessId,
  signal,
  untilReady,
} from "./processes.ts";

/** The properties of a lab that its hosts need. */
export type LabPlace = {
  /** The prefix of the lab's namespace and cgroup names. */
  name: string;
  dir: string;
  hostCount: number;
};

export type HostOptions = CommandOptions & {
  /** Points DOCKER_HOST at the engine's socket instead of the agent's. @default false */
  engine?: boolean;
};

export type Host = {
  index: number;
  /** Host name, h1 … hN. */
  name: string;
  /** The current address; `setAddress` and `moveBehindNat` change it. */
  readonly address: string;
  /** The paths of the agent's and the engine's sockets, usable from outside the host. */
  agentSocket(): string;
  engineSocket(): string;
  /** Returns a command line that runs `command` inside the host. */
  enter(command: readonly string[], options?: HostOptions): string[];
  /** Runs a command inside the host and returns its trimmed standard output. @throws {CommandError} */
  run(command: readonly string[], options?: HostOptions): Promise<string>;
  tryRun(command: readonly string[], options?: HostOptions): Promise<CommandResult>;
  /** Runs the docker CLI against the agent's socket. @throws {CommandError} */
  docker(...args: string[]): Promise<string>;
  /** Runs the docker CLI against the engine's socket. @throws {CommandError} */
  engine(...args: string[]): Promise<string>;
  startHolder(): Promise<void>;
  /** `config` extends daemon.json and `env` extends dockerd's environment. Both apply to this start only. */
  startDockerd(config?: Record<string, unknown>, env?: Record<string, string>): Promise<void>;
  /**
   * Replaces the engine's binaries as a package upgrade does: data is kept and containers keep running. A running
   * engine is stopped first and restarted afterwards. `dir` comes from scripts/engine.sh; undefined selects the
   * machine's own engine.
   */
  exchangeEngine(dir: string | undefined): Promise<void>;
  /** Stops dockerd with SIGTERM. Containers keep running. */
  stopDockerd(): Promise<void>;
  /** Simulates a crash with SIGKILL. The engine's containerd is its child here and exits too. */
  killDockerd(): Promise<void>;
  /** Installs another agent binary, as install.sh does. It takes effect at the next start. */
  install(binary: string): Promise<void>;
  /** Starts `shoal agent` with `extraArgs` and waits until its socket responds. */
  startAgent(extraArgs?: readonly string[]): Promise<void>;
  /**
   * Offsets the agent's clock from the machine's, in libfaketime's notation ("-1d", "+800d"). The first call takes
   * effect at the agent's next start, and later calls within a second.
   */
  setClock(offset: string): void;
  /** Signals the agent, with SIGTERM by default, and waits for it to exit. */
  killAgent(signalName?: NodeJS.Signals): Promise<void>;
  isAgentAlive(): boolean;
  isDockerdAlive(): boolean;
  isHolderAlive(): boolean;
  pid(what: "holder" | "dockerd" | "agent"): number | undefined;
  agentLog(): string;
  engineLog(): string;
  /** Unplugs the host's network cable. `reconnect` plugs it in again. */
  cutOff(): Promise<void>;
  reconnect(): Promise<void>;
  /** Changes the host's address, as a DHCP server might. The new address survives `powerOff`. */
  setAddress(address: string): Promise<void>;
  /** Moves the host behind the NAT router that `Lab.startNat` created. */
  moveBehindNat(): Promise<void>;
  /** Moves the host into the private network that `Lab.startCloud` created. */
  moveToCloud(): Promise<void>;
  /** Simulates a power failure: all processes and kernel state are lost, and the disk is kept. */
  powerOff(): Promise<void>;
  /** Boots the host with its old disk. The caller starts the engine and the agent. */
  powerOn(): Promise<void>;
};

/** Overlays /usr in the host's mount namespace with the directory "$engine". An empty value removes the overlay. */
const LAY_ENGINE = `
while [ "$(findmnt -n -o SOURCE /usr | tail -n 1)" = shoal-engine ]; do umount -l /usr; done
if [ -n "$engine" ]; then mount -t overlay -o "lowerdir=$engine/usr:/usr" shoal-engine /usr; fi
`;

// Runs in the host's new namespaces. Arguments: hostname, host directory, contents of /etc/hosts, engine directory.
const HOLD = `
set -e
name=$1 dir=$2 engine=$4
${LAY_ENGINE}
# The copied mounts would keep other labs' network namespaces alive.
if [ -d /run/netns ]; then umount -R -l /run/netns 2>/dev/null || true; fi
hostname "$name"
mount -t tmpfs -o mode=755,size=64m shoal-lab /run
mkdir -p /run/lock /run/shm /run/netns
mount --bind "$dir/var-lib" /var/lib
if mount -t overlay -o "lowerdir=/etc,upperdir=$dir/etc,workdir=$dir/etc-work" shoal-lab /etc 2>/dev/null; then
  # Removes key.json, the engine's identity, which must differ between hosts.
  rm -rf /etc/docker
  mkdir -p /etc/docker
  rm -f /etc/hosts /etc/resolv.conf
  printf '%s' "$3" > /etc/hosts
  # Unless a test starts a DNS server there, lookups of external names fail at once.
  echo "nameserver 192.168.77.254" > /etc/resolv.conf
  echo "$name" > /etc/hostname
fi
# A new sysfs shows this host's links. The machine's cgroup mounts are moved back under it.
if [ -d /sys/fs/cgroup ]; then
  mount --rbind /sys/fs/cgroup "$dir/cgroup"
  mount -t sysfs sysfs /sys
  mount --rbind "$dir/cgroup" /sys/fs/cgroup
  umount -R -l "$dir/cgroup"
fi
touch "$dir/holder.ready"
exec sleep infinity
`;

/** Drops the caller's environment, in particular the BUN_* variables, which change how the agent binary behaves. */
function cleanEnvironment(binPath: string): string[] {
  const path = `${binPath}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin`;
  return ["env", "-i", `PATH=${path}`, "HOME=/root", "LANG=C.UTF-8", "TERM=dumb"];
}

/** Returns the path of Debian's libfaketime, or undefined if it is not installed. */
export function findFaketime(): string | undefined {
  return [
    ...new Bun.Glob("*/faketime/libfaketime.so.1").scanSync({ cwd: "/usr/lib", absolute: true }),
  ][0];
}

/** Fakes only the wall clock. The monotonic clock is unaffected, as on a real host whose time is set. */
function clockEnvironment(clockPath: string): string[] {
  const library = findFaketime();
  if (library === undefined) throw new Error("Cannot set a clock: install libfaketime");
  return [
    `LD_PRELOAD=${library}`,
    `FAKETIME_TIMESTAMP_FILE=${clockPath}`,
    "FAKETIME_CACHE_DURATION=1",
    "FAKETIME_DONT_FAKE_MONOTONIC=1",
  ];
}

export function makeHost(lab: LabPlace, index: number): Host {
  const name = `h${index}`;
  const dir = join(lab.dir, name);
  const pathOf = (what: string) => join(dir, `${what}.pid`);
  const process_ = (what: string): ProcessId | undefined => readProcessId(pathOf(what));
  const groupName = `${lab.name}-lab/${name}`;
  const enginePath = join(dir, "engine");
  const clockPath = join(dir, "clock");
  // The host's own binary takes precedence over the lab's.
  const binDirs = [join(dir, "bin"), join(lab.dir, "bin")];
  const binPath = binDirs.join(":");

  const holder = (): ProcessId => {
    const id = process_("holder");
    if (!isAlive(id)) throw new Error(`Host ${name} of lab "${lab.name}" is not up`);
    return id;
  };
  const rootPath = (path: string) => `/proc/${holder().pid}/root${path}`;
  const enterPlain = (command: readonly string[]) => [
    "nsenter",
    "-t",
    String(holder().pid),
    "-m",
    "-u",
    "-n",
    "--",
    ...command,
  ];
  const enter = (command: readonly string[], options: HostOptions = {}) => {
    const socket = options.engine === true ? "/run/docker.sock" : "/run/shoal/docker.sock";
    return enterPlain([
      "env",
      "-u",
      "BUN_OPTIONS",
      "-u",
      "BUN_BE_BUN",
      "-u",
      "DOCKER_CONTEXT",
      `DOCKER_HOST=unix://${socket}`,
      `DOCKER_CONFIG=${join(dir, "docker-config")}`,
      "DOCKER_CLI_HINTS=false",
      `PATH=${binPath}:${process.env["PATH"] ?? "/usr/sbin:/usr/bin:/sbin:/bin"}`,
      // nsenter changes to "/". Return to the caller's directory so that relative paths work.
      "sh",
      "-c",
      'cd "$0" 2>/dev/null; exec "$@"',
      process.cwd(),
      ...command,
    ]);
  };
  let address = hostAddress(index);
  const host: Host = {
    index,
    name,
    get address() {
      return address;
    },
    agentSocket: () => rootPath("/run/shoal/docker.sock"),
    engineSocket: () => rootPath("/run/docker.sock"),
    enter,
    tryRun: (command, options = {}) => tryRun(enter(command, options), options),
    run: async (command, options = {}) => {
      const result = await tryRun(enter(command, options), options);
      if (result.code !== 0) throw new CommandError([`${name}:`, ...command], result);
      return result.stdout.trim();
    },
    docker: (...args) => host.run(["docker", ...args]),
    engine: (...args) => host.run(["docker", ...args], { engine: true }),

    startHolder: async () => {
      for (const part of [
        "var-lib/docker",
        "var-lib/shoal",
        "etc",
        "etc-work",
        "cgroup",
        "docker-config",
      ]) {
        mkdirSync(join(dir, part), { recursive: true });
      }
      const names = Array.from(
        { length: lab.hostCount },
        (_, i) => `${hostAddress(i + 1)} h${i + 1}\n`,
      );
      const hostsText = `127.0.0.1 localhost\n${names.join("")}`;
      const logPath = join(dir, "holder.log");
      const id = await launch({
        command: [
          "nsenter",
          `--net=${namespacePath(lab.name, name)}`,
          "unshare",
          "--mount",
          "--uts",
          "--propagation",
          "private",
          "sh",
          "-c",
          HOLD,
          "lab-holder",
          name,
          dir,
          hostsText,
          readLog(enginePath),
        ],
        pidPath: pathOf("holder"),
        logPath,
        controlGroup: await makeControlGroup(`${groupName}/daemons`),
      });
      await untilReady(`the namespaces of ${name}`, id, logPath, () =>
        existsSync(join(dir, "holder.ready")),
      );
    },

    startDockerd: async (config = {}, env = {}) => {
      if (host.isDockerdAlive()) return;
      // A killed engine leaves PID files behind, and those PIDs may belong to other processes by now.
      rmSync(rootPath("/run/docker.pid"), { force: true });
      rmSync(rootPath("/run/docker/containerd/containerd.pid"), { force: true });
      const configPath = join(dir, "daemon.json");
      writeFileSync(
        configPath,
        JSON.stringify({
          "live-restore": true,
          "exec-opts": ["native.cgroupdriver=cgroupfs"],
          "cgroup-parent": `/${groupName}/containers`,
          "storage-driver": await storageDriver(lab.dir),
          // The lab's registry (registry.ts) has no certificate.
          "insecure-registries": [LAB_SUBNET],
          ...config,
        }),
      );
      const id = await launch({
        command: enterPlain([
          ...cleanEnvironment(binPath),
          ...Object.entries(env).map(([name, value]) => `${name}=${value}`),
          "dockerd",
          "--config-file",
          configPath,
          "-H",
          "unix:///run/docker.sock",
        ]),
        pidPath: pathOf("dockerd"),
        logPath: join(dir, "dockerd.log"),
        controlGroup: await makeControlGroup(`${groupName}/daemons`),
      });
      const socket = host.engineSocket();
      await untilReady(`dockerd of ${name}`, id, join(dir, "dockerd.log"), () => answers(socket));
    },
    exchangeEngine: async (engineDir) => {
      const wasAlive = host.isDockerdAlive();
      if (wasAlive) await host.stopDockerd();
      const engine = engineDir === undefined ? "" : checkedEngine(engineDir);
      mkdirSync(dir, { recursive: true });
      writeFileSync(enginePath, engine);
      if (host.isHolderAlive()) {
        await run(
          enterPlain(["sh", "-c", `set -e; engine=$1; ${LAY_ENGINE}`, "lab-engine", engine]),
        );
      }
      if (wasAlive) await host.startDockerd();
    },
    stopDockerd: async () => end(process_("dockerd"), 20_000),
    killDockerd: async () => {
      const id = process_("dockerd");
      signal(id, "SIGKILL");
      await waitFor("dockerd to exit", () => !isAlive(id));
    },

    install: async (binary) => {
      const [ownDir = ""] = binDirs;
      mkdirSync(ownDir, { recursive: true });
      // Write to a temporary name and rename, because a running binary cannot be overwritten.
      await placeFile(binary, join(ownDir, "shoal.new"));
      renameSync(join(ownDir, "shoal.new"), join(ownDir, "shoal"));
    },
    setClock: (offset) => {
      writeFileSync(`${clockPath}.new`, `${offset}\n`);
      renameSync(`${clockPath}.new`, clockPath);
    },
    startAgent: async (extraArgs = []) => {
      if (host.isAgentAlive()) return;
      const binaries = binDirs.map((binDir) => join(binDir, "shoal"));
      const [own = "", shared = ""] = binaries;
      // Each host needs its own file, because `shoal upgrade` replaces it.
      if (!existsSync(own) && existsSync(shared)) await host.install(shared);
      const id = await launch({
        command: enterPlain([
          ...cleanEnvironment(binPath),
          // As in the installer's unit.
          "UV_THREADPOOL_SIZE=16",
          ...(existsSync(clockPath) ? clockEnvironment(clockPath) : []),
          binaries.find((path) => existsSync(path)) ?? "shoal",
          "agent",
          ...extraArgs,
        ]),
        pidPath: pathOf("agent"),
        logPath: join(dir, "agent.log"),
        controlGroup: await makeControlGroup(`${groupName}/daemons`),
      });
      const socket = host.agentSocket();
      await untilReady(`the agent of ${name}`, id, join(dir, "agent.log"), () => answers(socket));
    },
    killAgent: async (signalName = "SIGTERM") => {
      const id = process_("agent");
      signal(id, signalName);
      await waitFor("the agent to exit", () => !isAlive(id), {
        intervalMs: 20,
      });
    },
    isAgentAlive: () => isAlive(process_("agent")),
    isDockerdAlive: () => isAlive(process_("dockerd")),
    isHolderAlive: () => isAlive(process_("holder")),
    pid: (what) => {
      const id = process_(what);
      return isAlive(id) ? id.pid : undefined;
    },
    agentLog: () => readLog(join(dir, "agent.log")),
    engineLog: () => readLog(join(dir, "dockerd.log")),
    cutOff: () => setHostLink(lab.name, index, "down"),
    reconnect: () => setHostLink(lab.name, index, "up"),
    setAddress: async (next) => {
      await setHostAddress(lab.name, index, { was: address, address: next });
      address = next;
    },
    moveBehindNat: async () => {
      address = `10.77.0.${index}`;
      await replugHost(lab.name, index, address);
    },
    moveToCloud: async () => {
      address = `10.66.0.${index}`;
      await replugHost(lab.name, index, address);
    },
    powerOff: async () => {
      const left = await clearControlGroup(groupName);
      if (left.length > 0)
        throw new Error(`Failed to power off host ${name}; still present: ${left.join(", ")}`);
      rmSync(join(dir, "holder.ready"), { force: true });
      await dropHost(lab.name, index);
    },
    powerOn: async () => {
      await remakeHost(lab.name, index, address);
      await host.startHolder();
    },
  };
  return host;
}

/** Returns the absolute path of an engine directory. @throws {Error} when it lacks dockerd or cannot be mounted. */
function checkedEngine(dir: string): string {
  const path = resolve(dir);
  if (!existsSync(join(path, "usr/sbin/dockerd"))) {
    throw new Error(
      `Cannot find usr/sbin/dockerd in "${dir}": create the directory with scripts/engine.sh`,
    );
  }
  // These characters are separators in overlayfs mount options.
  if (/[:,\\]/.test(path))
    throw new Error(
      `Cannot use "${path}" as an engine directory: the path contains a colon, comma or backslash`,
    );
  return path;
}

async function answers(socket: string): Promise<boolean> {
  const response = await fetch("http://localhost/_ping", { unix: socket }).catch(() => undefined);
  return response?.ok === true;
}

/** Hard-links the file, or copies it if that fails, so that a later build does not change the lab's binary. */
export async function placeFile(from: string, to: string): Promise<void> {
  rmSync(to, { force: true });
  const linked = await tryRun(["ln", from, to]);
  if (linked.code !== 0) await run(["cp", from, to]);
}

function readLog(path: string): string {
  return existsSync(path) ? readFileSync(path, "utf8") : "";
}

/**
 * Returns overlay2 if the file system of `dir` supports it, which another overlay does not, and vfs otherwise. The
 * result is cached in `dir`. Call it once before starting hosts in parallel, because the probe is not concurrency-safe.
 */
export async function storageDriver(dir: string): Promise<"overlay2" | "vfs"> {
  const chosenPath = join(dir, "storage-driver");
  if (!existsSync(chosenPath)) {
    const probe = join(dir, "probe");
    for (const part of ["lower", "upper", "work", "merged"]) {
      mkdirSync(join(probe, part), { recursive: true });
    }
    const options = `lowerdir=${probe}/lower,upperdir=${probe}/upper,workdir=${probe}/work`;
    // Use a private mount namespace, so that an interrupted probe leaves no mount behind.
    const script = `mount -t overlay -o ${options} probe ${probe}/merged && touch ${probe}/merged/x`;
    const command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", script];
    const result = await tryRun(command);
    rmSync(probe, { recursive: true, force: true });
    writeFileSync(chosenPath, result.code === 0 ? "overlay2" : "vfs");
  }
  return readFileSync(chosenPath, "utf8") === "overlay2" ? "overlay2" : "vfs";
}
