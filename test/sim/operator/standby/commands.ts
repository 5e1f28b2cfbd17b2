/** The stack of the profile `standby`, the commands that it adds, and the drills that check availability. */
import type { Context } from "hono";
import type { ApiContext } from "../../../../agent/api/routes/common/context.ts";
import { VOLUME_MOVE_ROUTES } from "../../../../agent/api/routes/volumes/volume-moves.ts";
import { standbyStatuses } from "../../../../agent/features/volumes/standby/controller.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { leaseMsOf } from "../../../../core/objects/lease.ts";
import type { Service, ServiceSpec } from "../../../../core/objects/service.ts";
import { standbyPolicyOf } from "../../../../core/objects/standby-copy.ts";
import { switchesBeforeShutdown } from "../../../../core/standby/plan.ts";
import { standbySets } from "../../../../core/standby/sets.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { createApplication } from "../application.ts";
import { createOperator } from "../commands.ts";
import { stopAgent } from "../hosts.ts";
import type { Storage } from "../storage.ts";
import { chance, fail, pick, ROLE_LABEL, type Sim, STACK, type Steps } from "../types.ts";
import type { Faults } from "./faults.ts";
import { EXCLUSIVE_LABEL, type Ledger, slotKey } from "./ledger.ts";
import type { Managers } from "./managers.ts";
import { newPool } from "./pools.ts";
import { between, type Cluster, isAwake, type Machine } from "./types.ts";

const COMMON = "deploy rename cancel drain activate retire remove-node".split(" ");
const WITH_VOLUMES = [
  ..."share scale back-up restore restore-all restore-elsewhere move".split(" "),
  ..."delete-copy delete-copy-forced accept".split(" "),
];
const NFS = { Name: "local", Options: { type: "nfs", o: "addr=nfs.test", device: ":/data" } };
const FAILOVER_MS_MAX = 60_000;

type Parts = { ledger: Ledger; storage: Storage; faults: Faults; managers: Managers };

