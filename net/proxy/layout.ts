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

/** Returns the shell script that waits for the configuration in `dir` and then becomes HAProxy's master process. */
export function startScript(dir: string): string {
  const config = `${dir}/${CONFIG_DIR}/${CONFIG_FILE}`;
  const run = `${dir}/${RUN_DIR}`;
  return [
    // PID 1 ignores signals for which it has no handler.
    "trap 'exit 0' USR1 TERM",
    `until touch ${run}/${STARTED_FILE}; [ -e ${config} ]; do sleep 0.2; done`,
    `exec haproxy -W -db -S ${run}/${MASTER_SOCKET},mode,600 -f ${config}`,
  ].join("; ");
}
