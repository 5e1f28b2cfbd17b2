/**
 * --force-new-cluster on a manager with a corrupt Raft log, when the other managers are gone. The tests build on each
 * other.
 */
import { beforeAll, expect, test } from "bun:test";
import { closeSync, openSync, readdirSync, statSync, writeSync } from "node:fs";
import { join as joinPath } from "node:path";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

describeLab("--force-new-cluster with a corrupt Raft log", { hosts: 3, agents: true }, (made) => {
  let lab: Lab;
  const docker = (host: number, ...args: string[]) => lab.host(host).docker(...args);
  const raftDir = (host: number) => `/proc/${lab.host(host).pid("holder")}/root/var/lib/shoal/raft`;
  const force = (host: number) => {
    const command = ["docker", "swarm", "init", "--force-new-cluster", "--advertise-addr"];
    return lab.host(host).tryRun([...command, lab.host(host).address]);
  };
  const logOf = (host: number) =>
    Bun.file(joinPath(lab.dir, lab.host(host).name, "agent.log")).text();
  const overwrite = (path: string, at: number, bytes: number) => {
    const file = openSync(path, "r+");
    writeSync(file, Buffer.alloc(bytes, 0x5a), 0, bytes, at);
    closeSync(file);
  };
  const waitsForOthers = (host: number) =>
    waitFor(`host ${host} to wait for the others`, async () =>
      (await logOf(host)).includes("rebuilding it from the other managers"),
    );

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager", "manager");
    await docker(
      1,
      "service",
      "create",
      "--detach",
      "--name",
      "web",
      "--mode",
      "global",
      "lab:latest",
    );
    await docker(2, "config", "ls");
    await waitFor(
      "the service everywhere",
      async () => (await docker(3, "service", "ls", "--format", "{{.Replicas}}")) === "3/3",
    );
    await Promise.all([1, 2, 3].map((host) => lab.host(host).killAgent("SIGTERM")));
  });

  test("recovers from state.db when the whole log is unreadable", async () => {
    for (const name of readdirSync(raftDir(1)).filter((name) => name.startsWith("raft.db"))) {
      const path = joinPath(raftDir(1), name);
      overwrite(path, 0, statSync(path).size);
    }
    await lab.host(1).startAgent();
    await waitsForOthers(1);
    expect(await force(1)).toMatchObject({ code: 0 });
    expect(await logOf(1)).toContain("Recreated the Raft log from state.db");
    expect(await docker(1, "service", "ls", "--format", "{{.Name}}")).toBe("web");
    await docker(1, "config", "create", "after", "/etc/hostname");
    await lab.host(1).killAgent("SIGKILL");
    await lab.host(1).startAgent();
    await waitFor(
      "host 1 to have all of it",
      async () => (await docker(1, "config", "ls", "--format", "{{.Name}}")) === "after",
    );
    await lab.host(1).killAgent("SIGTERM");
  });

  test("recovers from the readable part of the log", async () => {
    // Corrupt the end of the file, which holds log entries or snapshot chunks.
    const path = joinPath(raftDir(2), "raft.db");
    overwrite(path, statSync(path).size - 300, 200);
    await lab.host(2).startAgent();
    await waitsForOthers(2);
    expect(await force(2)).toMatchObject({ code: 0 });
    expect(await docker(2, "service", "ls", "--format", "{{.Name}}")).toBe("web");
    expect(
      await docker(2, "node", "ls", "--filter", "role=manager", "--format", "{{.Hostname}}"),
    ).toBe("h2");
  });
});
