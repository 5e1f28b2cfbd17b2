/**
 * Every usual way to upgrade a database, after every usual history. The old version writes each second, and a job
 * copies what it finds when it starts. The new version must get the last write, unless its deployment is refused.
 */
import { describe, expect, test } from "bun:test";
import { composeToModel } from "../../../../agent/specs/stacks/compose/compose.ts";
import { planStack } from "../../../../agent/specs/stacks/plan.ts";
import {
  createServiceAction,
  updateAction,
} from "../../../../agent/specs/validate/service-change.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { volumesOf } from "../../../../core/volumes/task-volumes.ts";
import { record } from "../../../core/inventory/fixture.ts";
import { IS_FULL } from "../../../fixtures/full.ts";
import { createScenario } from "./scenario.ts";

const DATA = "/var/lib/postgresql/data";
const SCRIPTS = "/docker-entrypoint-initdb.d";

/** A place is a volume or host directory, or `VOLUME#DIRECTORY`. */
const mountOf = (place: string) => place.split("#")[0];

/** The variables tell the model where a server has its data and its scripts, and what a job copies. */
const server = (image: string, data: string, scripts?: string) => ({
  image,
  volumes: [`${mountOf(data)}:${DATA}`, ...(scripts ? [`${scripts}:${SCRIPTS}:ro`] : [])],
  environment: {
    PGDATA: [DATA, ...data.split("#").slice(1)].join("/"),
    AT: data,
    ...(scripts && { SCRIPTS: scripts }),
  },
});
const copy = (from: string, to: string, seconds = 2) => ({
  image: `done:${seconds}`,
  volumes: [`${mountOf(from)}:/from:ro`, `${mountOf(to)}:/to`],
  environment: { FROM: from, TO: to },
  deploy: { mode: "replicated-job" },
});

type Method = { old: object; next(image: string): object; jobs: object[] };
function methodsOn([a, b, dump]: readonly [string, string, string]): Record<string, Method> {
  const old = server("ok:1", a);
  const plain = (image: string) => server(image, b);
  const loading = (image: string) => server(image, b, dump);
  return {
    "a copy": { old, next: plain, jobs: [copy(a, b)] },
    "a dump and a load": { old, next: plain, jobs: [copy(a, dump), copy(dump, b, 10)] },
    "a dump that the image loads": { old, next: loading, jobs: [copy(a, dump)] },
    "a dump among its scripts": {
      old: server("ok:1", a, dump),
      next: loading,
      jobs: [copy(a, dump)],
    },
  };
}

const STORAGE = {
  volumes: ["a", "b", "dump"],
  directories: ["/srv/pg/15", "/srv/pg/17", "/srv/dump"],
  "directories, with the dump in a volume": ["/srv/pg/15", "/srv/pg/17", "dump"],
  "a volume, to a directory": ["a", "/srv/pg/17", "dump"],
  "a directory, to a volume": ["/srv/pg/15", "b", "dump"],
  "one volume": ["a#15", "a#17", "dump"],
  "one directory": ["/srv/pg#15", "/srv/pg#17", "/srv/dump"],
} as const;
/** `docker stack deploy` drops the dependencies, and sends the services in any order. */
type File = {
  by: "deploy" | "stack deploy" | "docker" | "docker, reversed";
  isStateful: boolean;
  hasOrder: boolean;
  startsFirst?: boolean;
};
const FILES: File[] = [true, false].flatMap((is): File[] => [
  { by: "deploy", isStateful: true, hasOrder: is },
  { by: "stack deploy", isStateful: false, hasOrder: is },
  { by: is ? "docker" : "stack deploy", isStateful: false, hasOrder: false, startsFirst: true },
  { by: "docker", isStateful: is, hasOrder: false },
  { by: "docker, reversed", isStateful: is, hasOrder: false },
]);
/** The first five have no reason for a refusal. */
const HISTORIES = [
  "upgrade",
  "rename",
  "remove upgrade",
  "remove project",
  "upgrade upgrade",
  "rehearse upgrade",
  "scale old upgrade",
  "drain upgrade",
  "rehearse old upgrade",
  "rehearse rename",
  "rehearse stop upgrade",
  "rehearse remove upgrade",
  "try old upgrade",
  "stop upgrade",
  "stop rehearse upgrade",
  "fail upgrade",
  "fail old upgrade",
  "fail rehearse upgrade",
  "upgrade old upgrade",
  "upgrade old rename",
  "upgrade old remove upgrade",
];

