/** Helpers for the tests that run shoal alongside VPNs and host firewalls. */
import { join } from "node:path";
import type { NetFinding, NetReport } from "../../../../net/rpc/methods.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import { makeControlGroup } from "../../../../scripts/lab/processes.ts";
import { type Lab, waitFor } from "../lab.ts";

/** Returns a command line that runs `command` in the lab's cgroup, so that removing the lab stops its daemons. */
export async function inLabGroup(lab: Lab, command: readonly string[]): Promise<string[]> {
  const group = join(await makeControlGroup(`${lab.name}-lab/coexistence`), "cgroup.procs");
  return ["sh", "-ec", 'echo $$ > "$0"; exec "$@"', group, ...command];
}

/** Starts the global service `web`, which publishes port 8080, on an overlay network with the given flags. */
export async function createWeb(lab: Lab, ...networkFlags: string[]): Promise<void> {
  const { docker } = lab.host(1);
  await docker("network", "create", "-d", "overlay", ...networkFlags, "front");
  const flags = "--quiet --update-monitor 100ms --no-resolve-image --mode global --network front";
  await docker(...`service create ${flags} --name web -p 8080:80 lab:latest`.split(" "));
}

/** Waits until `request` has been answered by the task of every host. */
async function untilAllTasks(lab: Lab, what: string, request: () => Promise<string>) {
  const seen = new Set<string>();
  await waitFor(`all tasks ${what}`, async () => {
    seen.add((await request()).split(" ")[0] ?? "");
    return seen.size === lab.hosts.length;
  });
}

/** Waits until the external client has reached every task of `web` through this host. */
export function untilServedThrough(lab: Lab, host: Host): Promise<void> {
  return untilAllTasks(lab, `through ${host.name}`, () =>
    lab.client.curl(`http://${host.address}:8080/`, "--max-time", "2"),
  );
}

/** Waits until this host's task has reached every task of `web` through the virtual IP of the given family. */
export async function untilServedWithin(lab: Lab, host: Host, family: 4 | 6 = 4): Promise<void> {
  const id = await host.engine("ps", "-q", "--filter", "name=web\\.");
  const inside = (...command: string[]) => host.engine("exec", id, "timeout", "2", ...command);
  const type = family === 4 ? "a" : "aaaa";
  await untilAllTasks(lab, `from ${host.name} over IPv${family}`, async () => {
    const answer = await inside("nslookup", `-type=${type}`, "web.");
    const address = /^Name:.*\nAddress: (\S+)/m.exec(answer)?.[1] ?? "";
    return inside("wget", "-qO-", `http://${family === 4 ? address : `[${address}]`}/`);
  });
}

/** Runs `shoal net doctor` on the whole cluster and returns the warnings and errors, each with its node's name. */
export async function problemsOf(lab: Lab): Promise<(NetFinding & { node: string })[]> {
  const { stdout } = await lab.host(1).tryRun(["shoal", "net", "doctor", "--json"]);
  // The cast follows the JSON output of the binary under test.
  return (JSON.parse(stdout) as NetReport).nodes.flatMap(({ hostname, findings }) =>
    findings.flatMap((finding) =>
      finding.severity === "ok" ? [] : { ...finding, node: hostname },
    ),
  );
}

/** Waits until the doctor reports exactly these problems, as `node severity check about`, and returns them. */
export function untilProblems(lab: Lab, wanted: readonly string[]) {
  return waitFor(`the doctor to report [${wanted.join(", ")}]`, async () => {
    const problems = await problemsOf(lab);
    const names = problems.map((it) => `${it.node} ${it.severity} ${it.check} ${it.about}`);
    if (!Bun.deepEquals(names.toSorted(), wanted)) throw new Error(JSON.stringify(problems));
    return problems;
  });
}
