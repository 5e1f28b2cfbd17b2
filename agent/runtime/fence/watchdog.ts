/** The process that kills the containers whose leases have run out. It needs neither the agent nor the engine. */
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { waitUntil } from "../../../net/wait.ts";

const START_TIMEOUT_MS = 5_000;

/**
 * A lease file starts with its deadline, in the hundredths of a second of /proc/uptime, and its container's ID. Only
 * that container's cgroup has the ID in its name. A running watchdog outlives upgrades, so keep these two fields.
 */
const SCRIPT = `cd "\${0%/*}" || exit 0
echo -1000 > /proc/self/oom_score_adj
echo $$ > watchdog.pid || exit 1
while read -r owner < watchdog.pid && [ "$owner" = $$ ]; do
  read -r now rest < /proc/uptime
  for file in *.lease; do
    read -r deadline container rest < "$file" || continue
    [ \${#container} = 64 ] && [ "\${now%.*}\${now#*.}" -ge "$deadline" ] || continue
    for path in $(grep -lsF "$container" "$1"/[0-9]*/cgroup); do
      true > "\${file%.lease}.killed"
      path=\${path%/cgroup}
      kill -9 "\${path##*/}"
    done
  done
  sleep 0.5 || sleep 1
done 2> /dev/null
exit 0
`;

export function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return "";
  }
}

export function replaceFile(path: string, text: string): void {
  writeFileSync(`${path}.new`, text);
  renameSync(`${path}.new`, path);
}

function isRunning(dir: string): boolean {
  const pid = Number(readOrEmpty(join(dir, "watchdog.pid")));
  const isAwake = /\) [RSD] /.test(readOrEmpty(`/proc/${pid}/stat`));
  return isAwake && readOrEmpty(`/proc/${pid}/cmdline`).includes(dir);
}

/** In the agent's unit, the watchdog would be frozen or killed with it. In a shutdown it outlasts the tasks. */
function launcher(): string[] {
  if (!existsSync("/run/systemd/system")) return ["/bin/sh", "-c", '"$@" 2> /dev/null &', "sh"];
  return [
    "systemd-run",
    "--quiet",
    "--collect",
    `--unit=shoal-fence-${Date.now()}`,
    "--description=Kills the shoal tasks whose leases have expired",
    ...["Restart=on-failure", "DefaultDependencies=no", "Nice=-10"].map((it) => `--property=${it}`),
  ];
}

/**
 * Starts a watchdog for the leases in `dir` unless one is running, and returns why that failed. It exits when the
 * directory is removed or another one takes over.
 */
export async function ensureWatchdog(dir: string, procDir = "/proc"): Promise<string | undefined> {
  if (isRunning(dir)) return undefined;
  const script = join(dir, "watchdog.sh");
  replaceFile(script, SCRIPT);
  const child = Bun.spawn([...launcher(), "/bin/sh", script, procDir], {
    stdio: ["ignore", "ignore", "pipe"],
    detached: true,
    timeout: START_TIMEOUT_MS,
  });
  const [code, stderr] = await Promise.all([child.exited, child.stderr.text()]);
  const wait = { periodMs: 10, timeoutMs: code === 0 ? START_TIMEOUT_MS : 0 };
  if (await waitUntil(wait, () => isRunning(dir))) return undefined;
  return stderr.trim().slice(0, 200) || "it has exited";
}
