/** `shoal end-command`: keeps the engine's connection of an abandoned command open until the command has ended. */
import { readdirSync, readFileSync } from "node:fs";
import { fetchEngine } from "../../platform/engine/transport.ts";
import { HELD_FD } from "../../platform/host/socket-holder.ts";

const RETRY_MS = 1_000;
const CALL_TIMEOUT_MS = 600_000;

/** Stops the command unless its input is complete. It may not have started yet, so one attempt is not enough. */
export async function endCommand(engineSocket: string, path: string, state: string) {
  const exit = () => process.exit(0);
  const drained = Bun.file(HELD_FD).stream().pipeTo(new WritableStream()).then(exit, exit);
  if (state === "complete") return drained;
  while (await stop(engineSocket, path).catch(() => true)) await Bun.sleep(RETRY_MS);
  return exit();
}

/** Returns false if the command no longer exists. */
async function stop(engineSocket: string, path: string): Promise<boolean> {
  const isExec = path.startsWith("/exec");
  const response = await fetchEngine(engineSocket, `${path}/${isExec ? "json" : "stop"}`, {
    method: isExec ? "GET" : "POST",
    timeoutMs: CALL_TIMEOUT_MS,
  });
  if (!isExec || !response.ok) return response.status !== 404;
  const exec = (await response.json()) as { Running: boolean; Pid: number; ContainerID: string };
  // With a runtime that uses virtual machines, the ID may be that of an unrelated process of this host.
  if (
    exec.Running &&
    exec.Pid > 1 &&
    readFileSync(`/proc/${exec.Pid}/cgroup`, "utf8").includes(exec.ContainerID)
  )
    // The engine cannot signal an exec instance. A process that outlived another would see its input end, so all are
    // frozen first, and none gets a signal that it can handle.
    for (const pid of [...freeze(exec.Pid), -exec.Pid]) signal(pid, "SIGKILL");
  return true;
}

/** Returns the process after its descendants, which `su` and `sudo` move out of its process group. */
function freeze(pid: number): number[] {
  if (!signal(pid, "SIGSTOP")) return [];
  const children = readdirSync(`/proc/${pid}/task`).flatMap(
    (thread) => readFileSync(`/proc/${pid}/task/${thread}/children`, "utf8").match(/\d+/g) ?? [],
  );
  return [...children.map(Number).flatMap(freeze), pid];
}

function signal(pid: number, name: NodeJS.Signals): boolean {
  try {
    return process.kill(pid, name);
  } catch {
    return false;
  }
}
