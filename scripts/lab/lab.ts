/**
 * A lab is a set of simulated hosts with engines, and optionally agents, on one Linux machine. Removing it leaves
 * nothing behind. See DESIGN.md.
 */
import {
  appendFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmdirSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { type CommandOptions, type CommandResult, run, tryRun } from "./command.ts";
import {
  CLIENT_ADDRESS,
  listNamespaces,
  makeFabric,
  letThroughNat,
  makeCloud,
  makeNat,
  namespacePath,
  removeFabric,
  setNatLink,
} from "./fabric.ts";
import { type Host, makeHost, placeFile, storageDriver } from "./host.ts";
import { loadImage, makeImageTar } from "./image.ts";
import {
  clearControlGroup,
  controlGroups,
  cpuSecondsOf,
  isAlive,
  ownProcessId,
  type ProcessId,
} from "./processes.ts";

export type LabOptions = {
  /** The number of hosts, from 1 to 20. @default 3 */
  hosts?: number;
  /** Start the agent on every host. @default false */
  agents?: boolean;
  /**
   * Up to 16 characters of [a-z0-9], used as the prefix of all resource names. Without a name, the lab is temporary and
   * belongs to the calling process.
   */
  name?: string;
  /** The compiled agent. @default dist/shoal of this checkout */
  binary?: string;
  /**
   * The directory of another engine release (scripts/engine.sh) for all hosts.
   * @default SHOAL_LAB_ENGINE, or else the machine's own engine
   */
  engine?: string;
  /** Receives one line per setup step. */
  onProgress?: (line: string) => void;
};

export type Client = {
  address: string;
  enter(command: readonly string[]): string[];
  run(command: readonly string[], options?: CommandOptions): Promise<string>;
  tryRun(command: readonly string[], options?: CommandOptions): Promise<CommandResult>;
  /** Returns the trimmed response body. @throws {CommandError} on a connection failure or a status of 400 or above. */
  curl(url: string, ...flags: string[]): Promise<string>;
};

export type Lab = {
  name: string;
  dir: string;
  hosts: Host[];
  /** Returns a host by its number, counting from 1. */
  host(index: number): Host;
  client: Client;
  /** Creates a NAT router. `Host.moveBehindNat` moves hosts behind it. */
  startNat(): Promise<void>;
  /** Creates a cloud gateway with a public address for each host in `mapped`. See `Host.moveToCloud`. */
  startCloud(mapped: readonly number[]): Promise<void>;
  setNatLink(state: "up" | "down"): Promise<void>;
  /** Forwards a TCP port of the NAT router to a host behind it. */
  letThroughNat(port: number, address: string): Promise<void>;
  /** Removes the lab. @throws {Error} listing the resources that could not be removed. */
  down(): Promise<void>;
};

/** Stored in the lab's directory, so that another process can use or remove the lab. */
type LabState = {
  name: string;
  hostCount: number;
  /** The process that owns a temporary lab; see {@link removeStaleLabs}. */
  owner?: ProcessId;
  /** True once the lab's setup has finished. */
  isComplete: boolean;
};

const HOST_COUNT_MAX = 20;
/** A connection in the lab succeeds at once or never, but the server may be slow to respond. */
const CURL_FLAGS = ["-sSf", "--connect-timeout", "3", "--max-time", "30"];
/** The engines store their images here, so it is not under /run, which is usually a tmpfs. */
export const LABS_DIR = process.env["SHOAL_LAB_DIR"] ?? "/var/tmp/shoal-lab";
/** SHOAL_LAB_BINARY selects another binary, for example while dist/shoal is being rebuilt. */
export const DEFAULT_BINARY =
  process.env["SHOAL_LAB_BINARY"] ?? join(import.meta.dir, "../../dist/shoal");

let createdCount = 0;

/**
 * Creates a lab. A lab without a name belongs to this process; if the process dies without removing it, the next
 * `createLab` does.
 * @throws {Error} when the name is taken or a step fails. A partly created lab is removed.
 */
export function createLab(options: LabOptions = {}): Promise<Lab> {
  const progress = options.onProgress ?? (() => {});
  return createLabNetwork(options, async (lab) => {
    const { dir } = lab;
    const imageTar = makeImageTar(dir);
    await storageDriver(dir);
    const engine = options.engine ?? (process.env["SHOAL_LAB_ENGINE"] || undefined);
    for (const host of lab.hosts) await host.exchangeEngine(engine);
    await Promise.all(lab.hosts.map((host) => host.startHolder()));
    progress("engines");
    await Promise.all(lab.hosts.map((host) => host.startDockerd()));
    progress("image lab:latest");
    const tarPath = await imageTar;
    await Promise.all(lab.hosts.map((host) => loadImage(host.engineSocket(), tarPath)));
    if (options.agents === true) {
      progress("agents");
      await Promise.all(lab.hosts.map((host) => host.startAgent()));
    }
    return lab;
  });
}

/**
 * Creates a lab's directory and network, and calls `startHosts`. Like {@link createLab}, it removes the lab if a step
 * fails.
 */
export async function createLabNetwork<T>(
  options: LabOptions,
  startHosts: (lab: Lab) => Promise<T>,
): Promise<T> {
  const hostCount = options.hosts ?? 3;
  if (!Number.isInteger(hostCount) || hostCount < 1 || hostCount > HOST_COUNT_MAX) {
    throw new Error(`Cannot create a lab of ${hostCount} hosts: use 1 to ${HOST_COUNT_MAX}`);
  }
  if (process.getuid?.() !== 0) throw new Error("Cannot create a lab: run as root");
  await removeStaleLabs();
  const progress = options.onProgress ?? (() => {});
  createdCount += 1;
  const name = options.name ?? `t${process.pid.toString(36)}x${createdCount}`;
  if (!/^[a-z0-9]{1,16}$/.test(name))
    throw new Error(`Invalid lab name "${name}": use up to 16 characters of [a-z0-9]`);
  const dir = join(LABS_DIR, name);
  // One call also creates LABS_DIR, which the removal of another lab may delete at any moment.
  if (mkdirSync(dir, { recursive: true }) === undefined) {
    throw new Error(`Cannot create lab "${name}": ${dir} exists`);
  }
  const state: LabState = {
    name,
    hostCount,
    isComplete: false,
    ...(options.name === undefined ? { owner: ownProcessId() } : {}),
  };
  writeState(dir, state);
  try {
    const lab = labAt(dir, state);
    await placeBinary(dir, options.binary ?? DEFAULT_BINARY, options.agents ?? false);
    progress(`network of ${hostCount} hosts and a client`);
    await makeFabric(name, hostCount);
    const started = await startHosts(lab);
    writeState(dir, { ...state, isComplete: true });
    return started;
  } catch (error) {
    await removeLab(name).catch(() => []);
    throw error;
  }
}

/** Opens an existing lab, which another process may have created. Returns undefined if there is none. */
export function openLab(name: string): (Lab & { isComplete: boolean }) | undefined {
  const state = readState(join(LABS_DIR, name));
  if (!state) return undefined;
  return { ...labAt(join(LABS_DIR, name), state), isComplete: state.isComplete };
}

export function labNames(): string[] {
  return unlessMissing(() => readdirSync(LABS_DIR).toSorted()) ?? [];
}

/**
 * Kills the lab's processes and removes its resources, in any state and even if its directory is gone. The engines are
 * not involved, because everything they create is in the lab's cgroup and namespaces. Returns the resources that could
 * not be removed.
 */
export async function removeLab(name: string): Promise<string[]> {
  const group = `${name}-lab`;
  // The gate adds the lab's CPU time to the cost of the test file.
  const cpuLog = process.env["SHOAL_LAB_CPU_LOG"];
  if (cpuLog !== undefined) appendFileSync(cpuLog, `${cpuSecondsOf(group) ?? 0}\n`);
  const left = await clearControlGroup(group);
  for (const namespace of await removeFabric(name)) left.push(`network namespace ${namespace}`);
  const dir = join(LABS_DIR, name);
  try {
    rmSync(dir, { recursive: true, force: true });
  } catch (error) {
    left.push(`${dir}: ${String(error)}`);
  }
  try {
    rmdirSync(LABS_DIR);
  } catch {
    // Other labs are still using the directory, or it is already gone.
  }
  return left;
}

/** Lists the lab's resources that still exist, to verify a removal. */
export async function findTraces(name: string): Promise<string[]> {
  const namespaces = await listNamespaces(name);
  const dir = join(LABS_DIR, name);
  return [
    ...controlGroups(`${name}-lab`),
    ...namespaces.map((namespace) => `network namespace ${namespace}`),
    ...(existsSync(dir) ? [dir] : []),
  ];
}

/** Removes the temporary labs whose owner process has exited. */
export async function removeStaleLabs(): Promise<void> {
  for (const name of labNames()) {
    const state = readState(join(LABS_DIR, name));
    if (state?.owner && !isAlive(state.owner)) await removeLab(name);
  }
}

function labAt(dir: string, state: LabState): Lab {
  const { name, hostCount } = state;
  const hosts = Array.from({ length: hostCount }, (_, i) =>
    makeHost({ name, dir, hostCount }, i + 1),
  );
  const enter = (command: readonly string[]) => [
    "nsenter",
    `--net=${namespacePath(name, "cli")}`,
    ...command,
  ];
  const client: Client = {
    address: CLIENT_ADDRESS,
    enter,
    run: (command, options) => run(enter(command), options),
    tryRun: (command, options) => tryRun(enter(command), options),
    curl: (url, ...flags) => run(enter(["curl", ...CURL_FLAGS, ...flags, url])),
  };
  return {
    name,
    dir,
    hosts,
    host: (index) => {
      const host = hosts[index - 1];
      if (!host) throw new Error(`Cannot find host ${index}: the lab has 1 to ${hostCount}`);
      return host;
    },
    client,
    startNat: () => makeNat(name),
    startCloud: (mapped) => makeCloud(name, mapped),
    letThroughNat: (port, address) => letThroughNat(name, port, address),
    setNatLink: (state) => setNatLink(name, state),
    down: async () => {
      const left = await removeLab(name);
      if (left.length > 0)
        throw new Error(`Failed to remove these parts of lab "${name}": ${left.join(", ")}`);
    },
  };
}

async function placeBinary(dir: string, binary: string, isNeeded: boolean): Promise<void> {
  mkdirSync(join(dir, "bin"));
  if (!existsSync(binary)) {
    if (isNeeded)
      throw new Error(`Cannot start agents: ${binary} not found; run bun scripts/build.ts`);
    return;
  }
  await placeFile(binary, join(dir, "bin", "shoal"));
}

const statePath = (dir: string) => join(dir, "state.json");

function writeState(dir: string, state: LabState): void {
  writeFileSync(`${statePath(dir)}.new`, JSON.stringify(state));
  renameSync(`${statePath(dir)}.new`, statePath(dir));
}

function readState(dir: string): LabState | undefined {
  // The cast is safe because only writeState writes the file, atomically.
  return unlessMissing(() => JSON.parse(readFileSync(statePath(dir), "utf8")) as LabState);
}

/** Returns undefined if the path does not exist. Checking first would race with other processes removing their labs. */
function unlessMissing<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === "ENOENT" || code === "ENOTDIR") return undefined;
    throw error;
  }
}
