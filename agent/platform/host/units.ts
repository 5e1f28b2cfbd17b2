/**
 * The systemd units that support shoal.service, which install.sh writes. They are part of the binary, so that a host
 * also gets them from `shoal upgrade`. See ../../api/socket/DESIGN.md.
 */
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { readText, writeAtomically } from "../../../net/pki/atomic-file.ts";
import { DEFAULT_SOCKET } from "./default-paths.ts";
import { standbySocketOf } from "./standby-socket.ts";
import { hasSystemd, systemctl } from "./systemctl.ts";

export const AGENT_UNIT = "shoal.service";
export const STOP_ORDER_UNIT = "shoal-stop-order.service";
const STANDBY_UNIT = "shoal-standby.socket";
const STANDBY_PROXY_UNIT = "shoal-standby.service";
/** Not /etc/systemd/system, so that administrators can override or mask the units there. */
const UNIT_DIR = "/usr/local/lib/systemd/system";
/** The paths of the binary that install.sh and the Debian package install. */
const LOCAL_BINARY = "/usr/local/bin/shoal";
const PACKAGE_BINARY = "/usr/bin/shoal";
const STANDBY = standbySocketOf(DEFAULT_SOCKET);

const HEADER =
  "# Written by shoal, which overwrites changes. To override a setting, use systemctl edit.\n";
const UNSET_ENVIRONMENT = `UnsetEnvironment=BUN_BE_BUN BUN_OPTIONS BUN_INSPECT BUN_INSPECT_PRELOAD BUN_INSTALL
UnsetEnvironment=NODE_OPTIONS NODE_EXTRA_CA_CERTS NODE_TLS_REJECT_UNAUTHORIZED`;
const check = (binary: string) => `timeout 30 ${binary} systemd check`;

/** Unit files by their path below UNIT_DIR. install.sh lists the same paths, to remove or restore them. */
const unitsFor = (binary: string): Record<string, string> => ({
  [`${AGENT_UNIT}.d/10-shoal.conf`]: `[Unit]
Wants=${STANDBY_UNIT} ${STOP_ORDER_UNIT}

[Service]
# After a downgrade, remove the standby socket: older agents do not start while it has their socket's path.
ExecStartPre=-/bin/sh -c 'if [ -S ${STANDBY} ] && ${check(binary)} 2>&1 | grep -q "unknown command"; then \\
  rm -f ${STANDBY} ${DEFAULT_SOCKET}; fi'
# An agent that crashes cannot switch to the standby socket itself.
ExecStopPost=-/bin/sh -c '[ ! -S ${STANDBY} ] || ln -f ${STANDBY} ${DEFAULT_SOCKET}'
`,

  [STANDBY_UNIT]: `[Unit]
Description=Shoal API socket while the agent is down
# Keep listening during shutdown.
DefaultDependencies=no
After=sysinit.target
Before=docker.service ${AGENT_UNIT}

[Socket]
ListenStream=${STANDBY}
SocketMode=0660
RemoveOnStop=yes
# SocketGroup= would fail on a host without the group.
ExecStartPost=-/bin/chgrp -f docker ${STANDBY}
ExecStartPost=-/bin/sh -c '[ -e ${DEFAULT_SOCKET} ] || ln ${STANDBY} ${DEFAULT_SOCKET}'
ExecStopPre=-/bin/sh -c '[ ! ${DEFAULT_SOCKET} -ef ${STANDBY} ] || rm ${DEFAULT_SOCKET}'
`,

  [STANDBY_PROXY_UNIT]: `[Unit]
Description=Shoal API proxy while the agent is down
# A dependency on a unit that is stopping would keep this unit from starting during shutdown.
DefaultDependencies=no

[Service]
# If the binary is broken, connect clients directly to Docker Engine.
ExecStart=/bin/sh -c 'if ${check(binary)}; then exec ${binary} systemd standby; fi; \\
  engine=/run/docker-engine.sock; [ -S $$engine ] || engine=/run/docker.sock; \\
  exec /lib/systemd/systemd-socket-proxyd --exit-idle-time=5s $$engine'
SyslogIdentifier=shoal-standby
LimitCORE=0
${UNSET_ENVIRONMENT}
`,

  [STOP_ORDER_UNIT]: `[Unit]
Description=Shoal agent's wait for units that use Docker at shutdown
After=${AGENT_UNIT}

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=-${binary} systemd wait-for-docker-users
TimeoutStopSec=100
${UNSET_ENVIRONMENT}
`,

  // Applies to the scopes of all socket holders (../../api/socket/holder.ts), including those that an older version
  // started.
  "shoal-socket-.scope.d/10-shoal.conf": `[Unit]
# At shutdown, keep serving the Docker socket until Docker has stopped.
Before=docker.service shoal-socket.service
`,
});

/** Writes the units that are missing or differ, below the directory `root`. Returns the paths that it wrote. */
export function writeUnits(root = "/"): string[] {
  // During an upgrade, the process runs from a file next to the installed binary.
  const isPackaged = dirname(process.execPath) === dirname(join(root, PACKAGE_BINARY));
  return Object.entries(unitsFor(isPackaged ? PACKAGE_BINARY : LOCAL_BINARY)).flatMap(
    ([name, text]) => {
      const path = join(root, UNIT_DIR, name);
      if (readText(path) === HEADER + text) return [];
      mkdirSync(dirname(path), { recursive: true, mode: 0o755 });
      writeAtomically(path, HEADER + text, 0o644);
      return [path];
    },
  );
}

/**
 * Brings the units up to date and starts them, if install.sh or the package installed this agent. `binary` is the
 * path from which the init system starts the agent. Returns the paths that it wrote.
 */
export async function updateUnits(binary: string): Promise<string[]> {
  if (![LOCAL_BINARY, PACKAGE_BINARY].includes(binary) || !hasSystemd()) return [];
  if (!readFileSync("/proc/self/cgroup", "utf8").includes(`/${AGENT_UNIT}\n`)) return [];
  const written = writeUnits();
  if (written.length > 0) {
    await systemctl("daemon-reload");
    await systemctl("start", "--no-block", STOP_ORDER_UNIT);
  }
  if (!existsSync(STANDBY)) {
    // systemd refuses to start a socket while its service still runs on an earlier one.
    await systemctl("stop", STANDBY_PROXY_UNIT);
    await systemctl("restart", "--no-block", STANDBY_UNIT);
  }
  return written;
}