export function createCommands(cluster: Cluster, { ledger, storage, faults, managers }: Parts) {
  const { view, time, random } = cluster;
  const any = <T>(items: readonly T[]) => pick(cluster, items) ?? fail("nothing to choose");
  const leader = () => {
    const { term } = cluster;
    return term && isAwake(cluster, term.process) ? term : fail("there is no leader");
  };
  let refusals: string[] = [];
  const sim: Sim = {
    ...cluster,
    nowMs: () => time.wallMs(leader().process),
    trace: (text) => {
      if (text.startsWith("  refused: ")) refusals.push(text);
      cluster.trace(text);
    },
    propose: (actions) => (leader(), cluster.commit(actions, "all")),
  };
  /** Either the database has standby copies, or one of these labels guards its data on shared storage. */
  const guard = chance(cluster, 0.75)
    ? undefined
    : any(["shoal.stateful.replace-after", "shoal.stateful.replace-after", "shoal.when-silent"]);
  const maxAge = chance(cluster, 0.5) ? { "shoal.standby.max-age": "90s" } : {};
  const workerKind = any(["stateless", "stateful", "standby"]);
  const newLabels = (): Record<string, string> => {
    const length = any([guard ? "10s" : "20s", "20s", "30s", "45s"]);
    if (guard === "shoal.when-silent") return { [guard]: `stop:${length}` };
    if (guard) return { [guard]: length };
    const failover = any(["auto", "auto", "auto", "manual"]);
    return {
      "shoal.standby.interval": any(["5s", "15s", "15s"]),
      "shoal.standby.failover": failover,
      "shoal.standby.lease": failover === "manual" && chance(cluster, 0.4) ? "none" : length,
      ...maxAge,
    };
  };
  const file = { labels: guard || chance(cluster, 0.7) ? newLabels() : {}, hasLog: false };
  const adapt = (spec: ServiceSpec): ServiceSpec => {
    const isDb = spec.Labels?.[ROLE_LABEL] === "db";
    const isExclusive = isDb || workerKind !== "stateless";
    const labels = Object.entries(spec.Labels ?? {}).filter(
      ([name]) => name !== "shoal.stateful" && !(guard && name.startsWith("shoal.backup.")),
    );
    const Labels = {
      ...Object.fromEntries(labels),
      ...(isExclusive && { [EXCLUSIVE_LABEL]: "true" }),
      ...(isExclusive && guard !== "shoal.when-silent" && { "shoal.stateful": "true" }),
      ...((isDb || workerKind === "standby") && file.labels),
    };
    const { ContainerSpec } = spec.TaskTemplate;
    const own = ContainerSpec.Mounts ?? [];
    const logs = isDb && file.hasLog ? own : [];
    const Mounts = guard
      ? own.map((it) => ({ ...it, VolumeOptions: { DriverConfig: NFS } }))
      : [
          ...own,
          ...logs.map((it) => ({ ...it, Source: `log-${String(it["Source"])}`, Target: "/log" })),
        ];
    const TaskTemplate = { ...spec.TaskTemplate, ContainerSpec: { ...ContainerSpec, Mounts } };
    return { ...spec, Labels, TaskTemplate };
  };
  const app = createApplication(sim, adapt);
  const operator = createOperator(sim, app, ledger, storage);
  const { deploy } = operator;

  const isAbsent = ({ id }: Machine) => view.node(id)?.status.state !== "ready";
  const leasesOf = ({ boot }: Machine) => boot?.leases ?? new Map();
  /** The operations that a user has forced, and the largest age limit that the labels have had. */
  const [forced, limit] = [new Set<string>(), { ageMsMax: 0 }];
  const relabel = (labels: Record<string, string>) => {
    const hadLease = view.services().every(({ spec }) => leaseMsOf(spec) !== undefined);
    file.labels = labels;
    // A node that has not learned of a new lease cannot enforce it.
    if (guard && !hadLease) ledger.excuse("unfenced", () => true);
    cluster.trace(`  ${JSON.stringify(labels)}`);
    deploy();
  };
  const failOver = async (name: string, slot: string, flags: { Force?: true; NoSync?: true }) => {
    const route =
      VOLUME_MOVE_ROUTES.find(({ path }) => path.endsWith("/failover")) ?? fail("no route");
    const propose = async (actions: StoreAction[]) => sim.propose(actions);
    const read = async <T>(select: (view: ClusterView) => T) => select(view);
    const req = { text: async () => JSON.stringify(flags), param: () => ({ id: name, slot }) };
    const before = new Set(view.operations().map(({ id }) => id));
    await route.handler(
      // The route needs nothing else from its request and its context.
      { req, json: () => ({}) } as unknown as Context,
      { deps: { random, nowMs: sim.nowMs, read, propose } } as unknown as ApiContext,
    );
    const { id = "", details } = view.operations().find((it) => !before.has(it.id)) ?? {};
    if (!flags.Force || details?.kind !== "move" || !details.standby?.failover) return;
    forced.add(id);
    const host = cluster.hosts.find((it) => it.id === details.sourceId) ?? fail("no host");
    const isUnleased = (taskId: string) => !host.tasks.get(taskId)?.lease?.isArmed;
    // A host that is powered on again before it can reconnect starts such a task.
    ledger.excuse("moved", (task) => task.nodeId === host.id && isUnleased(task.id));
    if (isAbsent(host)) faults.reboot(host);
  };
  const anySlot = (flags: Parameters<typeof failOver>[2]) => () =>
    failOver(any(view.services()).spec.Name, any(["1", "1", "1", "2"]), flags);
  const createPool = (host: Machine) => {
    host.pool ??= newPool();
    host.reporter?.volumesChanged();
  };
  const connected = () => cluster.hosts.filter(({ session }) => session.isOpen);
  const primary = () => {
    const { host } = ledger.primaries.get("db.1") ?? fail("the database has not run");
    return host.session.isOpen ? host : fail("its host is away");
  };
  const restartAgent = async (host: Machine, forMs: number, isAnnounced: boolean) => {
    const { agent } = host;
    if (isAnnounced && agent) {
      time.post(agent.process, 0, () => void agent.renewNow());
      await Bun.sleep(100);
      host.farewell = "restarts";
    }
    stopAgent(cluster, host, forMs);
  };

  const own: Steps = {
    "change-labels": [4, () => relabel(newLabels())],
    "remove-labels": [
      guard === "shoal.when-silent" ? 0 : 1,
      () => {
        for (const host of guard ? cluster.hosts.filter(isAbsent) : []) faults.reboot(host);
        relabel({});
      },
    ],
    "agent-restart": [2, () => restartAgent(any(connected()), between(cluster, 0, 50_000), true)],
    "remove-running-node": [
      1,
      () => {
        // A user who has removed the label has ended the wait for a lease, whether or not the host knows that.
        const isLeased = (host: Machine, id: string) =>
          leasesOf(host).has(id) && (!guard || view.task(id)?.lease !== undefined);
        const isFenced = (host: Machine) =>
          [...host.containers].every(([id, it]) => !it.isRunning || isLeased(host, id));
        const isDown = ({ id }: Machine) => view.node(id)?.status.state === "down";
        const { id } = any(cluster.hosts.filter(isDown).filter(isFenced));
        if (view.nodes().length <= 2) fail("too few nodes would be left");
        sim.propose([{ type: "remove", table: "node", id }]);
      },
    ],
    "shut-down": [
      2,
      async () => {
        const host = primary();
        host.isShuttingDown = true;
        await Bun.sleep(1_000);
        const isAwaited = () =>
          standbySets(view, host.id).some((set) => switchesBeforeShutdown(view, set));
        for (let waited = 0; waited < 60 && isAwaited(); waited += 1) await Bun.sleep(1_000);
        if (host.session.isOpen) host.farewell = "shuts-down";
        faults.reboot(host);
      },
    ],
  };
  const withVolumes: Steps = {
    failover: [8, anySlot({})],
    "failover-forced": [2, anySlot({ Force: true })],
    "failover-no-sync": [2, anySlot({ Force: true, NoSync: true })],
    "second-volume": [2, () => ((file.hasLog = !file.hasLog), deploy())],
    "create-pool": [1, () => createPool(any(connected().filter(({ pool }) => !pool)))],
  };

  const addLog = () => ((file.hasLog = true), deploy());
  const byHand = async (lease: string) => {
    relabel({ ...newLabels(), "shoal.standby.failover": "manual", "shoal.standby.lease": lease });
    await Bun.sleep(15_000);
    return primary();
  };
  const failOverFirst = () => failOver(`${STACK}_${app.file.name}`, "1", {});
  /** Single steps rarely form these. */
  const sequences: Steps = {
    "shortened-lease": [
      guard === "shoal.stateful.replace-after" ? 2 : 0,
      async () => {
        relabel({ "shoal.stateful.replace-after": "45s" });
        await Bun.sleep(10_000);
        faults.isolate();
        relabel({ "shoal.stateful.replace-after": "10s" });
        await Bun.sleep(50_000);
      },
    ],
    "late-lease": [
      guard ? 0 : 2,
      async () => {
        const host = await byHand("none");
        const isStarting = () =>
          host.tasks
            .values()
            .some((it) => it.desiredState === "running" && !host.containers.has(it.id));
        for (const container of host.containers.values()) container.endsAtMs = cluster.nowMs();
        for (let tries = 0; tries < 40 && !isStarting(); tries += 1) await Bun.sleep(250);
        faults.isolate(host);
        if (chance(cluster, 0.6)) relabel(newLabels());
        await Bun.sleep(10_000);
        await operator.attempt("failover", failOverFirst);
        await Bun.sleep(10_000);
      },
    ],
    "late-failover": [
      guard ? 0 : 1,
      async () => {
        faults.turnOff(await byHand("30s"));
        await Bun.sleep(between(cluster, 60_000, 120_000));
        await failOverFirst();
      },
    ],
    "restore-of-one-volume": [
      guard ? 0 : 1,
      async () => {
        const service = () => view.serviceByName(`${STACK}_${app.file.name}`) ?? fail("no service");
        file.hasLog = false;
        for (const step of [deploy, () => operator.backUp(service()), addLog]) {
          step();
          await Bun.sleep(20_000);
        }
        await operator.commands["restore"]?.[1]();
      },
    ],
  };

  const statuses = () => {
    try {
      return standbyStatuses(leader().manager);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      return undefined;
    }
  };
  /** Ends the faults, and returns the database's task once nothing is about to change. */
  const settle = async () => {
    faults.heal();
    let [task, count] = ["", 0];
    for (let round = 0; round < 20 && count < 5; round += 1) {
      await Bun.sleep(4_000);
      const [host, current] = [ledger.primaries.get("db.1")?.host, ledger.primaries.get("db.1")];
      const isCalm =
        cluster.term &&
        isAwake(cluster, cluster.term.process) &&
        cluster.hosts.every((it) => !view.node(it.id) || (it.session.isOpen && !isAbsent(it))) &&
        view.operations().every(({ state }) => state !== "running") &&
        view.nodes().every(({ spec }) => spec.Availability === "active") &&
        host?.containers.get(current?.task.id ?? "")?.isRunning &&
        host.tasks.get(current?.task.id ?? "")?.desiredState === "running";
      count = isCalm && task === current?.task.id ? count + 1 : 0;
      task = current?.task.id ?? "";
    }
    const host = count === 5 ? primary() : fail("the cluster does not settle");
    const container = host.containers.get(task) ?? fail("no container");
    const { spec } = view.service(container.task.serviceId) ?? fail("no service");
    const isCurrent = statuses()?.every(({ state }) => state === "current");
    const leaseMs = leaseMsOf(spec) ?? fail("it has no lease");
    return { host, container, leaseMs, policy: standbyPolicyOf(spec.Labels), isCurrent };
  };
  const drills: Steps = {
    "drill-restart": [
      2,
      async () => {
        const { host, container, leaseMs } = await settle();
        // A lease is renewed 15 times in its length, and the agent needs a moment to connect.
        const forMs = between(cluster, 0.5, 1) * (leaseMs * 0.9 - 6_000);
        await restartAgent(host, forMs, chance(cluster, 0.5));
        await Bun.sleep(forMs + 10_000);
        if (!container.isRunning && container.endsAtMs === undefined)
          cluster.violation("needless-stop", `an agent restart of ${forMs} ms has killed its task`);
      },
    ],
    "drill-managers": [
      guard ? 0 : 2,
      async () => {
        const { container, leaseMs, isCurrent } = await settle();
        if (!isCurrent) fail("the standby copy is not current");
        managers.depose(any([0, 2_000]));
        await Bun.sleep(between(cluster, 1, 3) * leaseMs);
        managers.elect();
        await Bun.sleep(20_000);
        if (!container.isRunning && container.endsAtMs === undefined)
          cluster.violation("needless-stop", "the loss of the managers has killed a task");
      },
    ],
    "drill-failover": [
      guard ? 0 : 3,
      async () => {
        const { host, container, leaseMs, policy, isCurrent } = await settle();
        if (!isCurrent || !policy?.isAutomatic || leaseMs > 30_000)
          fail("it would not fail over in time");
        if (chance(cluster, 0.7)) faults.turnOff(host);
        else faults.replacePool(host);
        await Bun.sleep(FAILOVER_MS_MAX);
        if (ledger.primaries.get(slotKey(container.task))?.host === host)
          cluster.violation("slow-failover", `db.1 does not run again: ${statuses()?.[0]?.reason}`);
      },
    ],
  };

  const followFailover = async (advice: string) => {
    const [, name, slot = "", flag] =
      /shoal slots failover (\S+) (\d+)( --force)?/.exec(advice) ?? [];
    if (name === undefined) return false;
    return operator.attempt("advice", () => failOver(name, slot, flag ? { Force: true } : {}));
  };

  const names = guard ? COMMON : [...COMMON, ...WITH_VOLUMES];
  const borrowed = Object.entries(operator.commands).flatMap(([name, [weight, action]]) =>
    names.includes(name) ? [[name, [Math.ceil(weight / 2), action]] as const] : [],
  );
  return {
    operator,
    createPool,
    statuses,
    steps: {
      ...Object.fromEntries(borrowed),
      ...own,
      ...(!guard && withVolumes),
      ...sequences,
      ...drills,
    } as Steps,
    /** Returns the age limit that applies to a failover. */
    ageLimitOf: (operationId: string) => (forced.has(operationId) ? undefined : limit.ageMsMax),
    labelled({ Labels }: ServiceSpec): void {
      limit.ageMsMax = Math.max(limit.ageMsMax, standbyPolicyOf(Labels)?.ageMsMax ?? 0);
    },
    /** Runs a command of the advice, or else one that a refusal offers. Returns false if shoal accepts none. */
    async follow(service: Service, advice: string): Promise<boolean> {
      refusals = [];
      if ((await followFailover(advice)) || (await operator.follow(service, advice))) return true;
      const [, name = "", from] =
        /move that one away first, with "shoal volume move (\S+) --from (\S+)/.exec(
          refusals.join(),
        ) ?? [];
      const source = cluster.hosts.find((it) => it.name === from);
      if (source) return operator.attempt("advice", () => operator.moveAnywhere(name, source.id));
      const refusal = refusals.find((it) => it.includes("or add --force"));
      if (refusal === undefined) return false;
      const withForce = advice.replaceAll(/(accept \S+ --node [\w-]+)"/g, '$1 --force"');
      return (await followFailover(refusal)) || operator.follow(service, withForce);
    },
  };
}
