import { describe, expect, test } from "bun:test";
import {
  createNodeDoctor,
  examineCluster,
  examineLocalNode,
  type NodeDoctor,
} from "../../../../../agent/features/monitoring/doctor/doctor.ts";
import { renderReport } from "../../../../../agent/features/monitoring/doctor/render.ts";
import {
  error,
  sortFindings,
  ok,
  sanitizeReport,
  warning,
} from "../../../../../agent/features/monitoring/doctor/report.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { OWN_LEVEL } from "../../../../../core/store/levels.ts";
import { emptyTable } from "../../../../../net/endpoints/table.ts";
import type { NetFinding, NetNodeReport } from "../../../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../../../net/rpc/peer.ts";
import { FINDINGS_MAX } from "../../../../../net/rpc/limits.ts";
import { netNodeReport } from "../../../../../net/rpc/schemas.ts";
import { createFakePorts, makeNode, NODE_ID, START_MS } from "../../../api/fake-ports.ts";

const OTHER_ID = "node2aaaaaaaaaaaaaaaaaaaa";
const reportOf = (findings: NetFinding[]): NetNodeReport => ({
  findings,
  receivedAtMs: START_MS,
  answeredAtMs: START_MS,
});
const doctorOf = (findings: NetFinding[]): NodeDoctor => ({
  examine: async () => reportOf(findings),
});
/** Returns a fake session that responds with `answer`. */
const sessionOf = (answer: () => Promise<unknown>): RpcConnection => ({
  peer: { address: "" },
  level: OWN_LEVEL,
  // A node with another version may return anything.
  request: answer as RpcConnection["request"],
  note: () => true,
  setTick: () => {},
  onNote: () => {},
  onClose: () => {},
  close: () => {},
});

function makeCluster(session?: RpcConnection) {
  const ports = createFakePorts("/nowhere");
  for (const { id } of ports.rows.nodes()) if (id !== NODE_ID) ports.rows.delete("node", id);
  ports.put("node", makeNode(OTHER_ID, "beta"));
  return {
    read: ports.read,
    sessionOf: (nodeId: string) => (nodeId === OTHER_ID ? session : undefined),
    selfId: NODE_ID,
    doctor: doctorOf([ok("mesh", "data path", "fine")]),
    nowMs: () => START_MS,
  };
}
const named = (findings: NetFinding[] | undefined) =>
  findings?.map(({ check, severity }) => `${check} ${severity}`);

describe("the leader", () => {
  test("checks itself and every connected node, and lists nodes with errors first", async () => {
    const session = sessionOf(async () => ({
      report: reportOf([
        ok("mesh", "data path", "fine"),
        error("dns", "shop", "silent", "open it"),
      ]),
    }));
    const report = await examineCluster(makeCluster(session));
    expect(report.nodes.map(({ hostname }) => hostname)).toEqual(["beta", "alpha"]);
    expect(named(report.nodes[0]?.findings)).toEqual(["dns error", "mesh ok", "clock ok"]);
    expect(named(report.nodes[1]?.findings)).toEqual(["mesh ok"]);
    expect(report).toMatchObject({ scope: "cluster", errors: 1 });
  });

  test.each([
    ["no session", undefined, "the node is not connected to the leader"],
    [
      "a timeout",
      async () => Promise.reject(new ClusterError("deadline", "x")),
      "no response within 5000 ms",
    ],
    [
      "an older build",
      async () => Promise.reject(new ClusterError("not-implemented", '"net-check" is no method')),
      "the node runs an older shoal version",
    ],
    [
      "an invalid report",
      async () => ({ report: { findings: 7 } }),
      "the node sent an invalid response",
    ],
  ])("reports a node with %s", async (_what, answer, words) => {
    const session = answer && sessionOf(answer);
    const report = await examineCluster(makeCluster(session), "beta");
    expect(report.nodes).toHaveLength(1);
    expect(report.nodes[0]?.findings).toMatchObject([
      { check: "node", severity: "error", seen: expect.stringContaining(words) },
    ]);
  });

  test("checks a single node by name and rejects an unknown name", async () => {
    const session = sessionOf(async () => ({ report: reportOf([]) }));
    const report = await examineCluster(makeCluster(session), "alpha");
    expect(report.nodes.map(({ hostname }) => hostname)).toEqual(["alpha"]);
    expect(report.cluster).toEqual([]);
    const failure = await examineCluster(makeCluster(session), "gamma").catch(String);
    expect(failure).toContain("node gamma not found");
  });
});

