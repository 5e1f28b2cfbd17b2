import { expect, test } from "bun:test";
import {
  error,
  excuseOutages,
  makeReport,
} from "../../../../../agent/features/monitoring/doctor/report.ts";

const reportWith = (peer: string) =>
  makeReport({
    scope: "cluster",
    cluster: [error("services", "db", "db has no ready task", "")],
    nodes: [
      { nodeId: "dead", hostname: "h2", findings: [error("node", "h2", "h2 did not respond", "")] },
      { nodeId: "old", hostname: "h1", findings: [error("tunnel", peer, "no response", "")] },
      { nodeId: "new", hostname: "h3", findings: [] },
    ],
  });

test("a service without tasks and a node that was down do not fail a new host's check", () => {
  expect(excuseOutages(reportWith("h2"), ["dead"])).toMatchObject({ errors: 0, warnings: 3 });
});

test("the errors of other nodes remain", () => {
  expect(excuseOutages(reportWith("h3"), ["dead"]).errors).toBe(1);
  expect(excuseOutages(reportWith("h2"), []).errors).toBe(2);
});
