/** The client's side of a deployment, against scripted API responses. */
import { expect, test } from "bun:test";
import type { RevisionSummary } from "../../../../../agent/api/routes/deploy/stack-responses.ts";
import type { ApiClient } from "../../../../../agent/client/api-client.ts";
import {
  followDeployment,
  stableSecondsOf,
} from "../../../../../agent/client/cli/deploy/stack-wait.ts";
import { ClusterError } from "../../../../../core/errors.ts";

const CONVERGED_AT = "2026-01-01T00:00:10Z";
const SUPERVISED = { Outcome: "deploying", Supervision: { OnFailure: "rollback" } } as const;
const Failure = { Message: "service s_web failed: exit 3", Service: "s_web", TaskID: "t1" };

type Step =
  | {
      revisions?: Partial<RevisionSummary>[];
      state?: string;
      isHeld?: true;
      poolMove?: { Error?: string };
      replicas?: number;
      probe?: { Unanswered?: string };
      tasks?: object[];
    }
  | ClusterError;

const task = (ID: string, State = "running", more: object = {}) => ({
  ID,
  ServiceID: "web",
  Slot: 1,
  CreatedAt: "2026-01-01T00:00:00Z",
  UpdatedAt: "2026-01-01T00:00:05Z",
  DesiredState: State === "running" ? "running" : "shutdown",
  Spec: {},
  Status: { State },
  ...more,
});

/** Follows revision 1. Each poll of the stack gets the next step, and the last step repeats. */
function follow(
  steps: Step[],
  options: {
    stableSeconds?: number;
    timeoutSeconds?: number;
    log?: Buffer;
    isUnchanged?: boolean;
    failing?: object[];
    onProbe?: () => void;
    cutOffs?: string[];
    proxies?: (string | ClusterError)[];
  } = {},
) {
  let polls = 0;
  const json = async (path: string) => {
    if (path.endsWith("?tunnels=1&alerts=1")) {
      const CutOff = options.cutOffs?.shift();
      return { Services: options.failing ?? [{ Name: "s_web", CutOff }] };
    }
    if (path.endsWith("/probe")) return options.onProbe?.() ?? {};
    if (path.includes("/ingress")) {
      const { proxies = [] } = options;
      const State = proxies.length > 1 ? proxies.shift() : proxies[0];
      if (State instanceof ClusterError) throw State;
      const [Routes, Problems] = [[{ Problems: [] }], ["port 80 is in use"]];
      return { Enabled: State !== undefined, Routes, Proxies: [{ State }], Problems };
    }
    const isTasks = path.startsWith("/tasks");
    if (!isTasks) polls += 1;
    const step = steps[Math.min(polls, steps.length) - 1] ?? expect.unreachable();
    if (step instanceof ClusterError) throw step;
    if (isTasks) return step.tasks ?? [];
    const { revisions = [{}], state: State = "running" } = step;
    return {
      Name: "s",
      Revision: revisions.length,
      UpdatedAt: CONVERGED_AT,
      State,
      Outcome: revisions.at(-1)?.Outcome,
      Services: [
        {
          Name: "s_web",
          ID: "web",
          State,
          Running: step.replicas ?? 1,
          Desired: step.replicas ?? 1,
          Completed: 0,
          IsHeld: step.isHeld,
          PoolMove: step.poolMove,
          Probe: step.probe,
        },
      ],
      Revisions: revisions.map((revision, index) => ({ Number: index + 1, ...revision })),
    };
  };
  const call = async (path: string) => {
    if (!path.includes("/logs")) {
      return json(path).then(Response.json, (error: ClusterError) => {
        if (error.code === "unavailable") throw error;
        return new Response(error.message, { status: Number(error.details["status"]) });
      });
    }
    if (!options.log) return new Response("task t1 not found", { status: 404 });
    return new Response(new Uint8Array(options.log));
  };
  // The cast is safe: following a deployment uses only these two methods.
  const api = { json, call } as unknown as ApiClient;
  const progress = { update: () => undefined, log: () => undefined, end: () => undefined };
  return followDeployment(api, "s", { revision: 1, timeoutSeconds: 60, progress, ...options }).then(
    () => `succeeded after ${polls} polls`,
    (error: ClusterError) => `${error.code}: ${error.message}`,
  );
}

test.concurrent("waits for the leader's outcome, through an outage", async () => {
  const outage = [
    new ClusterError("unavailable", "Cannot reach the cluster"),
    new ClusterError("docker", "no leader", { details: { status: 503 } }),
  ];
  const steps = [
    { revisions: [SUPERVISED] },
    ...outage,
    { revisions: [{ Outcome: "converged" as const }] },
  ];
  expect(await follow(steps)).toBe("succeeded after 4 polls");
});