describe("a node", () => {
  test("shares one check among concurrent callers", async () => {
    let looks = 0;
    const doctor = createNodeDoctor({
      probes: {
        tcp: async () => ({ type: "silent", ms: 1 }),
        ping: async () => "no-tool",
        dns: async () => ({ type: "silent" }),
        dnsOf: async () => undefined,
        interfaces: async () => [],
        setting: async () => undefined,
        firewall: async () => undefined,
        engineRules: async () => undefined,
        firewalld: async () => undefined,
        policyRouting: async () => undefined,
        swarm: async () => undefined,
        leftovers: async () => undefined,
        listeners: async () => [],
        processes: async () => new Map(),
      },
      loadTable: async () => {
        looks += 1;
        return emptyTable();
      },
      meshStatus: async () => ({ type: "unknown", message: "not there" }),
      nowMs: () => START_MS,
    });
    const [first, second] = await Promise.all([doctor.examine(), doctor.examine()]);
    expect(looks).toBe(1);
    expect(first).toEqual(second);
    expect(named(first.findings)?.[0]).toBe("mesh error");
    expect(sanitizeReport(netNodeReport.parse(first))).toEqual(first);
    await doctor.examine();
    expect(looks).toBe(2);
  });

  test("explains why a report covers only this node", async () => {
    const report = await examineLocalNode({
      doctor: doctorOf([ok("mesh", "data path", "fine")]),
      nodeId: NODE_ID,
      hostname: "h3",
      note: "only this node was checked: no manager",
    });
    expect(report).toMatchObject({
      scope: "node",
      note: "only this node was checked: no manager",
      checks: 1,
    });
  });
});

describe("reports", () => {
  test("findings are truncated worst first, and the totals include the omitted findings", () => {
    const many = Array.from({ length: FINDINGS_MAX + 10 }, (_, i) =>
      i % 2 === 0 ? ok("a", String(i), "fine") : warning("b", String(i), "bad", "fix it"),
    );
    const bounded = sortFindings(many);
    expect(bounded).toHaveLength(FINDINGS_MAX);
    expect(bounded[0]?.severity).toBe("warning");
    expect(bounded.reduce((sum, { count }) => sum + count, 0)).toBe(many.length);
  });

  test("control characters from a node are removed", () => {
    const bad = { ...ok("mesh", "x", "\u001b[2Jgone\nnext"), seen: "\u001b[2Jgone\nnext" };
    const parsed = sanitizeReport(reportOf([bad]));
    expect(parsed.findings[0]?.seen).toBe(" [2Jgone next");
    expect(netNodeReport.safeParse(undefined).success).toBe(false);
  });

  test("the text report groups findings by node, shows remedies and ends with totals", () => {
    const text = renderReport({
      scope: "cluster",
      cluster: [ok("services", "2 services", "have ready tasks", 2)],
      nodes: [
        {
          nodeId: OTHER_ID,
          hostname: "h2",
          findings: [
            error("tunnel", "h1", "no response through the tunnel", "open UDP 4789"),
            ok("mesh", "data path", "nftables"),
          ],
        },
      ],
      checks: 4,
      warnings: 0,
      errors: 1,
    });
    expect(text).toBe(`cluster
  ok     services  2 services: have ready tasks

h2
  ERROR  tunnel    h1: no response through the tunnel
                   → open UDP 4789
  ok     mesh      data path: nftables

4 checks, 0 warnings, 1 error`);
  });
});
