/** A user who changes several things in the file at once, and deploys it with any command. See DESIGN.md. */
import { leftVolumeActions, rollbackAction } from "../../../agent/specs/validate/service-change.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { DEPENDS_ON_LABEL } from "../../../core/objects/start-order.ts";
import type { Application } from "./application.ts";
import { CRASHING_IMAGE, LATE_CRASHING_IMAGE } from "./hosts.ts";
import { chance, DIRECTORY, fail, pick, ROLE_LABEL, type Sim, STACK, type Steps } from "./types.ts";
import { withTakeovers } from "../../../core/scheduler/takeover.ts";

export function createEdits(sim: Sim) {
  const storage = pick(sim, ["directory", "directory", "volume", "both"] as const);
  const file = { command: "serve", schema: 0, constraints: [] as string[] };
  sim.trace(`storage: ${storage}`);

  const adapt = (spec: ServiceSpec): ServiceSpec[] => {
    const { Labels: labels = {}, TaskTemplate: template } = spec;
    const Mounts = (template.ContainerSpec.Mounts ?? []).flatMap((mount): (typeof mount)[] => {
      const directory = {
        ...mount,
        Type: "bind",
        Source: `${DIRECTORY}${String(mount["Source"])}`,
      };
      if (storage === "both") return [mount, { ...directory, Target: directory.Source }];
      return [storage === "volume" ? mount : directory];
    });
    const Labels = Object.fromEntries(
      Object.entries(labels).filter(
        ([it]) => storage !== "directory" || !it.startsWith("shoal.backup."),
      ),
    );
    const ContainerSpec = { ...template.ContainerSpec, Mounts };
    if (labels[ROLE_LABEL] !== "db")
      return [{ ...spec, Labels, TaskTemplate: { ...template, ContainerSpec } }];
    const TaskTemplate = {
      ...template,
      ContainerSpec: { ...ContainerSpec, Args: [file.command] },
      Placement: { Constraints: file.constraints },
    };
    if (file.schema === 0) return [{ ...spec, Labels, TaskTemplate }];
    const migration: ServiceSpec = {
      Name: `${STACK}_migrate`,
      Labels: { [STACK_LABEL]: STACK, [ROLE_LABEL]: "migrate" },
      Mode: { ReplicatedJob: { MaxConcurrent: 1, TotalCompletions: 1 } },
      TaskTemplate: { ...template, ContainerSpec: { Image: `migrate:${file.schema}`, Mounts } },
    };
    const order = { [DEPENDS_ON_LABEL]: `${migration.Name}:completed` };
    return [migration, { ...spec, Labels: { ...Labels, ...order }, TaskTemplate }];
  };

  const steps = (app: Application): Steps => {
    const any = <T>(items: readonly T[]) => pick(sim, items) ?? fail("nothing to choose");
    const changes = [
      () => (app.file.name = any(["db", "postgres", "store"])),
      () =>
        (app.file.image = any(["db:1", "db:2", "other:1", CRASHING_IMAGE, LATE_CRASHING_IMAGE])),
      () => (file.command = any(["serve", "tuned"])),
      () => (file.schema = any([0, 1, 2, 3])),
      () => (file.constraints = any([[], [`node.hostname!=${any(sim.hosts).name}`]])),
    ];
    const edit = (deploy: () => void) => () => {
      for (const change of changes) if (chance(sim, 0.4)) change();
      sim.trace(`  ${JSON.stringify(file)}`);
      try {
        deploy();
      } finally {
        if (app.file.image.startsWith("crash")) app.file.image = "db:1";
        file.constraints = [];
      }
    };
    return {
      edit: [10, edit(() => app.deploy())],
      "edit-with-docker": [5, edit(() => app.deployWithDocker())],
      "edit-without-pruning": [2, edit(() => app.deployWithDocker({ isPruning: false }))],
      "roll-back-service": [
        2,
        () => {
          const service = any(sim.view.services());
          const action = rollbackAction(sim.view, service, {
            version: service.version,
            nowMs: sim.nowMs(),
            waits: withTakeovers(sim.view, service.previousSpec ?? fail("no previous spec"), {
              isRollback: true,
              nowMs: sim.nowMs(),
            }),
          });
          sim.propose([action, ...leftVolumeActions(sim.view, service)]);
          sim.onNamed?.(sim.view.service(service.id)?.spec ?? service.spec, false);
        },
      ],
    };
  };
  return { adapt, steps };
}
