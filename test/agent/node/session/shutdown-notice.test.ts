import { afterEach, describe, expect, mock, test } from "bun:test";
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pino } from "pino";
import {
  reasonToStop,
  sendShutdownNotice,
} from "../../../../agent/node/session/shutdown-notice.ts";
import type { ShutdownReason } from "../../../../core/dispatcher/absence.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { makeCluster, makeNode } from "../../../net/rpc/identities.ts";
import { createPool } from "../../../../net/rpc/pool.ts";
import { startRpcServer } from "../../../../net/rpc/server.ts";

const log = pino({ level: "silent" });

describe("sendShutdownNotice()", () => {
  /** Sends the notice to a fake manager and returns what it received. */
  const say = async (knowsTheWord: boolean, word: ShutdownReason = "restarts") => {
    const cluster = await makeCluster("c1");
    const [manager, worker] = await Promise.all([
      makeNode(cluster, "manager", "m1"),
      makeNode(cluster, "worker", "w1"),
    ]);
    const told: string[] = [];
    const server = await startRpcServer({
      host: "127.0.0.1",
      port: 0,
      tls: manager,
      clusterId: "c1",
      handlers: knowsTheWord
        ? {
            farewell: ({ farewell, isUpgrade }, { peer }) => {
              told.push(`${peer.nodeId} ${farewell}${isUpgrade ? " as another" : ""}`);
              return Promise.resolve({});
            },
          }
        : {},
      notes: {},
    });
    const pool = createPool({ tls: () => worker });
    const managers = [{ nodeId: "m1", addr: `127.0.0.1:${server.port}` }];
    try {
      await sendShutdownNotice({ pool, managers, farewell: word, log });
    } finally {
      pool.close();
      await server.close();
    }
    return told;
  };

  test("notifies the leader, and tolerates one that lacks the method", async () => {
    expect(await say(true)).toEqual(["w1 restarts"]);
    expect(await say(false)).toEqual([]);
  });

  test("reports an upgrade as a restart, which older leaders understand", async () => {
    expect(await say(true, "upgrades")).toEqual(["w1 restarts as another"]);
  });

  test("sends nothing if there is no other manager", async () => {
    const request = mock(() => Promise.reject(new ClusterError("internal", "asked")));
    const pool = { request } as unknown as Parameters<typeof sendShutdownNotice>[0]["pool"]; // only `request` is used
    await sendShutdownNotice({ pool, managers: [], farewell: "restarts", log });
    expect(request).not.toHaveBeenCalled();
    // With a manager the same mock is called, so the check above can fail.
    const managers = [{ nodeId: "m1", addr: "127.0.0.1:2377" }];
    await sendShutdownNotice({ pool, managers, farewell: "restarts", log });
    expect(request).toHaveBeenCalled();
  });
});

describe("reasonToStop()", () => {
  const { PATH } = process.env;
  let dir: string | undefined;
  afterEach(() => {
    process.env["PATH"] = PATH;
    if (dir) rmSync(dir, { recursive: true });
  });

  for (const [state, reason] of [
    ["stopping", "shuts-down"],
    ["running", "restarts"],
    ["offline", "restarts"],
  ] as const) {
    test(`is ${reason} while systemd reports ${state}`, async () => {
      dir = mkdtempSync(join(tmpdir(), "shoal-systemctl-"));
      writeFileSync(
        join(dir, "systemctl"),
        `#!/bin/sh\n[ "$1" = is-system-running ] && echo ${state}\nexit 1\n`,
      );
      chmodSync(join(dir, "systemctl"), 0o755);
      process.env["PATH"] = `${dir}:${PATH}`;
      expect(await reasonToStop(log)).toBe(reason);
    });
  }

  test("asks again after a timeout, and logs it", async () => {
    dir = mkdtempSync(join(tmpdir(), "shoal-systemctl-"));
    const script = `#!/bin/sh\n[ -e "$0.asked" ] && echo stopping && exit 1\ntouch "$0.asked"\nexec sleep 600\n`;
    writeFileSync(join(dir, "systemctl"), script, { mode: 0o755 });
    process.env["PATH"] = `${dir}:${PATH}`;
    const warn = mock();
    expect(await reasonToStop({ warn }, 1_500)).toBe("shuts-down");
    expect(warn.mock.calls[0]?.[1]).toContain("Failed to ask systemd");
  });

  test("is a restart where there is no systemd", async () => {
    process.env["PATH"] = "/nowhere";
    dir = undefined;
    expect(await reasonToStop(log)).toBe("restarts");
  });
});
