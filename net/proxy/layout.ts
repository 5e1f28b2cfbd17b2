/** The files through which the agent and the proxy's container communicate (DESIGN.md). */

/** The two subdirectories of the proxy's directory. The container can write only to `run`. */
export const CONFIG_DIR = "config";
export const RUN_DIR = "run";
/** The directory under which the container mounts them. */
export const CONTAINER_DIR = "/shoal";

export const CONFIG_FILE = "haproxy.cfg";
export const MASTER_SOCKET = "master.sock";
export const WORKER_SOCKET = "worker.sock";
/** The container touches this file when it starts, and while it waits for its first configuration. */
export const STARTED_FILE = "started";
/** Not empty while the container gives notice of its stop. */
export const LEAVING_FILE = "leaving";

/** Returns the value of HAProxy's option -S, which also identifies its processes. */
export const masterSocketArgument = (dir: string) => `${dir}/${RUN_DIR}/${MASTER_SOCKET},mode,600`;

/**
 * Returns the shell script that waits for the configuration in `dir` and then runs HAProxy's master process. It delays
 * the stop signal itself, so that a notice precedes every kind of stop.
 */
export function startScript(dir: string, noticeSeconds = 0): string {
  const config = `${dir}/${CONFIG_DIR}/${CONFIG_FILE}`;
  const run = `${dir}/${RUN_DIR}`;
  const haproxy = `haproxy -W -db -S ${masterSocketArgument(dir)} -f ${config}`;
  // The agent deletes the configuration when ingress is disabled.
  const pause = `left=${noticeSeconds}; while [ $left -gt 0 ] && [ -e ${config} ]; do sleep 1; left=$((left - 1)); done`;
  const withNotice = [
    `${haproxy} & pid=$!`,
    `trap 'trap "" USR1; echo > ${run}/${LEAVING_FILE}; ${pause}; kill -USR1 $pid; wait $pid; exit $?' USR1`,
    "trap 'kill $pid; wait $pid; exit $?' TERM",
    "wait $pid",
  ];
  return [
    // PID 1 ignores signals for which it has no handler.
    "trap 'exit 0' USR1 TERM",
    `: > ${run}/${LEAVING_FILE}`,
    `until touch ${run}/${STARTED_FILE}; [ -e ${config} ]; do sleep 0.2; done`,
    ...(noticeSeconds > 0 ? withNotice : [`exec ${haproxy}`]),
  ].join("; ");
}
