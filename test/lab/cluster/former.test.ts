/** A demoted or removed manager that connects with an old copy of its disk. The tests build on each other. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cpSync, existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const SPEAK = join(import.meta.dir, "../support/former/speak.ts");
const copies = mkdtempSync(join(tmpdir(), "shoal-former-"));
afterAll(() => rmSync(copies, { recursive: true, force: true }));

type Raft = { term: number; leaderId: string; commitIndex: number; members: { nodeId: string }[] };

describeLab("a former manager", { hosts: 3, agents: true }, (made) => {
  let lab: Lab;
  const docker = (line: string) => lab.host(1).docker(...line.split(" "));
  const raftOf = async (host: number): Promise<Raft> =>
    JSON.parse(await lab.host(host).run(["shoal", "status"])).raft;
  const dataDir = (host: number) => `/proc/${lab.host(host).pid("holder")}/root/var/lib/shoal`;
  const copyOf = (host: number) => join(copies, String(host));
  const speak = (by: number, to: number, ...position: string[]) =>
    lab.client.run(
      [process.execPath, SPEAK, copyOf(by), `${lab.host(to).address}:2377`, ...position],
      { timeoutMs: 90_000 },
    );

  beforeAll(async () => {
    lab = made();
    await docker(`swarm init --advertise-addr ${lab.host(1).address}`);
    const token = await docker("swarm join-token -q manager");
    for (const host of [2, 3]) {
      await lab.host(host).docker("swarm", "join", "--token", token, `${lab.host(1).address}:2377`);
    }
    for (const host of [2, 3])
      cpSync(join(dataDir(host), "pki"), join(copyOf(host), "pki"), { recursive: true });
  });

  test("a demoted manager's Raft messages are ignored in any term, and its connections are closed", async () => {
    await docker("node demote h2");
    await waitFor("host 2 to keep nothing of a manager", () =>
      ["raft", "pki/data-keys.json", "pki/storage-key"].every(
        (name) => !existsSync(join(dataDir(2), name)),
      ),
    );
    const before = await waitFor("two members", async () => {
      const raft = await raftOf(1);
      return raft.members.length === 2 && raft;
    });
    for (const target of [1, 3]) {
      const { commitIndex, term } = await raftOf(target);
      expect(await speak(2, target, String(commitIndex), String(term))).toMatch(
        /^open\nNode \S+ is no longer a manager$/,
      );
    }
    await docker("service create --detach --name web --replicas 0 lab:latest");
    for (const host of [1, 3]) {
      const { term, leaderId } = await raftOf(host);
      expect({ term, leaderId }).toEqual({ term: before.term, leaderId: before.leaderId });
      expect(await lab.host(host).docker("service", "ls", "-q")).not.toBe("");
    }
  });

  test("a removed manager's connections are rejected", async () => {
    await docker("node rm --force h2");
    for (const target of [1, 3]) {
      await waitFor(`host ${target} to refuse it`, async () =>
        (await speak(2, target, "1", "1")).includes("is not part of this cluster any more"),
      );
    }
  });

  test("rotating the root CA closes connections that use certificates of the old root", async () => {
    const held = speak(3, 1);
    await docker("swarm ca --rotate");
    expect(await held).toMatch(/^open\nThe cluster's root CA has changed/);
    expect(await speak(3, 1)).toContain("Cannot accept the certificate");
    expect((await raftOf(3)).leaderId).not.toBeNull();
  });
});
