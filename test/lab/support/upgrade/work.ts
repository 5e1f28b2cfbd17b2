/**
 * The workload that runs during an upgrade: services under traffic, a stateful service, a global service, a stack, jobs
 * and secrets. Commands are sent to the managers in round-robin order.
 */
import { waitFor } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import { get } from "../chaos/cluster-state.ts";
import { bunMounts } from "../traffic/bun-container.ts";

/** Published port of the service that is never updated. */
export const STEADY_PORT = 8_080;
/** Published port of the service that is updated in every round. */
export const CHANGING_PORT = 8_081;
/** The secret that all initial services use. */
export const PASSWORD = { name: "password", text: "swordfish" };

const QUICK = "--detach --no-resolve-image --restart-delay 200ms".split(" ");
const SERVER = ["lab:latest", "/bin/bun", "/traffic/server.ts"];

const create = (manager: Host, line: string, ...more: string[]) =>
  manager.docker("service", "create", ...QUICK, ...line.split(" "), ...more);

/** Creates the initial network, secret and services. */
export async function createAll(manager: Host): Promise<void> {
  await manager.docker("network", "create", "-d", "overlay", "shop");
  await manager.run(["docker", "secret", "create", PASSWORD.name, "-"], { stdin: PASSWORD.text });
  const used = `--network shop --secret ${PASSWORD.name}`;
  // The health check keeps traffic away from a server that is not listening yet, which would look like an upgrade
  // failure.
  const health = ["--health-cmd", "wget -q -O /dev/null http://127.0.0.1/"];
  const web = (name: string, port: number, more: string) =>
    create(
      manager,
      `--name ${name} ${used} --publish ${port}:80 --env VERSION=${name} --health-interval 500ms ${more}`,
      ...health,
      ...bunMounts(),
      ...SERVER,
    );
  await web("steady", STEADY_PORT, "--replicas 4");
  await web("changing", CHANGING_PORT, "--replicas 2 --update-monitor 200ms");
  await create(manager, `--name every --mode global ${used} lab:latest`);
  const volume = "--mount type=volume,source=db-{{.Task.Slot}},target=/data";
  await create(
    manager,
    `--name db --label shoal.stateful=true --replicas 2 ${volume} ${used} lab:latest`,
  );
}

/** Returns the services that this round changes, whose containers may therefore be replaced. */
export const changedBy = (round: number) => [
  "changing",
  ...[round - 1, round].flatMap((some) => [`app${some}`, `job${some}`, `stack_web${some}`]),
];

/**
 * Runs one round: deploys, updates, runs jobs, and removes the previous round's objects. Commands rotate among
 * `managers`.
 * @throws {Error} when a command fails, or a task cannot read its secret.
 */
export async function work(managers: readonly Host[], round: number): Promise<void> {
  let turn = round;
  const next = (): Host => {
    turn += 1;
    const manager = managers[turn % managers.length];
    if (!manager) throw new Error("No managers");
    return manager;
  };
  const docker = (line: string) => next().docker(...line.split(" "));
  const last = round - 1;

  // The update finishes before any host creates a network, because 0.2.0 and earlier drop SYNs while Docker Engine
  // creates one. The client resends a SYN after a second to the same task, which refuses it if the update has stopped
  // that task in the meantime.
  const order = round % 2 === 0 ? "start-first" : "stop-first";
  await docker(
    `service update -d --update-order ${order} --env-add VERSION=round${round} changing`,
  );
  await waitUpdated(next(), "changing", `VERSION=round${round}`);

  await next().run(["docker", "secret", "create", `key${round}`, "-"], { stdin: `word${round}` });
  await docker(`network create -d overlay net${round}`);
  await create(
    next(),
    `--name app${round} --replicas 2 --network net${round} --secret key${round} lab:latest`,
  );
  await create(next(), `--name job${round} --mode replicated-job --replicas 2 lab:latest true`);
  const file = JSON.stringify({
    services: {
      [`web${round}`]: { image: "lab:latest", deploy: { replicas: 1 } },
    },
  });
  const deploy = "shoal stack deploy stack --detach --resolve-image never -c -".split(" ");
  await next().run(deploy, { stdin: file });
  if (last > 0) {
    await docker(`service rm app${last} job${last}`);
  }
  await waitSettled(next());
  if (last > 0) {
    await docker(`secret rm key${last}`);
    await docker(`network rm net${last}`);
  }
  await mustRead(managers, `app${round}`, `key${round}`, `word${round}`);
}

/** @throws {Error} when a running task of that service does not read `text` in the secret. */
export async function mustRead(
  hosts: readonly Host[],
  service: string,
  secret: string,
  text: string,
): Promise<void> {
  let readerCount = 0;
  for (const host of hosts) {
    const filter = `label=com.docker.swarm.service.name=${service}`;
    const ids = await host.engine("ps", "-q", "--filter", filter);
    for (const id of ids.split("\n").filter((line) => line !== "")) {
      const seen = await host.engine("exec", id, "cat", `/run/secrets/${secret}`);
      if (seen !== text) throw new Error(`A task of ${service} reads "${seen}" in ${secret}`);
      readerCount += 1;
    }
  }
  if (readerCount === 0) throw new Error(`No task of ${service} runs`);
}

// The subset of Docker's API types that this file reads.
type ApiService = {
  ID: string;
  Spec: { Name: string; Mode: Record<string, unknown> };
  UpdateStatus?: { State?: string };
  ServiceStatus: { RunningTasks: number; DesiredTasks: number; CompletedTasks: number };
};
type ApiTask = {
  ID: string;
  Spec: { ContainerSpec: { Env?: string[] } };
  DesiredState: string;
  Status: { State: string };
};

const ENDED = ["complete", "shutdown", "failed", "rejected", "remove", "orphaned"];

/** Waits until every task of the service that lacks the environment entry has exited. */
async function waitUpdated(manager: Host, service: string, env: string): Promise<void> {
  const filters = encodeURIComponent(JSON.stringify({ service: [service] }));
  await waitFor(`the old tasks of ${service} to exit`, async () => {
    const tasks = await get<ApiTask[]>(manager, `/tasks?filters=${filters}`);
    return tasks.every(
      ({ Spec, Status }) => Spec.ContainerSpec.Env?.includes(env) || ENDED.includes(Status.State),
    );
  });
}

/** Waits until all updates and jobs are complete and exactly the desired tasks are running. */
export async function waitSettled(manager: Host): Promise<void> {
  await waitFor(
    "all tasks to reach their desired state",
    async () => {
      const services = await get<ApiService[]>(manager, "/v1.41/services?status=true");
      const tasks = await get<ApiTask[]>(manager, "/tasks");
      const open = services.flatMap(({ Spec, UpdateStatus, ServiceStatus }) => {
        if (UpdateStatus?.State === "updating") return [`${Spec.Name} is updating`];
        const isJob = "ReplicatedJob" in Spec.Mode || "GlobalJob" in Spec.Mode;
        const { RunningTasks, CompletedTasks, DesiredTasks } = ServiceStatus;
        const done = isJob ? CompletedTasks : RunningTasks;
        return done === DesiredTasks ? [] : [`${Spec.Name} ${done} of ${DesiredTasks}`];
      });
      const leaving = tasks.filter(
        ({ DesiredState, Status }) => DesiredState !== "running" && !ENDED.includes(Status.State),
      );
      open.push(...leaving.map(({ ID, Status }) => `${ID} is still ${Status.State}`));
      if (open.length === 0) return true;
      throw new Error(open.join(", "));
    },
    { intervalMs: 200 },
  );
}
