/**
 * The interface of an overlay networking (mesh) backend, and helpers for running networking commands.
 *
 * A backend implements packet filtering and the load balancing of virtual IPs and published ports. Devices, addresses
 * and routes are common to all backends (`routing.ts`). The three backends (`nftables.ts`, `iptables.ts`, `ipvs.ts`)
 * name their kernel objects differently, so two can coexist while the node switches between them.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { DriftCounts } from "../kernel/drift.ts";
import type { Family, FilterPlan, MeshSysctl } from "../plan/plan.ts";

export const BACKEND_NAMES = ["nftables", "iptables", "ipvs"] as const;
export type BackendName = (typeof BACKEND_NAMES)[number];

/** The number of connections that this node has balanced for one virtual IP or published port of a service. */
export type ConnectionCount = {
  serviceId: string;
  family: Family;
  /** The frontend that clients connected to: either a virtual IP, or a published port as `<port>/<protocol>`. */
  face: string;
  /** The count since the kernel's counter was created. */
  connections: number;
};

export type MeshBackend = {
  readonly name: BackendName;
  /**
   * True if this backend needs the virtual IPs to be local addresses of the host, as IPVS does. Other backends need
   * only a route to each virtual IP.
   */
  readonly hasLocalVirtualIps: boolean;
  /** Sysctls that this backend needs in addition to the common set. */
  readonly sysctls: readonly MeshSysctl[];
  /**
   * The accept rules that this backend needs if a host firewall filters the INPUT chain. They are in `iptables -S`
   * form, without the chain name.
   */
  readonly inputRules: readonly string[];
  /**
   * Tests whether the host supports this backend, using the rules for `sample`.
   * @throws {ClusterError} with code `unavailable` if it does not. The message includes the remedy.
   */
  probe(sample: FilterPlan): Promise<void>;
  /**
   * Installs the rules for the desired IPv4 state (`plan`) and IPv6 state (`plan6`). Without `plan6`, the IPv6 rules
   * are removed. An IPv6 failure does not affect IPv4, and is reported by `problem()`.
   *
   * nftables applies the change in one transaction, iptables in one per table, and IPVS in one per object. After a
   * failure, the next call rewrites all rules.
   * @throws {ClusterError} with code `unavailable` if a command fails. The message includes its error output.
   */
  apply(plan: FilterPlan, plan6?: FilterPlan): Promise<void>;
  /**
   * Returns the error from the last attempt to install the IPv6 rules, if it failed. Each call of `repair()` tries again.
   */
  problem(): string | undefined;
  /** Returns descriptions of the limitations caused by missing kernel features. */
  notes(): readonly string[];
  /**
   * Restores rules that were changed or removed since the last `apply()`. Returns the number of repairs by kind of
   * object.
   */
  repair(): Promise<DriftCounts>;
  /**
   * Returns the connection count of each virtual IP and published port, or an empty list if the kernel does not support
   * counters.
   * @throws {ClusterError} with code `unavailable` if the counters cannot be read.
   */
  readConnections(): Promise<ConnectionCount[]>;
  /** Reports whether the kernel has any of this backend's objects, for example from an earlier run. */
  isPresent(): Promise<boolean>;
  /** Removes this backend's objects and leaves those of other backends. */
  wipe(): Promise<void>;
};

export type CommandResult = { code: number; stdout: string; stderr: string };
/** Runs a command to completion. Never throws: a command that cannot be started has exit code 127. */
export type RunCommand = (argv: string[], stdin?: string) => Promise<CommandResult>;

/**
 * The timeout for a networking command, far longer than any command needs. It keeps a hung command from blocking all
 * further network updates.
 */
const COMMAND_TIMEOUT_MS = 60_000;

/**
 * The maximum number of attempts for a command. `ip` and `bridge` listings are retried if a concurrent kernel change
 * interrupted them.
 */
const ATTEMPTS_MAX = 5;

/**
 * Returns a command runner. `prefix` is prepended to each command, for example `nsenter` for another network namespace.
 */
export function commandRunner(prefix: string[] = []): RunCommand {
  const run = runOnce(prefix);
  return async (argv, stdin) => {
    for (let attempt = 1; ; attempt++) {
      const result = await run(argv, stdin);
      if (attempt >= ATTEMPTS_MAX || !result.stderr.includes("Dump was interrupted")) return result;
    }
  };
}

function runOnce(prefix: string[]): RunCommand {
  return async (argv, stdin) => {
    try {
      const child = Bun.spawn([...prefix, ...argv], {
        stdin: stdin === undefined ? "ignore" : Buffer.from(stdin),
        stdout: "pipe",
        stderr: "pipe",
        timeout: COMMAND_TIMEOUT_MS,
        killSignal: "SIGKILL",
        // The output is parsed, so it must not be localized.
        env: { ...process.env, LC_ALL: "C" },
      });
      const [stdout, stderr, code] = await Promise.all([
        new Response(child.stdout).text(),
        new Response(child.stderr).text(),
        child.exited,
      ]);
      return { code, stdout, stderr };
    } catch (error) {
      return { code: 127, stdout: "", stderr: error instanceof Error ? error.message : "" };
    }
  };
}

/** Returns the first lines of a command's error output, shortened for an error message. */
export function errorSummary(result: CommandResult): string {
  const text = result.stderr.trim().split("\n").slice(0, 3).join("; ").slice(0, 300);
  return text === "" ? `exit code ${result.code}` : text;
}

/** Returns the error lines of a batch command, without the "Command failed" lines that only give line numbers. */
export function errorLinesOf(result: CommandResult): string[] {
  return result.stderr
    .split("\n")
    .filter((line) => line.trim() !== "" && !line.startsWith("Command failed"));
}

/** Returns helpers that run a read-only command and return its output. */
export function commandReaders(run: RunCommand) {
  return {
    /**
     * Runs the command and returns its output.
     * @throws {ClusterError} with code `unavailable` if the command fails.
     */
    read: async (argv: string[]): Promise<string> => {
      const result = await run(argv);
      if (result.code === 0) return result.stdout;
      const text = `Failed to run "${argv.join(" ")}": ${errorSummary(result)}`;
      throw new ClusterError("unavailable", text);
    },
    /**
     * Runs a command that reads a network device's state. Returns an empty string if the command fails, which happens
     * when the device does not exist.
     */
    readOfDevice: async (argv: string[]): Promise<string> => {
      const result = await run(argv);
      return result.code === 0 ? result.stdout : "";
    },
  };
}