function servicesAt(step: string, { old, next, jobs }: Method, hasOrder: boolean) {
  const after = (index: number) =>
    hasOrder &&
    index >= 0 && {
      depends_on: { [`job${index}`]: { condition: "service_completed_successfully" } },
    };
  const all = Object.fromEntries(jobs.map((it, at) => [`job${at}`, { ...it, ...after(at - 1) }]));
  const upgraded = (image: string) => ({ ...next(image), ...after(jobs.length - 1) });
  return {
    old: { db: { ...old, deploy: { replicas: 1 } } },
    drain: { db: old },
    scale: { db: { ...old, deploy: { replicas: 2 } } },
    project: { ...all, db: upgraded("ok:2") },
    rehearse: { ...all, db: old },
    try: { ...all, db: old, test: upgraded("ok:2") },
    stop: { ...all, db: { ...old, deploy: { replicas: 0 } } },
    upgrade: { ...all, db: upgraded("ok:2") },
    rename: { ...all, pg: upgraded("ok:2") },
    fail: { ...all, db: upgraded("missing") },
  }[step];
}

/** Returns how the last step has ended. The old version starts on the other node than `emptyId`. */
function play(history: string, method: Method, file: File, emptyId: string): string {
  const s = createScenario();
  for (const { id } of s.view.nodes())
    s.apply([{ type: "update", table: "node", id, set: { volumeReport: "complete" } }]);
  /** The second of the latest write that each node has in each place. */
  const disks = new Map<string, number>();
  const [seen, atStart] = [new Set<string>(), new Map<string, number>()];
  const traced = new Set<string>();
  let [second, lastWrite, outcome, home] = [0, 0, "", ""];
  const act = ({ id, nodeId = "", serviceName, slot, spec: { ContainerSpec } }: Task) => {
    const at = (name: string) =>
      `${nodeId} ${ContainerSpec.Env?.find((it) => it.startsWith(`${name}=`))?.split("=")[1]}`;
    if (ContainerSpec.Image === "ok:1") {
      // The clients of a second replica have other data.
      if (nodeId === (home ||= nodeId) || slot === 1) disks.set(at("AT"), (lastWrite = second));
    } else if (ContainerSpec.Image.startsWith("done")) {
      // Without a dependency, a job has to wait for its input itself, and so gets that of the same deployment.
      if (!seen.has(id) || (!file.hasOrder && serviceName.endsWith("_job1")))
        disks.set(at("TO"), disks.get(at("FROM")) ?? 0);
      if (disks.get(at("TO"))) traced.add(at("TO"));
    } else {
      const found = atStart.getOrInsert(
        id,
        disks.getOrInsert(at("AT"), disks.get(at("SCRIPTS")) ?? 0),
      );
      // The node rejects what its own jobs have copied too early (outdated-copies.test.ts).
      const isTraced = [at("AT"), at("SCRIPTS")].some((it) => traced.has(it));
      const failure = isTraced && nodeId === home ? "rejected" : "lacks writes";
      if (serviceName !== "s_test") outcome = found === lastWrite ? "complete" : failure;
    }
    seen.add(id);
  };
  const run = (seconds = 25) => {
    for (const end = second + seconds; second < end; second++, s.run(1))
      for (const task of s.view.tasks().filter(({ status }) => status.state === "running")) {
        const { nodeId = "" } = task;
        for (const { name } of volumesOf(task))
          if (!s.view.volume(volumeId({ nodeId, name })))
            s.apply([record(nodeId, name, { hostname: `host-${nodeId}` })]);
        act(task);
      }
  };
  const send = (specs: ServiceSpec[]) => {
    for (const { id, spec } of s.view.services())
      if (specs.every((it) => it.Name !== spec.Name))
        s.apply([{ type: "remove", table: "service", id }]);
    for (const sent of file.by === "docker" ? specs : specs.toReversed()) {
      const spec = { ...sent, TaskTemplate: { ...sent.TaskTemplate, Networks: [] } };
      const [live, nowMs] = [s.view.serviceByName(spec.Name), s.nowMs()];
      s.apply([
        live
          ? updateAction(s.view, live, spec, { version: live.version, nowMs })
          : createServiceAction(s.view, `${spec.Name}-${second}`, spec, nowMs),
      ]);
      run(1);
    }
  };
  const deploy = (stack: string, all: Record<string, object> = {}) => {
    const more = {
      ...(file.isStateful && { labels: { "shoal.stateful": "true" } }),
      ...(file.startsFirst && { update_config: { order: "start-first" } }),
    };
    const labelled = (it: { deploy?: object; image?: string }) =>
      it.image?.startsWith("done") ? it : { ...it, deploy: { ...it.deploy, ...more } };
    const services = Object.fromEntries(
      Object.entries(all).map(([name, it]) => [name, labelled(it)]),
    );
    const volumes = Object.fromEntries(["a", "b", "dump"].map((it) => [it, { name: `s_${it}` }]));
    const files = [{ name: "compose.yaml", text: JSON.stringify({ services, volumes }) }];
    const project = file.by === "deploy" && {
      project: { Files: ["compose.yaml"], Profiles: [], Paths: {} },
    };
    const { model } = composeToModel({ stack, files, env: {}, contents: {}, ...project });
    if (file.by.startsWith("docker")) return send(model.services);
    const deployment = {
      name: stack,
      files,
      model,
      prune: true,
      authOf: () => undefined,
      data: { secrets: new Map(), configs: new Map() },
      images: new Map(),
      imageVolumes: new Map(model.services.map(({ Name }) => [Name, []])),
      supervision: { onFailure: "keep" as const },
    };
    s.apply(planStack(s.view, deployment, s.tools()).actions);
  };
  const setAvailability = (id: string, Availability: "active" | "drain") => {
    const { spec } = s.view.node(id) ?? expect.unreachable();
    s.apply([{ type: "update", table: "node", id, set: { spec: { ...spec, Availability } } }]);
  };
  // The scenario watches a stack, which Docker's commands do not record.
  if (file.by.startsWith("docker")) s.deploy([]);
  setAvailability(emptyId, "drain");
  for (const step of ["old", ...history.split(" ")]) {
    outcome = "waits";
    try {
      if (step !== "remove")
        deploy(step === "project" ? "t" : "s", servicesAt(step, method, file.hasOrder));
      else s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    } catch (error) {
      if (!(error instanceof ClusterError) || error.code !== "failed-precondition") throw error;
      return "refused";
    }
    if (step === "drain") setAvailability(home, "drain");
    run();
    for (const { id } of s.view.nodes()) setAvailability(id, "active");
  }
  // A service that is not stateful may start elsewhere, with an alert.
  const isOpen = outcome === "waits" || (outcome === "lacks writes" && !file.isStateful);
  return isOpen && findUndecided(s.view, s.view.volumes()).length > 0 ? "asks" : outcome;
}

let turn = 0;
describe.each(Object.entries(STORAGE))("an upgrade on %s", (_, places) => {
  const cases = Object.entries(methodsOn(places)).flatMap(([name, method]) =>
    FILES.map((file) => ({ name, method, file, text: JSON.stringify(file) })),
  );
  test.each(cases)("through $name gets the last write $text", ({ method, file }) => {
    // The short form gives each case one history, in turn.
    const own = HISTORIES[turn++ % HISTORIES.length];
    const wrong = HISTORIES.flatMap((history, at) =>
      (IS_FULL ? ["n1", "n2"] : history === own ? ["n1"] : []).flatMap((emptyId) => {
        const outcome = play(history, method, file, emptyId);
        // Docker's command runs a job again each time.
        const isSound = at < (file.by.startsWith("docker") ? 4 : 5);
        const isRight =
          outcome === "complete" || (!isSound && /refused|rejected|asks/.test(outcome));
        return isRight ? [] : `${history}, ${emptyId} empty: ${outcome}`;
      }),
    );
    expect(wrong).toEqual([]);
  });
});