test.concurrent("waits for a move into the pool, and for the restart that it causes", async () => {
  const revisions = [{ Outcome: "converged" as const }];
  const moving = [{ revisions: [SUPERVISED] }, { revisions, poolMove: {} }];
  const stopped = { revisions, state: "starting" };
  expect(await follow([...moving, stopped, { revisions }])).toBe("succeeded after 4 polls");
  expect(await follow([...moving, { revisions, poolMove: { Error: "full" } }])).toBe(
    "succeeded after 3 polls",
  );
  expect(await follow([...moving, stopped], { timeoutSeconds: 1 })).toStartWith("deadline");
});

test.concurrent("does not wait for a service that a recovery holds back", async () => {
  expect(await follow([{ revisions: [SUPERVISED], state: "starting", isHeld: true }])).toMatch(
    /^failed-precondition: .* holds s_web back. Run "shoal cluster recover"/,
  );
});

test.concurrent("a converged revision succeeds at once only if its tasks are the same", async () => {
  const revisions = [{ Outcome: "converged" as const }];
  expect(await follow([{ revisions, tasks: [task("t1")] }])).toBe("succeeded after 1 polls");
  const restarted = (id: string) => ({
    revisions,
    tasks: [task(id, "running", { UpdatedAt: "2026-01-02T00:00:00Z" })],
  });
  const steps = [restarted("t2"), { revisions, state: "starting" }];
  expect(await follow(steps, { timeoutSeconds: 1 })).toStartWith("deadline: Timed out after 1 s");
});

test.concurrent("with an older agent, a restart between two polls is not stable", async () => {
  const steps = Array.from({ length: 100 }, (_, index) => ({ tasks: [task(`t${index}`)] }));
  expect(await follow(steps, { stableSeconds: 0.1, timeoutSeconds: 1 })).toStartWith("deadline");
  expect(await follow(steps.slice(0, 1), { stableSeconds: 0.1 })).toBe("succeeded after 2 polls");
});

test.concurrent("with an older agent, a one-shot service completes", async () => {
  const tasks = [task("t1", "complete", { Spec: { RestartPolicy: { Condition: "none" } } })];
  expect(await follow([{ state: "starting", tasks }])).toStartWith("succeeded");
});

test.concurrent.each([
  [
    "a multiplexed log",
    Buffer.from("\x02\0\0\0\0\0\0\x04one\n\x01\0\0\0\0\0\0\x04two\n"),
    "  | one\n  | two\n",
  ],
  ["the log of a TTY", Buffer.from("one\r\ntwo\r\n"), "  | one\n  | two\n"],
  ["a missing log", undefined, "Cannot read the log of task t1: The task no longer exists"],
])("a failure is reported with %s", async (_title, log, text) => {
  const result = await follow([{ revisions: [{ Outcome: "failed", Failure }] }], log && { log });
  expect(result).toContain(`Cause: ${Failure.Message}`);
  expect(result).toContain(text);
});

test.concurrent.each([
  [{ Outcome: "converged" }, "Rolled back to revision 7"],
  [{ Outcome: "failed", Failure }, "The rollback to revision 7 also failed"],
] as const)("a failure waits for its rollback (%#)", async (end, text) => {
  const failed = { Outcome: "failed", Failure } as const;
  const rollback = { RollbackOf: 1, Repeats: 7 };
  const result = await follow([
    { revisions: [{ ...SUPERVISED, ...failed }] },
    { revisions: [failed, { ...rollback, ...SUPERVISED }] },
    { revisions: [failed, { ...rollback, ...SUPERVISED }] },
    { revisions: [failed, { ...rollback, ...end }] },
  ]);
  expect(result).toStartWith("failed-precondition");
  expect(result).toContain(text);
});

test.concurrent.each([0, 1])("a rollback to %d replicas says if no task runs", async (replicas) => {
  const failed = { Outcome: "failed", Failure } as const;
  const result = await follow([
    { revisions: [{ ...SUPERVISED, ...failed }] },
    { revisions: [failed, { RollbackOf: 1, Repeats: 7, Outcome: "converged" }], replicas },
  ]);
  expect(result.includes("s_web is scaled to 0")).toBe(replicas === 0);
});

