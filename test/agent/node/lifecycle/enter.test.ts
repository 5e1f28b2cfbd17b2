import { afterAll, describe, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { enterCluster, type EntryPlan } from "../../../../agent/node/lifecycle/enter.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import type { NodeHost } from "../../../../agent/node/lifecycle/node-host.ts";
import { endMembership } from "../../../../agent/node/lifecycle/member.ts";
import { fakeLife, tlsOf } from "../fake-lifecycle.ts";

const dataDir = mkdtempSync(join(tmpdir(), "shoal-enter-"));
afterAll(() => rmSync(dataDir, { recursive: true, force: true }));

function entering() {
  const fake = fakeLife();
  const { done, local } = fake;
  const forget = (what: string) => () => void done.push(`forget ${what}`);
  // Implements only what `enterCluster` needs.
  const host = {
    options: {},
    dataDir,
    vault: { forget: forget("vault") },
    lock: { forget: forget("lock") },
    startLocal: async () => {
      done.push("start local parts");
      return local;
    },
    clock: { begin: (tls: TlsIdentity) => tls },
  } as unknown as NodeHost;
  const recipe: EntryPlan = {
    addresses: {
      listen: { host: "0.0.0.0", port: 2377 },
      advertise: { host: "10.0.0.1", port: 2377 },
      dataPath: "10.0.0.1",
    },
    certify: () => ({
      nodeId: "n1",
      clusterId: "c1",
      role: "manager",
      tls: tlsOf("manager"),
      managers: [],
    }),
  };
  return { ...fake, host, recipe };
}

const failureOf = (entering: Promise<unknown>) =>
  entering.then(
    () => "none",
    (error: Error) => error.message,
  );

const BEGUN = ["start local parts", "save certificate of a manager", "save identity"];
const MANAGING = ["start threads", "listen"];
const FORGOTTEN = ["wipe", "forget vault", "forget lock"];

describe("enterCluster()", () => {
  test("a successful entry keeps everything it created", async () => {
    const { life, host, recipe, done } = entering();
    const member = await enterCluster(life, host, recipe);
    expect(done).toEqual([...BEGUN, ...MANAGING]);
    expect(life.now.state).toBe(member);
    expect(life.now.isEntering).toBe(false);
    await endMembership(life, member);
  });

  test("a failure at any step rolls back the earlier steps in reverse order", async () => {
    const { life, host, recipe, done, failing } = entering();
    const cases = [
      ["save certificate of a manager", BEGUN.slice(0, 2)],
      ["save identity", BEGUN],
      ["start threads", [...BEGUN, "start threads"]],
      ["listen", [...BEGUN, ...MANAGING, "stop what works beside", "stop threads"]],
    ] as const;
    for (const [what, before] of cases) {
      done.length = 0;
      failing.add(what);
      writeFileSync(join(dataDir, "node.json"), "{}");
      expect(await failureOf(enterCluster(life, host, recipe))).toBe(`Cannot do: ${what}`);
      expect(done).toEqual([...before, ...FORGOTTEN]);
      expect(life.now).toMatchObject({ state: { type: "out" }, isEntering: false });
      expect(existsSync(join(dataDir, "node.json"))).toBe(false);
    }
  });

  test("a manager that fails to initialize stops before its files are deleted", async () => {
    const { life, host, recipe, done } = entering();
    const begin = () => Promise.reject(new Error("No leader"));
    expect(await failureOf(enterCluster(life, host, { ...recipe, begin }))).toBe("No leader");
    const end = ["close port", "stop what works beside", "stop threads"];
    expect(done).toEqual([...BEGUN, ...MANAGING, ...end, ...FORGOTTEN]);
  });
});
