/** Helpers of journey.test.ts: users, a terminal, and a record of all command lines. */
import { copyFileSync, mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Scene } from "../../../scripts/journey/steps.ts";
import { run, waitFor } from "../../../scripts/lab/command.ts";
import type { SystemdHost } from "./systemd-lab.ts";

/** Creates a user who accepts the workstation's key. `sudoRule` is the command part of a sudoers line. */
export async function addUser(
  host: SystemdHost,
  { workstation }: Scene,
  name: string,
  sudoRule?: string,
): Promise<void> {
  const home = `/srv/${name}`;
  await host.run(["useradd", "--create-home", "--home-dir", home, name]);
  host.writeFile(`${home}/.ssh/authorized_keys`, workstation.publicKey);
  if (sudoRule !== undefined)
    host.writeFile(`/etc/sudoers.d/${name}`, `${name} ALL=(ALL) ${sudoRule}\n`);
}

export async function uninstall(host: SystemdHost): Promise<void> {
  await host.run([join(import.meta.dir, "../../../scripts/install.sh"), "--uninstall", "--force"]);
}

/** Returns a release directory for the binary of a version that had no archives. */
export async function packOldRelease(
  scene: Scene,
  binary: string,
  version: string,
): Promise<string> {
  const dir = join(scene.workstation.home, version);
  const name = `shoal-${version}-linux-${process.arch === "x64" ? "amd64" : "arm64"}`;
  mkdirSync(join(dir, name), { recursive: true });
  copyFileSync(binary, join(dir, name, "shoal"));
  const script = 'cd "$0"; tar -c "$1" | gzip -1 >"$1.tar.gz"; sha256sum "$1.tar.gz" >SHA256SUMS';
  await run(["sh", "-ec", script, dir, name]);
  return dir;
}

/** Starts shoal on the workstation, with a controlling terminal. */
export function runOnTerminal({ workstation }: Scene, args: readonly string[]) {
  let output = "";
  let answeredUpTo = 0;
  const child = Bun.spawn(workstation.enter(["TERM=dumb", "shoal", ...args]), {
    terminal: {
      cols: 200,
      rows: 50,
      data: (_terminal, bytes) => void (output += Buffer.from(bytes).toString()),
    },
  });
  const hasExited = () => child.exitCode !== null || child.signalCode !== null;
  const type = (text: string) => {
    if (!hasExited()) child.terminal?.write(text);
  };
  return {
    exited: child.exited,
    hasExited,
    output: () => output,
    type,
    answer: async (prompt: string, text: string) => {
      await waitFor(
        `the prompt "${prompt}"`,
        () => output.includes(prompt, answeredUpTo) || hasExited(),
      );
      if (hasExited()) throw new Error(`shoal exited before the prompt "${prompt}":\n${output}`);
      answeredUpTo = output.length;
      type(`${text}\r`);
    },
  };
}

/** Records the arguments and the environment of every program that the hosts' sshd or a workstation command starts. */
export async function traceCommands({ workstation }: Scene, hosts: readonly SystemdHost[]) {
  const pathOf = (name: string) => join(workstation.home, `${name}.trace`);
  const strace = (name: string) => [
    "strace",
    "-fv",
    "-s1000000",
    "-etrace=execve,execveat",
    "-o",
    pathOf(name),
  ];
  const tracers = await Promise.all(
    hosts.map(async (host) => {
      // The kernel translates the PIDs in this file for the reader's namespace.
      const pid = readFileSync(
        host.pathOf("/sys/fs/cgroup/system.slice/ssh.service/cgroup.procs"),
        "utf8",
      ).split("\n")[0];
      const tracer = Bun.spawn([...strace(host.name), "-q", `-p${pid}`]);
      await waitFor(
        "strace to attach",
        () => !/^TracerPid:\s0$/m.test(readFileSync(`/proc/${pid}/status`, "utf8")),
      );
      return tracer;
    }),
  );
  return {
    onWorkstation: (command: readonly string[]) => [
      ...strace("workstation"),
      "--seccomp-bpf",
      ...workstation.enter(command),
    ],
    /** Returns the workstation's record, and then those of the hosts. */
    finish: async () => {
      for (const tracer of tracers) tracer.kill();
      await Promise.all(tracers.map(({ exited }) => exited));
      return ["workstation", ...hosts.map(({ name }) => name)].map((name) =>
        readFileSync(pathOf(name), "utf8"),
      );
    },
  };
}
