/**
 * Runs a command in User-Mode Linux, a real Linux kernel in a process, for features such as IPVS that this machine's
 * kernel may lack. The guest boots in seconds from the machine's file system (`hostfs`), so all tools and this checkout
 * are available. It has its own network and `/run`, which holds TMPDIR. Needs the Debian package user-mode-linux.
 *
 * Usage: bun scripts/uml.ts COMMAND…
 *
 * The kernel command line allows no spaces or quotes, so the command is passed in a file. Modules are in the package's
 * own directory, which `uml-init.sh` configures. The guest has one CPU, and its nf_tables lacks the ip and inet
 * families, so it uses iptables-legacy.
 */
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { LONG_HANG_MS } from "./lab/command.ts";

const KERNEL = "linux.uml";
const MODULES = "/usr/lib/uml/modules";
/** The guest's memory size. It is backed by a sparse file in TMPDIR. */
const MEMORY = "1500M";
/** A lab keeps its engines' images and its agents' binaries in the guest's memory. */
const LAB_MEMORY = "4000M";
/** The memory file must be on a tmpfs that allows execution, which /tmp may not be. */
const MEMORY_DIR = "/dev/shm";
const DONE = "UML DONE";

export type UmlOptions = {
  argv: string[];
  timeoutMs: number;
  cwd?: string;
  env?: Record<string, string>;
  /** Prepares the guest for a lab with Docker Engines (`lab/lab.ts`). */
  hasLab?: boolean;
};
export type UmlResult = {
  code: number | undefined;
  output: string;
  /** Reads a file that the command wrote to the directory `$UML_OUT`. */
  read(name: string): string | undefined;
  remove(): void;
};

/** Returns why User-Mode Linux cannot run on this machine, or undefined if it can. */
export function umlObstacle(): string | undefined {
  if (process.getuid?.() !== 0) return "needs root";
  if (!Bun.which(KERNEL) || !existsSync(MODULES))
    return "needs user-mode-linux: run scripts/setup.sh";
  if (!existsSync(MEMORY_DIR)) return `needs ${MEMORY_DIR}`;
  return undefined;
}

/** Boots the guest, runs the command and powers off. The result's `code` is undefined if the command did not finish. */
export async function runInUml(options: UmlOptions): Promise<UmlResult> {
  const dir = makeDir("/var/tmp");
  const memoryDir = makeDir(MEMORY_DIR);
  mkdirSync(join(dir, "out"));
  const quote = (text: string) => `'${text.replaceAll("'", `'\\''`)}'`;
  const lines = [
    `cd ${quote(options.cwd ?? process.cwd())}`,
    `export UML_OUT=${quote(join(dir, "out"))}`,
    ...Object.entries(options.env ?? {}).map(([key, value]) => `export ${key}=${quote(value)}`),
    options.argv.map(quote).join(" "),
    `echo $? > ${quote(join(dir, "code"))}`,
  ];
  writeFileSync(join(dir, "payload.sh"), `${lines.join("\n")}\n`);
  const child = Bun.spawn(
    [
      ...(options.hasLab ? onOneCpu() : []),
      KERNEL,
      `mem=${options.hasLab ? LAB_MEMORY : MEMORY}`,
      "root=/dev/root",
      "rootfstype=hostfs",
      "rootflags=/",
      "rw",
      "quiet",
      "con=null",
      "con0=null,fd:1",
      `umid=shoal${process.pid}-${performance.now().toFixed(0)}`,
      `init=${join(import.meta.dir, "uml-init.sh")}`,
      `PAYLOAD=${join(dir, "payload.sh")}`,
      ...(options.hasLab ? ["HAS_LAB=1"] : []),
    ],
    {
      stdin: "ignore",
      stdout: "pipe",
      stderr: "ignore",
      env: { ...process.env, TMPDIR: memoryDir, HOME: memoryDir },
    },
  );
  let isLate = false;
  const timer = setTimeout(() => {
    isLate = true;
    child.kill("SIGKILL");
    endGroup(child.pid);
  }, options.timeoutMs);
  const written = new Response(child.stdout).text();
  await child.exited;
  clearTimeout(timer);
  endGroup(child.pid);
  const output = await written;
  rmSync(memoryDir, { recursive: true, force: true });
  const read = (path: string) => (existsSync(path) ? readFileSync(path, "utf8") : undefined);
  // While the kernel is being killed, the guest may still record the exit code of its killed command.
  const code = isLate ? undefined : read(join(dir, "code"));
  return {
    code: code === undefined ? undefined : Number(code),
    output: output.replaceAll("\r", "").split(DONE)[0] ?? "",
    read: (name) => read(join(dir, "out", name)),
    remove: () => rmSync(dir, { recursive: true, force: true }),
  };
}

/**
 * Returns a command prefix that keeps the guest on one CPU. Each page fault of a guest process switches to the kernel's
 * process and back, which is much faster within one CPU.
 */
function onOneCpu(): string[] {
  const last = /^Cpus_allowed_list:.*?(\d+)$/m.exec(readFileSync("/proc/self/status", "utf8"))?.[1];
  return last === undefined ? [] : ["taskset", "--cpu-list", last];
}

/** Creates a temporary directory for this process, and removes those left by processes that have exited. */
function makeDir(place: string): string {
  for (const name of readdirSync(place)) {
    const owner = /^shoal-uml-(\d+)-/.exec(name)?.[1];
    if (owner === undefined || existsSync(`/proc/${owner}`)) continue;
    rmSync(join(place, name), { recursive: true, force: true });
  }
  return mkdtempSync(join(place, `shoal-uml-${process.pid}-`));
}

/**
 * Kills the kernel's process group, of which it is the leader. Guest processes are host processes in that group; they
 * would outlive the kernel and keep its output pipe open.
 */
function endGroup(pid: number): void {
  try {
    process.kill(-pid, "SIGKILL");
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ESRCH") throw error;
  }
}

if (import.meta.main) {
  const obstacle = umlObstacle();
  if (obstacle !== undefined) {
    console.error(`uml: ${obstacle}`);
    process.exit(2);
  }
  const result = await runInUml({ argv: process.argv.slice(2), timeoutMs: LONG_HANG_MS });
  console.log(result.output);
  result.remove();
  process.exit(result.code ?? 1);
}
