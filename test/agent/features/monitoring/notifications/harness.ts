/** Runs the real notifier, API and store in virtual time, with HTTP receivers on the loopback interface. */
import pino from "pino";
import type {
  Alert,
  HealthReport,
  RootAlert,
} from "../../../../../agent/features/monitoring/health/alert.ts";
import type { WebhookPayload } from "../../../../../agent/features/monitoring/notifications/formats.ts";
import { createNotifier } from "../../../../../agent/features/monitoring/notifications/notifier.ts";
import { POLL_MS } from "../../../../../agent/features/monitoring/notifications/sender.ts";
import type { NotifierDeps } from "../../../../../agent/features/monitoring/notifications/notifier.ts";
import type {
  DestinationInfo,
  DestinationRequest,
} from "../../../../../agent/specs/notifications.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { NODE_ID } from "../../../api/fake-ports.ts";
import { createLab } from "../../../api/lab.ts";

export function nodeDown(name: string, ...consequences: Alert[]): RootAlert {
  return {
    id: `node-down/${name}`,
    kind: "node-down",
    severity: "critical",
    subject: { type: "node", id: `id-${name}`, name },
    title: `Node ${name} is down`,
    reason: "It has missed its heartbeats.",
    consequences,
  };
}

export function unavailable(name: string, fields: Partial<Alert> = {}): RootAlert {
  return {
    id: `service-unavailable/${name}`,
    kind: "service-unavailable",
    severity: "warning",
    subject: { type: "service", id: `id-${name}`, name, stack: name.split("_")[0] ?? "" },
    title: `Service ${name} is degraded`,
    reason: "1 of 2 tasks are running.",
    consequences: [],
    ...fields,
  };
}

export type Received = { method: string; path: string; headers: Headers; text: string };

export function startReceiver(tls?: { cert: string; key: string }) {
  const requests: Received[] = [];
  const server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    ...(tls && { tls }),
    fetch: async (request): Promise<Response> => {
      const { method, headers, url } = request;
      const { pathname, search } = new URL(url);
      requests.push({ method, path: pathname + search, headers, text: await request.text() });
      return receiver.respond();
    },
  });
  const payloads = () => requests.map(({ text }) => JSON.parse(text) as WebhookPayload);
  const receiver = {
    url: server.url.origin,
    requests,
    payloads,
    /** Describes each webhook message as its status and the names of its subjects. */
    lines: () =>
      payloads().map(
        ({ status, alerts }) => `${status} ${alerts.map(({ subject }) => subject.name).join(",")}`,
      ),
    respond: (): Response | Promise<Response> => new Response("ok"),
    stop: () => void server.stop(true),
  };
  return receiver;
}

export function createHarness() {
  const lab = createLab();
  const { ports } = lab;
  const receivers: { stop(): void }[] = [];
  const logLines: string[] = [];
  let nowMs = ports.nowMs();
  ports.nowMs = () => nowMs;
  const state = {
    report: { alerts: [], unknown: [] } as HealthReport | Error,
    resumed: [] as string[][],
    hasQuorum: true,
    canWrite: true,
  };
  const noQuorum = new ClusterError("no-quorum", "The swarm does not have a leader");
  const deps: NotifierDeps = {
    nodeId: NODE_ID,
    manager: {
      status: () => ports.raft,
      read: async (read) => {
        if (!state.hasQuorum) throw noQuorum;
        return read(ports.rows);
      },
      readLocal: (read) => read(ports.rows),
      propose: async (actions) => {
        if (!state.hasQuorum || !state.canWrite) throw noQuorum;
        return ports.propose(actions);
      },
      leaderLost: () =>
        state.hasQuorum || ports.raft.isLeader ? undefined : { lostMs: 9_000, error: noQuorum },
      withdrawalReason: () => undefined,
    },
    vault: ports.vault,
    health: async () => ({
      report: async () => {
        if (state.report instanceof Error) throw state.report;
        return state.report;
      },
      resume: (alerts) => void state.resumed.push([...alerts].map(({ id }) => id)),
    }),
    nowMs: () => nowMs,
    monotonicMs: () => nowMs,
    log: pino({}, { write: (line) => void logLines.push(line) }),
  };
  const { signal } = new AbortController();
  const start = () => ({
    leader: createNotifier("leader", deps, signal),
    manager: createNotifier("manager", deps, signal),
  });
  let notifiers = start();
  const poll = async () => {
    nowMs += POLL_MS;
    // As in the runner, the leader's state ends with its term.
    if (!ports.raft.isLeader) notifiers.leader = start().leader;
    const led = ports.raft.isLeader ? await notifiers.leader.poll() : [];
    return [...led, ...(await notifiers.manager.poll())];
  };
  const put = async (name: string, request: DestinationRequest) => {
    const { status, text } = await lab.call("PUT", `/shoal/v1/destinations/${name}`, request);
    if (status !== 200) throw new Error(text);
  };
  const receiver = (...args: Parameters<typeof startReceiver>) => {
    const started = startReceiver(...args);
    receivers.push(started);
    return started;
  };
  return {
    lab,
    deps,
    state,
    logLines,
    poll,
    put,
    receiver,
    async add(name: string, request: Partial<DestinationRequest> = {}) {
      const started = receiver();
      await put(name, { type: "webhook", url: `${started.url}/hook`, ...request });
      return started;
    },
    list: async () => (await lab.call("GET", "/shoal/v1/destinations")).body as DestinationInfo[],
    /** Lets the seconds pass. If `alerts` is given, the health report has these alerts and no unknown check. */
    async pass(seconds: number, alerts?: RootAlert[]) {
      if (alerts) state.report = { alerts, unknown: [] };
      for (let ms = 0; ms < seconds * 1_000; ms += POLL_MS) await Promise.all(await poll());
    },
    /** The new leader has only the replicated state. */
    changeLeader() {
      ports.raft = { ...ports.raft, term: ports.raft.term + 1 };
      notifiers = start();
    },
    async stop() {
      for (const started of receivers) started.stop();
      await lab.engine.stop();
    },
  };
}
export type Harness = ReturnType<typeof createHarness>;
