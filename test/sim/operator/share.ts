/** A database server whose files all hosts can reach, and that must never run twice. See DESIGN.md. */
import type { Mount } from "../../../core/objects/local-data.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { isRemoteServer } from "../../../core/placement/shared-servers.ts";
import type { Application } from "./application.ts";
import type { Operator } from "./commands.ts";
import { powerOff } from "./faults.ts";
import { CRASHING_IMAGE } from "./hosts.ts";
import { chance, type Container, fail, pick, ROLE_LABEL, type Sim, type Steps } from "./types.ts";

const TARGET = "/var/lib/postgresql/data";
const OPTIONS = {
  nfs: { type: "nfs", o: "addr=nas", device: ":/db" },
  device: { type: "none", o: "bind", device: "/mnt/db" },
};
/** The steps of the other profiles that need no local disk. */
export const SHARE_STEPS = new Set(
  `deploy deploy-crashing canary promote roll-back rename change-volume scale remove-stack cancel drain activate
  rebalance retire remove-node power-loss host-dies partition agent-restart leader-change`.split(
    /\s+/,
  ),
);

const isServer = ({ isRunning, task }: Container) =>
  isRunning && task.serviceLabels[ROLE_LABEL] === "db";

export function createShare(sim: Sim) {
  const any = <T>(items: readonly T[]) => pick(sim, items) ?? fail("nothing to choose");
  const kind = any(["nfs", "device", "directory"] as const);
  const file = { isStateful: chance(sim, 0.5), constraints: [] as string[] };
  sim.trace(`storage: ${kind}`);

  sim.remoteTargets = kind === "nfs" ? [] : [TARGET];
  sim.mayStart = ({ session }, task) =>
    session.isOpen || !isRemoteServer(task, task.status.remoteTargets);
  sim.onStart = (host, container) => {
    for (const other of isServer(container) ? sim.hosts : [])
      for (const { task } of other.containers.values().filter(isServer)) {
        const text = `${container.task.serviceName} starts on ${host.name} beside ${task.serviceName} on ${other.name}`;
        sim.violation("two-servers", text);
      }
  };

  const mountOf = ({ Source = "" }: Mount): Mount =>
    kind === "directory"
      ? { Type: "bind", Source: OPTIONS.device.device, Target: TARGET }
      : {
          Type: "volume",
          Source,
          Target: TARGET,
          VolumeOptions: { DriverConfig: { Name: "local", Options: OPTIONS[kind] } },
        };

  const adapt = (spec: ServiceSpec): ServiceSpec => {
    const { Labels = {}, TaskTemplate: template } = spec;
    const kept = Object.entries(Labels).filter(([it]) => !it.startsWith("shoal."));
    const Mounts = (template.ContainerSpec.Mounts ?? []).map(mountOf);
    return {
      ...spec,
      Labels: { ...Object.fromEntries(kept), ...(file.isStateful && { [STATEFUL_LABEL]: "true" }) },
      TaskTemplate: {
        ...template,
        ContainerSpec: { ...template.ContainerSpec, Mounts },
        Placement: { Constraints: file.constraints },
      },
    };
  };

  const serving = () =>
    any(sim.hosts.filter(({ containers }) => containers.values().some(isServer)));
  const later = (run: () => void) => void setTimeout(run, sim.random.next() * 150_000);

  const steps = (app: Application, operator: Operator): Steps => {
    const changes = [
      () => (app.file.name = any(["db", "postgres"])),
      () => (app.file.image = any(["db:1", "db:2", CRASHING_IMAGE])),
      () => (file.isStateful = !file.isStateful),
      () => (file.constraints = [`node.hostname!=${any(sim.hosts).name}`]),
    ];
    const edit = (deploy: () => void) => () => {
      for (const change of changes) if (chance(sim, 0.4)) change();
      sim.trace(`  ${JSON.stringify(file)}`);
      try {
        deploy();
      } finally {
        if (app.file.image === CRASHING_IMAGE) app.file.image = "db:1";
        file.constraints = [];
      }
    };
    const moveSlot = async () => {
      const service = any(sim.view.services());
      const command = `shoal slots move ${service.spec.Name} 1 --node ${any(sim.hosts).name}`;
      if (!(await operator.follow(service, command))) fail("the move is refused");
    };
    return {
      edit: [5, edit(() => app.deploy())],
      "edit-with-docker": [5, edit(() => app.deployWithDocker())],
      "move-slot": [2, moveSlot],
      "move-slot-unaware": [
        2,
        async () => {
          // The managers notice that only in their next round.
          const host = serving();
          host.isCutOff = true;
          later(() => (host.isCutOff = false));
          await moveSlot();
        },
      ],
      "server-cut-off": [
        6,
        () => {
          const host = serving();
          host.isCutOff = true;
          later(() => (host.isCutOff = false));
        },
      ],
      "server-boots-offline": [
        2,
        () => {
          const host = serving();
          powerOff(sim, host);
          host.isCutOff = true;
          later(() => (host.isOn = sim.view.node(host.id) !== undefined));
          later(() => (host.isCutOff = false));
        },
      ],
    };
  };
  return { adapt, steps };
}
