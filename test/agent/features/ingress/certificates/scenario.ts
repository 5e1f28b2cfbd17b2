/** A cluster state in memory with ingress enabled, a real vault, and a leader that a test can replace. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pino } from "pino";
import { planAddition } from "../../../../../agent/features/ingress/certificates/admin.ts";
import { readKeyPair } from "../../../../../agent/features/ingress/certificates/key-pair.ts";
import { certificateController } from "../../../../../agent/features/ingress/certificates/leader.ts";
import type { LeaderDeps } from "../../../../../agent/features/ingress/certificates/leader-deps.ts";
import type { StepAsideDeps } from "../../../../../agent/features/ingress/certificates/step-aside.ts";
import { openVault } from "../../../../../agent/platform/sealing/vault.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { readCertificateStatuses } from "../../../../../core/ingress/certificate-status.ts";
import {
  type AcmeSettings,
  PROXY_LABEL,
  PROXY_SERVICE_NAME,
} from "../../../../../core/objects/ingress.ts";
import type { Change, Proposal, StoreAction } from "../../../../../core/store/action.ts";
import { apply } from "../../../../../core/store/apply.ts";
import { createMemoryRows } from "../../../../../core/store/memory-rows.ts";
import { createRootCa, issueApiCertificate } from "../../../../../net/pki/issue.ts";
import { aCluster, aNode, aService, aTask } from "../../../../fixtures/cluster.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { runController } from "../../../manager/run-controller.ts";

export const DAY_MS = 86_400_000;
const PROXY = {
  httpPort: 80,
  httpsPort: 443,
  reloadGraceMs: 1,
  oldWorkersMax: 1,
  hasAccessLog: false,
  image: "p",
  constraints: [],
};
const proxyService = aService(PROXY_SERVICE_NAME);
export const PROXY_TASK = aTask(proxyService, {
  nodeId: "n1",
  serviceLabels: { [PROXY_LABEL]: "true" },
});
const userCa = await createRootCa({ nowMs: Date.now() });

export function issuePair(names: [string, ...string[]], lifetimeMs = 90 * DAY_MS) {
  return issueApiCertificate({ ca: userCa, kind: "server", names, lifetimeMs, nowMs: Date.now() });
}

export type Scenario = ReturnType<typeof createScenario>;

export function createScenario() {
  const dir = mkdtempSync(join(tmpdir(), "shoal-certificates-"));
  const vault = openVault(dir);
  vault.createKey(Date.now());
  const view = createMemoryRows();
  view.replaceAll(
    [
      { table: "cluster", object: aCluster({ ingress: PROXY }) },
      ...["n1", "n2"].map((id) => ({ table: "node", object: aNode({ id }) }) as const),
      { table: "service", object: proxyService },
      { table: "service", object: aService("web") },
      { table: "task", object: PROXY_TASK },
    ],
    1,
  );
  const state = { term: 1, skewMs: 0, isProxyServing: true, changes: [] as Change[] };
  const nowMs = () => Date.now() + state.skewMs;
  const commit = (actions: StoreAction[], mode: Proposal["mode"] = "all") => {
    const index = view.index + 1;
    view.setIndex(index);
    const { outcome, changes } = apply(
      view,
      { id: `p${index}`, atMs: nowMs(), mode, actions },
      index,
    );
    if (outcome.type === "refused") throw new ClusterError(outcome.code, outcome.message);
    state.changes.push(...changes);
    runner.apply(changes);
    return { index };
  };
  const transfers: (string | undefined)[] = [];
  const members = ["n1", "n2"].map((nodeId) => ({ nodeId, isReachable: true, isLearner: false }));
  const deps: Omit<LeaderDeps, "onChanges" | "stepAside"> & StepAsideDeps = {
    nodeId: "n1",
    manager: {
      status: () => ({ members }) as ReturnType<StepAsideDeps["manager"]["status"]>,
      transferLeadership: async (to) => void transfers.push(to),
      read: async (read) => read(view),
      readLocal: (read) => read(view),
      propose: async (actions, mode) => commit(actions, mode),
    },
    vault,
    askProxy: async () => ({
      isServing: state.isProxyServing,
      acmeThumbprint: view.cluster()?.acmeAccount?.thumbprint,
    }),
    // Nothing listens here. lego runs in test/lab/ingress/wildcards.test.ts.
    engine: { socketPath: join(dir, "docker.sock"), loadImage: async () => {} },
    nowMs,
    random: seededRandom(1),
    log: pino({ level: "silent" }),
  };
  const controller = certificateController(deps);
  const runner = runController(controller, {
    status: () => ({
      isLeader: true,
      term: state.term,
      commitIndex: 1,
      appliedIndex: 1,
      members: [],
    }),
    readLocal: (read) => read(view),
  });
  const leader = { serve: controller.handlers["proxy-certificates"] };

  return Object.assign(state, {
    dir,
    view,
    vault,
    deps,
    leader,
    transfers,
    nowMs,
    commit,
    setAcme: (acme: AcmeSettings) =>
      commit([
        { type: "update", table: "cluster", id: "cluster", set: { ingress: { ...PROXY, acme } } },
      ]),
    route: (...hosts: string[]) => {
      const routes = hosts.map(
        (host) => ({ host, path: "/", port: 80, protocol: "http", tls: "redirect" }) as const,
      );
      commit([
        {
          type: "update",
          table: "service",
          id: "web",
          set: { routing: { owner: "shop", routes } },
        },
      ]);
    },
    add: async (
      names: [string, ...string[]],
      options: { name?: string; lifetimeMs?: number; isForced?: boolean } = {},
    ) => {
      const { certificatePem, keyPem } = await issuePair(names, options.lifetimeMs);
      const request = {
        name: options.name,
        pair: readKeyPair(certificatePem, keyPem, nowMs()),
        isForced: options.isForced ?? false,
      };
      const { actions, result } = planAddition(view, request, {
        vault,
        random: deps.random,
        nowMs: nowMs(),
      });
      commit(actions);
      return { ...result, keyPem };
    },
    status: (host: string) => readCertificateStatuses(view, nowMs())(host),
    record: (host: string) =>
      view.certificates().find(({ name, source }) => name === host && source === "acme"),
    /** Starts a new term, in which the leader remembers nothing, after `elapsedMs`. */
    changeLeader: (elapsedMs = 0) => {
      state.skewMs += elapsedMs;
      state.term += 1;
      runner.statusChanged();
    },
    stop: () => {
      runner.stop();
      rmSync(dir, { recursive: true, force: true });
    },
  });
}
