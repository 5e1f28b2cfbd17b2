/**
 * A lab host that boots Debian with systemd, in systemd-nspawn. Docker runs from its own units with its default
 * settings, and shoal is installed by scripts/install.sh. The kernel is the machine's, so there is no udev and no
 * module loading.
 */
import { randomUUID } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import {
  CommandError,
  type CommandOptions,
  type CommandResult,
  LONG_HANG_MS,
  run,
  tryRun,
  waitAtMost,
} from "./command.ts";
import { dropHost, hostAddress, namespacePath, remakeHost, ROUTER_ADDRESS } from "./fabric.ts";
import { type LabPlace, storageDriver } from "./host.ts";
import {
  clearControlGroup,
  isAlive,
  launch,
  makeControlGroup,
  readProcessId,
  untilReady,
} from "./processes.ts";

export type SystemdHost = {
  index: number;
  /** Host name, h1 … hN. */
  name: string;
  address: string;
  /** Returns the path at which the machine sees a file of the running host. */
  pathOf(path: string): string;
  /** Creates or replaces a file of the running host, with its parent directories. */
  writeFile(path: string, text: string): void;
  /** Returns a command line that runs `command` in the host as root, without DOCKER_HOST. */
  enter(command: readonly string[]): string[];
  /** Runs a command in the host and returns its trimmed standard output. @throws {CommandError} */
  run(command: readonly string[], options?: CommandOptions): Promise<string>;
  tryRun(command: readonly string[], options?: CommandOptions): Promise<CommandResult>;
  /** Runs the docker CLI against the agent's socket. @throws {CommandError} */
  docker(...args: string[]): Promise<string>;
  /** Runs install.sh with the lab's binary and `flags`, and returns its output. @throws {CommandError} */
  install(...flags: string[]): Promise<string>;
  /** Returns the journal of all boots. `flags` are passed to journalctl. The host may be off. */
  journal(...flags: string[]): Promise<string>;
  /** Starts the host and waits until systemd has finished booting. */
  boot(): Promise<void>;
  /** Runs `systemctl poweroff` or `systemctl reboot` and returns the milliseconds until the host was off. */
  shutDown(verb?: "poweroff" | "reboot"): Promise<number>;
  /** `shutDown` and `boot`. The host gets an empty /run and a new network namespace. Returns the shutdown time. */
  reboot(): Promise<number>;
};

/** The checkout is mounted read-only at the same path in every host, and so is the lab's `bin` directory. */
const CHECKOUT = join(import.meta.dir, "../..");
const SEARCH_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

// Runs in a new mount namespace. Arguments: host directory, shared root, storage driver, cgroup v2 mount, then
// systemd-nspawn's flags.
const BOOT = `
set -e
dir=$1 lower=$2 driver=$3 cgroups=$4; shift 4
if [ "$driver" = overlay2 ]; then
  mount -t overlay -o "lowerdir=$lower,upperdir=$dir/disk,workdir=$dir/work" shoal-lab "$dir/root"
else
  cp -an "$lower/." "$dir/disk"
  mount --bind "$dir/disk" "$dir/root"
fi
# nspawn must see cgroup v2 alone, also on a machine with both versions.
mount --bind "$cgroups" /sys/fs/cgroup
# Detach from the machine's /run, but keep the host's network namespace.
mount --bind "$NETWORK" "$dir/network"
umount -R -l /run/netns
mount -t tmpfs tmpfs /run
# Only the network sysctls are writable, because the others belong to the machine.
exec env -i ${SEARCH_PATH} SYSTEMD_SECCOMP=0 SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 \\
  SYSTEMD_NSPAWN_LOCK=0 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network \\
  systemd-nspawn --boot --directory="$dir/root" --network-namespace-path="$dir/network" "$@"
`;

