/**
 * Runs Debian's Prometheus as a service that mounts the manager's Docker socket for service discovery. Its binary and
 * libraries are mounted from this machine. The targets that it finds on shoal must equal those on Docker Swarm.
 */
import { expect, test } from "bun:test";
import { copyFileSync, renameSync } from "node:fs";
import { join } from "node:path";
import { allowSwarm } from "../../../scripts/lab/stock-swarm.ts";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const ROLES = ["services", "tasks", "nodes"];
const CONFIG = `scrape_configs:
${ROLES.map(
  (role) => `- job_name: ${role}
  dockerswarm_sd_configs:
  - { host: "unix:///var/run/docker.sock", role: ${role}, refresh_interval: 1s }
`,
).join("")}`;
/** Bind mounts as [source, target, option]: Prometheus from the host, and the Docker socket at its usual path. */
const MOUNTS = [
  ["/usr", "/usr", ",readonly"],
  ["/usr/lib", "/lib", ",readonly"],
  ["/usr/lib64", "/lib64", ",readonly"],
  ["/var/run/docker.sock", "/var/run/docker.sock", ""],
];

type Labels = Record<string, string>;
type Docker = (...args: string[]) => Promise<string>;

/** Creates a swarm with several kinds of service, including Prometheus. */
async function fill(lab: Lab, docker: Docker): Promise<void> {
  await docker("swarm", "init", "--advertise-addr", lab.host(1).address);
  await docker("network", "create", "-d", "overlay", "--label", "of=shop", "shop");
  const path = join(lab.dir, "prometheus.yml");
  await Bun.write(path, CONFIG);
  await docker("config", "create", "prometheus", path);
  const create = (name: string, ...args: string[]) =>
    docker("service", "create", "--detach", "--name", name, ...args);
  const labels = ["--label", "tier=front", "--container-label", "team=a"];
  await create("web", "--network", "shop", "--replicas", "2", ...labels, "lab");
  await create("agent", "--mode", "global", "-p", "published=8081,target=80,mode=host", "lab");
  await create(
    "prometheus",
    ...MOUNTS.flatMap(([source, target, option]) => [
      "--mount",
      `type=bind,source=${source},target=${target}${option}`,
    ]),
    "--config=source=prometheus,target=/prometheus.yml",
    "--publish=published=9090,target=9090,mode=host",
    "lab",
    "/usr/bin/prometheus",
    "--config.file=/prometheus.yml",
    "--storage.tsdb.path=/data",
  );
}

/** Returns one line per discovered target, without the IDs and addresses, which differ between clusters. */
async function found(lab: Lab): Promise<string[]> {
  const url = `http://${lab.host(1).address}:9090/api/v1/targets?state=active`;
  // The cast follows Prometheus's API.
  const { data } = JSON.parse(await lab.client.curl(url)) as {
    data: { activeTargets: { discoveredLabels: Labels }[] };
  };
  const isOwn = (name: string) => /_id$|address|engine_version|^job$|^__scrape/.test(name);
  return data.activeTargets
    .map(({ discoveredLabels }) => {
      const labels = Object.entries(discoveredLabels)
        .filter(([name]) => name !== "__metrics_path__" && name !== "__scheme__" && !isOwn(name))
        .map(([name, value]) => `${name.replace("__meta_dockerswarm_", "")}=${value}`);
      return [discoveredLabels["job"], ...labels.toSorted()].join(" ");
    })
    .toSorted();
}

const areUp = (lines: string[]) =>
  lines.filter((line) => line.includes("task_state=running")).length === 4;
const allUp = (lab: Lab) =>
  waitFor(
    "four running tasks in Prometheus",
    async () => {
      const lines = await found(lab);
      return areUp(lines) && lines;
    },
    { intervalMs: 500 },
  );

let swarmTargets: string[] = [];

describeLab("Prometheus on Docker Swarm", { hosts: 1, tools: ["prometheus"] }, (made) => {
  test("finds services, tasks and nodes", async () => {
    const lab = made();
    await allowSwarm(lab);
    await fill(lab, (...args) => lab.host(1).engine(...args));
    swarmTargets = await allUp(lab);
    expect(swarmTargets.map((line) => line.split(" ")[0])).toEqual([
      "nodes",
      "services",
      "tasks",
      "tasks",
      "tasks",
      "tasks",
    ]);
  });
});

describeLab("Prometheus", { hosts: 1, agents: true, tools: ["prometheus"] }, (made) => {
  test("finds the same targets on shoal, also after the agent is restarted and upgraded", async () => {
    const lab = made();
    const host = lab.host(1);
    await fill(lab, host.docker);
    expect(await allUp(lab)).toEqual(swarmTargets);

    const own = () => host.engine("ps", "-q", "--no-trunc", "--filter", "volume=/prometheus.yml");
    const container = await own();
    expect(container).toMatch(/^[0-9a-f]{64}$/);
    await host.killAgent();
    await host.startAgent();
    // Replace the binary by renaming a new file over it, as an upgrade does.
    const program = join(lab.dir, "bin", "shoal");
    copyFileSync(program, `${program}.new`);
    renameSync(`${program}.new`, program);
    await host.killAgent();
    await host.startAgent();

    const late = ["--name", "late", "-p", "published=8082,target=80,mode=host", "lab"];
    await host.docker("service", "create", "--detach", ...late);
    const names = await waitFor("the new service's task", async () => {
      const lines = await found(lab);
      return lines.some((line) => line.includes("service_name=late")) && lines;
    });
    expect(names.filter((line) => !line.includes("=late"))).toEqual(swarmTargets);
    expect(await own()).toBe(container);
  });
});
