/** Generates the table of metrics by parsing the output of the agent's own Prometheus exporter. */
import {
  renderAlertMetrics,
  renderStandbyMetrics,
} from "../../agent/features/monitoring/health/metrics.ts";
import { type NodeMetrics, renderMetrics } from "../../agent/node/metrics.ts";
import { code, codeList, table } from "./markdown.ts";

export type Metric = { name: string; type: string; help: string; labels: string[] };

/** The state of a leader for which every optional metric has a sample. */
const LEADER: Required<NodeMetrics> = {
  version: "1.0.0",
  node: {
    state: "active",
    isManager: true,
    managers: [],
    certificate: { notAfterMs: 0, failureCount: 0 },
    apiCertificate: { notAfterMs: 0, path: "cert.pem" },
  },
  isSessionOpen: true,
  raft: {
    term: 1,
    isLeader: true,
    commitIndex: 1,
    appliedIndex: 1,
    members: [
      { nodeId: "n1", addr: "n1:2377", isLearner: false, matchIndex: 1, isReachable: true },
    ],
  },
  nodes: { states: { ready: 1, unknown: 0, disconnected: 0, down: 0 }, inWave: 0 },
  ingressCertificates: [
    { labels: { service: "web", host: "a.test" }, expirySeconds: 0, failures: 0 },
  ],
  meshRepairs: { route: 1 },
  connections: [{ serviceName: "web", family: "ipv4", face: "8080/tcp", connections: 1 }],
  proxy: {
    isRunning: true,
    oldWorkers: 0,
    routes: [
      {
        serviceName: "web",
        host: "example.com",
        path: "/",
        counters: {
          "1xx": 0,
          "2xx": 0,
          "3xx": 0,
          "4xx": 0,
          "5xx": 0,
          receivedBytes: 0,
          sentBytes: 0,
          retries: 0,
        },
        activeRequests: 0,
        tasks: 1,
        responseTimeMs: 0,
      },
    ],
  },
  residentBytes: 0,
  uptimeSeconds: 0,
};

export function exportedMetrics(): Metric[] {
  const families = /^# HELP (\S+) (.*)\n# TYPE \S+ (\S+)\n(.*)$/gm;
  const LastPass = { DurationSeconds: 0, SentBytes: 0 };
  const info = { State: "current", AgeSeconds: 0, LastPass } as const;
  const text =
    renderMetrics(LEADER) +
    renderAlertMetrics({ alerts: [], unknown: [] }) +
    renderStandbyMetrics([{ serviceName: "db", slot: 1, info }]);
  return [...text.matchAll(families)].map(([, name = "", help = "", type = "", sample = ""]) => ({
    name,
    type,
    help,
    labels: sample.match(/\w+(?==")/g) ?? [],
  }));
}

export function metricTable(): string {
  const rows = exportedMetrics().map(({ name, type, labels, help }) => [
    code(name),
    type,
    codeList(labels),
    help,
  ]);
  return table(["Metric", "Type", "Labels", "Description"], rows);
}