/** `root` is the directory from scripts/systemd-root.sh. `engineConfig` becomes /etc/docker/daemon.json. */
export function makeSystemdHost(
  lab: LabPlace,
  index: number,
  options: { root: string; engineConfig?: Record<string, unknown> | undefined },
): SystemdHost {
  const name = `h${index}`;
  const address = hostAddress(index);
  const dir = join(lab.dir, name);
  const groupName = `${lab.name}-lab/${name}`;
  const pidPath = join(dir, "nspawn.pid");
  const logPath = join(dir, "console.log");
  const binDir = join(lab.dir, "bin");
  let initPid: number | undefined;

  const init = (): number => {
    if (initPid === undefined) throw new Error(`Host ${name} of lab "${lab.name}" is not up`);
    return initPid;
  };
  const host: SystemdHost = {
    index,
    name,
    address,
    pathOf: (path) => `/proc/${init()}/root${path}`,
    writeFile: (path, text) => writeWithParents(host.pathOf(path), text),
    enter: (command) => [
      "nsenter",
      "-t",
      String(init()),
      "-m",
      "-u",
      "-i",
      "-n",
      "-p",
      "-C",
      "--",
      "env",
      "-i",
      SEARCH_PATH,
      "HOME=/root",
      "LANG=C.UTF-8",
      "TERM=dumb",
      ...command,
    ],
    tryRun: (command, runOptions) => tryRun(host.enter(command), runOptions),
    run: async (command, runOptions) => {
      const result = await host.tryRun(command, runOptions);
      if (result.code !== 0) throw new CommandError([`${name}:`, ...command], result);
      return result.stdout.trim();
    },
    docker: (...args) => host.run(["docker", "-H", "unix:///run/shoal/docker.sock", ...args]),
    install: (...flags) =>
      host.run([join(CHECKOUT, "scripts/install.sh"), "--binary", join(binDir, "shoal"), ...flags]),
    // The host's own journalctl, because the machine's may be too old for its files.
    journal: (...flags) =>
      run([
        "unshare",
        "--mount",
        "sh",
        "-ec",
        'mount -t proc proc "$0/proc"; mount --bind "$1" "$0/mnt"; shift; exec chroot "$0" journalctl -D /mnt "$@"',
        options.root,
        join(dir, "journal"),
        "--no-pager",
        "--quiet",
        ...flags,
      ]),

    boot: async () => {
      if (!existsSync(dir)) prepareDisk(dir, name, lab.hostCount, options.engineConfig);
      if (!existsSync(namespacePath(lab.name, name))) await remakeHost(lab.name, index, address);
      // A real host keeps its MAC address. Other hosts could not reach a new one until their ARP entries expire.
      const mac = `02:00:00:00:77:${index.toString(16).padStart(2, "0")}`;
      await run(["ip", "-n", `${lab.name}-${name}`, "link", "set", "eth0", "address", mac]);
      const group = await makeControlGroup(groupName);
      const nspawn = await launch({
        command: [
          "env",
          `NETWORK=${namespacePath(lab.name, name)}`,
          "unshare",
          "--mount",
          "--propagation",
          "private",
          "sh",
          "-c",
          BOOT,
          "lab-boot",
          dir,
          options.root,
          await storageDriver(lab.dir),
          group.slice(0, -groupName.length),
          `--machine=${name}`,
          "--register=no",
          "--keep-unit",
          "--console=read-only",
          "--link-journal=no",
          "--resolv-conf=off",
          "--timezone=off",
          // The clock and the kernel's modules belong to the machine.
          "--capability=all",
          "--drop-capability=CAP_SYS_TIME,CAP_SYS_MODULE",
          // Docker's overlay2 driver does not work on top of another overlay.
          `--bind=${join(dir, "docker")}:/var/lib/docker`,
          `--bind=${join(dir, "journal")}:/var/log/journal`,
          ...[CHECKOUT, binDir, process.execPath].map((path) => `--bind-ro=${path}`),
        ],
        pidPath,
        logPath,
        controlGroup: group,
      });
      await untilReady(`systemd of ${name}`, nspawn, logPath, async () => {
        const pids = readFileSync(join(group, "payload/init.scope/cgroup.procs"), "utf8");
        initPid = pids.split("\n").map(Number).find(isInit);
        const { stdout } = await host.tryRun(["systemctl", "is-system-running", "--wait"]);
        // "degraded" means that a unit failed, which the test decides about.
        return ["running", "degraded"].includes(stdout.trim());
      });
    },
    shutDown: async (verb = "poweroff") => {
      const nspawn = readProcessId(pidPath);
      const startedMs = performance.now();
      // The shutdown may kill systemctl before it exits.
      await host.tryRun(["systemctl", verb]);
      await waitAtMost(LONG_HANG_MS, `${name} to shut down`, () => !isAlive(nspawn));
      const elapsedMs = performance.now() - startedMs;
      initPid = undefined;
      await clearControlGroup(groupName);
      await dropHost(lab.name, index);
      return elapsedMs;
    },
    reboot: async () => {
      const elapsedMs = await host.shutDown("reboot");
      await host.boot();
      return elapsedMs;
    },
  };
  return host;
}

/** Returns true if the process is PID 1 of its own PID namespace. */
function isInit(pid: number): boolean {
  return /^NSpid:.*\s1$/m.test(readFileSync(`/proc/${pid}/status`, "utf8"));
}

/** Creates the host's directories, and the files in which it differs from the shared root. */
function prepareDisk(
  dir: string,
  name: string,
  hostCount: number,
  engineConfig: Record<string, unknown> | undefined,
): void {
  for (const part of ["work", "root", "docker", "journal"]) {
    mkdirSync(join(dir, part), { recursive: true });
  }
  writeFileSync(join(dir, "network"), "");
  const names = Array.from({ length: hostCount }, (_, i) => `${hostAddress(i + 1)} h${i + 1}\n`);
  const files = {
    hostname: `${name}\n`,
    "machine-id": `${randomUUID().replaceAll("-", "")}\n`,
    hosts: `127.0.0.1 localhost\n${names.join("")}`,
    // No DNS server listens there, so lookups of external names fail at once.
    "resolv.conf": `nameserver ${ROUTER_ADDRESS}\n`,
    ...(engineConfig ? { "docker/daemon.json": JSON.stringify(engineConfig) } : {}),
  };
  for (const [path, text] of Object.entries(files)) {
    writeWithParents(join(dir, "disk/etc", path), text);
  }
}

function writeWithParents(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
}