test.concurrent("another deployment, a removal or a denied request ends the wait", async () => {
  const replaced = {
    revisions: [{ Outcome: "superseded" as const }, { Outcome: "converged" as const }],
  };
  const withStatus = (status: number) =>
    new ClusterError("docker", "denied", { details: { status } });
  expect(await follow([replaced])).toContain("was replaced by revision 2");
  expect(await follow([withStatus(404)])).toContain("was removed");
  expect(await follow([withStatus(403)])).toBe("docker: denied");
});

test.each(["", "-1", "5s", "3601"])("--stable %p is rejected", (stable) => {
  expect(() => stableSecondsOf({ stable })).toThrow("Invalid --stable");
});

test.concurrent("a route that answers only with errors fails a command that has changed nothing", async () => {
  const steps = [{ revisions: [{ Outcome: "converged" as const }], tasks: [task("t1")] }];
  const failing = [{ Name: "s_web", Reason: "Only errors", HasFailingRoute: true }];
  expect(await follow(steps, { failing, isUnchanged: true })).toContain("not healthy. Only errors");
  expect(await follow(steps, { failing })).toStartWith("succeeded");
});

test.concurrent("a command that has changed nothing waits for new probes of the routes", async () => {
  let probes = 0;
  const options = { isUnchanged: true, onProbe: () => void (probes += 1) };
  // The request and its answer both change the task.
  const tasks = [task("t1", "running", { UpdatedAt: "2026-01-02T00:00:00Z" })];
  const answered = { revisions: [{ Outcome: "converged" as const }], tasks, probe: {} };
  const waiting = { ...answered, probe: { Unanswered: "its route has not answered" } };
  expect([await follow([waiting, answered], options), probes]).toEqual([
    "succeeded after 2 polls",
    1,
  ]);
  expect(await follow([waiting], { ...options, timeoutSeconds: 1 })).toMatch(
    /^deadline[^]*its route has not answered/,
  );
  const replaced = [
    task("t2", "running", { CreatedAt: "2026-01-02T00:00:00Z", UpdatedAt: "2026-01-02T00:00:01Z" }),
  ];
  const steps = [
    { ...answered, tasks: replaced },
    { ...answered, state: "failed" },
  ];
  expect(await follow(steps, options)).toContain("s_web failed");
});

test.concurrent.each([404, 403])(
  "an agent that answers the request for probes with %d is too old",
  async (status) => {
    const steps = [{ revisions: [{ Outcome: "converged" as const }], tasks: [task("t1")] }];
    const onProbe = () => {
      throw new ClusterError("docker", "no such route", { details: { status } });
    };
    expect(await follow(steps, { isUnchanged: true, onProbe })).toBe("succeeded after 1 polls");
  },
);

test.concurrent("a stack with routes waits for a proxy, and fails without one", async () => {
  const steps = [{ revisions: [{ Outcome: "converged" as const }], tasks: [task("t1")] }];
  expect(await follow(steps, { proxies: ["starting", "serving"] })).toStartWith("succeeded");
  expect(await follow(steps, { proxies: ["failed"], timeoutSeconds: 1 })).toMatch(
    /no ingress proxy serves its routes.*\nport 80 is in use/,
  );
});

test.concurrent("an outage during the wait for a proxy is no success, but an agent without ingress is", async () => {
  const steps = [{ revisions: [{ Outcome: "converged" as const }], tasks: [task("t1")] }];
  const proxies = [new ClusterError("unavailable", "connection refused"), "failed"];
  expect(await follow(steps, { proxies, timeoutSeconds: 1 })).toContain("no ingress proxy serves");
  const missing = new ClusterError("not-found", "page not found", { details: { status: 404 } });
  expect(await follow(steps, { proxies: [missing] })).toStartWith("succeeded");
});

test.concurrent("a limited role deploys to an agent that forbids the routes it does not know", async () => {
  const steps = [{ revisions: [{ Outcome: "converged" as const }], tasks: [task("t1")] }];
  const refused = new ClusterError("docker", "needs all", { details: { status: 403 } });
  expect(await follow(steps, { proxies: [refused] })).toStartWith("succeeded");
});

test.concurrent("a converged stack is healthy only once new probes have passed its tunnels", async () => {
  const converged = { revisions: [{ Outcome: "converged" as const }] };
  const cutOffs = Array.from({ length: 9 }, () => "no traffic");
  expect(await follow([converged], { cutOffs, timeoutSeconds: 1 })).toEndWith(
    "service s_web is cut off: no traffic",
  );
  expect(await follow([converged], { cutOffs: ["no traffic"] })).toStartWith("succeeded");
  const lost = { ...converged, state: "failed" };
  expect(await follow([converged, lost], { cutOffs: ["no traffic"] })).toContain("s_web failed");
});
