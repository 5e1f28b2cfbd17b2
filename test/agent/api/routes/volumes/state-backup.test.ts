import { expect, test } from "bun:test";
import { createLab } from "../../lab.ts";

test("a rehearsal stores no settings for backups that it would refuse", async () => {
  const lab = createLab();
  try {
    const recovery = { atMs: 1, snapshotId: "", formerNodes: [], ancestorIds: [] };
    const cluster = lab.ports.rows.cluster() ?? expect.unreachable();
    lab.ports.put("cluster", { ...cluster, recovery: { ...recovery, isRehearsal: true } });
    const body = { Repository: "/backups", Password: "secret" };
    const { text } = await lab.call("PUT", "/shoal/v1/cluster-backup", body);
    expect(text).toContain("is a rehearsal");
    expect(lab.ports.rows.cluster()?.backup).toBeUndefined();
  } finally {
    await lab.engine.stop();
  }
});
