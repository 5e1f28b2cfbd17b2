import { expect, test } from "bun:test";
import { afterReport, createReportGate } from "../../../agent/manager/report-gate.ts";
import type { JobRequest } from "../../../net/rpc/backup-schemas.ts";

test("a restore's step waits for the first report of each session, unlike its abort and a backup", async () => {
  let session = {};
  const gate = createReportGate(() => session);
  const send = afterReport(async () => ({ result: {} }), gate);
  const isSent = async (type: JobRequest["job"]["type"], shouldAbort = false) =>
    "result" in (await send("n1", { job: { type }, shouldAbort } as JobRequest));
  expect([await isSent("load"), await isSent("load", true), await isSent("save-files")]).toEqual([
    false,
    true,
    true,
  ]);
  gate.receive("n1")();
  expect(await isSent("load")).toBe(true);
  const openFormer = gate.receive("n1");
  session = {};
  openFormer();
  expect(await isSent("restore")).toBe(false);
});
