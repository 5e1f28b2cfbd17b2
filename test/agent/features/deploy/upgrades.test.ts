/**
 * Every usual way to upgrade a database, after every usual history. The old version writes each second, and a job
 * copies what it finds when it starts. The new version must get the last write, unless its deployment is refused.
 */
import { describe, expect, test } from "bun:test";
import { composeToModel } from "../../../../agent/specs/stacks/compose/compose.ts";
import { planStack } from "../../../../agent/specs/stacks/plan.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { volumesOf } from "../../../../core/volumes/task-volumes.ts";
import { record } from "../../../core/inventory/fixture.ts";
import { IS_FULL } from "../../../fixtures/full.ts";
import { createScenario } from "./scenario.ts";

const DATA = "/var/lib/postgresql/data";
const SCRIPTS = "/docker-entrypoint-initdb.d";

/** The variables tell the model where a server has its data and its scripts, and what a job copies. */
const server = (image: string, data: string, scripts?: string) => ({
  image,
  volumes: [`${data}:${DATA}`, ...(scripts ? [`${scripts}:${SCRIPTS}:ro`] : [])],
  environment: { PGDATA: DATA, AT: data, ...(scripts && { SCRIPTS: scripts }) },
});
const copy = (from: string, to: string) => ({
  image: "done:2",
  volumes: [`${from}:/from:ro`, `${to}:/to`],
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
    "a dump and a load": { old, next: plain, jobs: [copy(a, dump), copy(dump, b)] },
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
} as const;
/** Only a stateful service waits for a job on which it does not depend. */
const FILES = [
  { isProject: true, hasOrder: true },
  { isProject: true, hasOrder: false },
  { isProject: false, hasOrder: true },
];
/** The first four have no reason for a refusal. */
const HISTORIES = [
  "upgrade",
  "rename",
  "remove upgrade",
  "upgrade upgrade",
  "rehearse upgrade",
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
    old: { db: old },
    rehearse: { ...all, db: old },
    try: { ...all, db: old, test: upgraded("ok:2") },
    stop: { ...all, db: { ...old, deploy: { replicas: 0 } } },
    upgrade: { ...all, db: upgraded("ok:2") },
    rename: { ...all, pg: upgraded("ok:2") },
    fail: { ...all, db: upgraded("missing") },
  }[step];
}

/** Returns how the last step has ended. The old version starts on the other node than `emptyId`. */
function play(
  history: string,
  method: Method,
  file: (typeof FILES)[number],
  emptyId: string,
): string {
  const s = createScenario();
  for (const { id } of s.view.nodes())
    s.apply([{ type: "update", table: "node", id, set: { volumeReport: "complete" } }]);
  /** The second of the latest write that each node has in each place. */
  const disks = new Map<string, number>();
  const seen = new Set<string>();
  let [second, lastWrite, outcome] = [0, 0, ""];
  const act = ({ id, nodeId = "", serviceName, spec: { ContainerSpec } }: Task) => {
    const at = (name: string) =>
      `${nodeId} ${ContainerSpec.Env?.find((it) => it.startsWith(`${name}=`))?.split("=")[1]}`;
    if (ContainerSpec.Image === "ok:1") disks.set(at("AT"), (lastWrite = second));
    else if (ContainerSpec.Image === "done:2") {
      // Without a dependency, a job has to wait for its input itself, and so gets that of the same deployment.
      if (!seen.has(id) || (!file.hasOrder && serviceName === "s_job1"))
        disks.set(at("TO"), disks.get(at("FROM")) ?? 0);
    } else {
      const found = disks.getOrInsert(at("AT"), disks.get(at("SCRIPTS")) ?? 0);
      if (serviceName !== "s_test") outcome = found === lastWrite ? "complete" : "lacks writes";
    }
    seen.add(id);
  };
  const run = () => {
    for (const end = second + 25; second++ < end; s.run(1))
      for (const task of s.view.tasks().filter(({ status }) => status.state === "running")) {
        const { nodeId = "" } = task;
        for (const { name } of volumesOf(task))
          if (!s.view.volume(volumeId({ nodeId, name })))
            s.apply([record(nodeId, name, { hostname: `host-${nodeId}` })]);
        act(task);
      }
  };
  const deploy = (services: object | undefined) => {
    const text = JSON.stringify({ services, volumes: { a: {}, b: {}, dump: {} } });
    const files = [{ name: "compose.yaml", text }];
    const project = file.isProject && {
      project: { Files: ["compose.yaml"], Profiles: [], Paths: {} },
    };
    const { model } = composeToModel({ stack: "s", files, env: {}, contents: {}, ...project });
    const deployment = {
      name: "s",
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
  const setAvailability = (Availability: "active" | "drain") => {
    const { spec } = s.view.node(emptyId) ?? expect.unreachable();
    s.apply([
      { type: "update", table: "node", id: emptyId, set: { spec: { ...spec, Availability } } },
    ]);
  };
  setAvailability("drain");
  for (const step of ["old", ...history.split(" ")]) {
    outcome = "waits";
    try {
      if (step !== "remove") deploy(servicesAt(step, method, file.hasOrder));
      else s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    } catch (error) {
      if (!(error instanceof ClusterError) || error.code !== "failed-precondition") throw error;
      return "refused";
    }
    run();
    setAvailability("active");
  }
  return outcome;
}

describe.each(Object.entries(STORAGE))("an upgrade on %s", (_, places) => {
  const cases = Object.entries(methodsOn(places)).flatMap(([name, method]) =>
    FILES.map((file) => ({ name, method, file, text: JSON.stringify(file) })),
  );
  test.each(cases)("through $name gets the last write $text", ({ method, file }) => {
    const histories = IS_FULL ? HISTORIES : HISTORIES.slice(0, 5);
    const wrong = histories.flatMap((history, at) =>
      (IS_FULL ? ["n1", "n2"] : ["n1"]).flatMap((emptyId) => {
        const outcome = play(history, method, file, emptyId);
        const isRight = outcome === "complete" || (at >= 4 && outcome === "refused");
        return isRight ? [] : `${history}, ${emptyId} empty: ${outcome}`;
      }),
    );
    expect(wrong).toEqual([]);
  });
});
