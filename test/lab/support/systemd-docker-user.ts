/** `app.service`: a unit that knows nothing about shoal, and runs `docker` when it starts and stops. */
import { readFileSync } from "node:fs";
import type { SystemdHost } from "./systemd-lab.ts";

const RESULTS = "/var/log/app.results";

// The pause lets shoal stop first, unless something orders it after this unit.
const SCRIPT = `
if [ $1 = stop ]; then sleep 1; fi
use_cluster() { docker node update --label-add app=$1 $(hostname) && docker service ls; }
if output=$({ docker $1 plain && { ! $USES_CLUSTER || use_cluster $1; }; } 2>&1); then output=ok; fi
echo $1 $output >> ${RESULTS}
`;

/** Creates, enables and starts the unit. With `usesCluster`, it also reads and changes the cluster. */
export async function installDockerUser(
  host: SystemdHost,
  { usesCluster }: { usesCluster: boolean },
): Promise<void> {
  host.writeFile("/usr/local/lib/app.sh", SCRIPT);
  host.writeFile(
    "/etc/systemd/system/app.service",
    `[Unit]
Requires=docker.service
After=docker.service

[Service]
Type=oneshot
RemainAfterExit=yes
Environment=USES_CLUSTER=${usesCluster}
EnvironmentFile=-/etc/app.env
ExecStart=/bin/sh /usr/local/lib/app.sh start
ExecStop=/bin/sh /usr/local/lib/app.sh stop

[Install]
WantedBy=multi-user.target
`,
  );
  await host.run(["docker", "create", "--name=plain", "lab"]);
  await host.run(["systemctl", "enable", "--now", "app"]);
  takeResults(host);
}

/** Returns one line for each start and stop since the last call: "start ok", or the verb and the error. */
export function takeResults(host: SystemdHost): string[] {
  const lines = readFileSync(host.pathOf(RESULTS), "utf8").trim().split("\n");
  host.writeFile(RESULTS, "");
  return lines;
}

/** Selects shoal's Docker context for root, as the manual describes. */
export async function useContext(host: SystemdHost): Promise<void> {
  const endpoint = "--docker=host=unix:///run/shoal/docker.sock";
  await host.run(["docker", "context", "create", "shoal", endpoint]);
  await host.run(["docker", "context", "use", "shoal"]);
}
