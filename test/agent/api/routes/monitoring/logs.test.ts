import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { CALLER_HEADER } from "../../../../../agent/api/request/caller.ts";
import { LOG_REQUESTS_MAX, logOptions } from "../../../../../agent/api/routes/monitoring/logs.ts";
import {
  encodeRecords,
  recordBytes,
} from "../../../../../agent/features/monitoring/logs/record.ts";
import type { LogSink } from "../../../../../agent/features/monitoring/logs/stream.ts";
import { timeOf, until } from "../../../features/monitoring/logs/fake-engine.ts";
import { makeTask, notManager } from "../../fake-ports.ts";
import { type ApiLab, createLab } from "../../lab.ts";

let lab: ApiLab;
let sinks: LogSink[];
let users: (string | undefined)[];
let closedCount: number;
beforeEach(() => {
  lab = createLab();
  sinks = [];
  users = [];
  closedCount = 0;
  lab.ports.logs.link = async () => ({
    open: (open, sink) => {
      users.push(open.user);
      sinks.push(sink);
      return {
        more: () => undefined,
        grant: () => undefined,
        close: () => {
          closedCount += 1;
        },
      };
    },
    close: () => undefined,
  });
});
afterEach(() => lab.engine.stop());

const query = (text: string) => {
  const params = new URLSearchParams(text);
  return logOptions((name) => params.get(name) ?? undefined);
};

describe("logOptions()", () => {
  test("reads the query", () => {
    expect(query("stdout=1&follow=true&details=1&tail=10&since=1795331542.5")).toEqual({
      stdout: true,
      stderr: false,
      follow: true,
      timestamps: false,
      details: true,
      tail: 10,
      since: "1795331542.5",
    });
    expect(query("stderr=1&tail=all&since=0")).not.toContainAnyKeys(["tail", "since"]);
  });

  test.each([
    ["", "you must choose at least one stream"],
    ["stdout=0", "you must choose at least one stream"],
    ["stdout=1&tail=many", 'tail value must be a positive integer or "all"'],
    ["stdout=1&tail=-1", "negative tail values not supported"],
    ["stdout=1&since=yesterday", "could not parse since timestamp"],
  ])("rejects %p", (text, message) => {
    expect(() => query(text)).toThrow(message);
  });
});

describe("GET /services/{id}/logs and /tasks/{id}/logs", () => {
  const withTask = async (tty = false) => {
    const id = await lab.createService({ container: tty ? { TTY: true } : {} });
    const service = lab.ports.rows.service(id);
    if (!service) throw new Error("no service");
    lab.ports.put("task", makeTask(service, "t1"));
  };
  /** Requests logs from a single node that sends one line and finishes. */
  const logs = async (path: string) => {
    const answer = await lab.app.request(path);
    const body = answer.bytes();
    await until(() => sinks.length === 1);
    const record = { stream: 1, task: 0, payload: Buffer.from(`${timeOf(1)} hello\n`) };
    sinks[0]?.data(encodeRecords([record], recordBytes(record)));
    sinks[0]?.end({ taskCount: 1 });
    return { answer, body: Buffer.from(await body) };
  };

  test.each([
    ["/v1.41/services/web/logs?stdout=1", "raw"],
    ["/v1.41/tasks/t1/logs?stdout=1", "raw"],
  ])("%s returns frames with the content type %s", async (path, type) => {
    await withTask();
    const { answer, body } = await logs(path);
    expect(answer.status).toBe(200);
    expect(answer.headers.get("content-type")).toBe(`application/vnd.docker.${type}-stream`);
    expect(answer.headers.get("ostype")).toBe("linux");
    expect(body).toEqual(Buffer.from("\x01\0\0\0\0\0\0\x06hello\n"));
  });

  test("returns unframed output for a TTY", async () => {
    await withTask(true);
    const { answer, body } = await logs("/services/web/logs?stdout=1&timestamps=1");
    expect(answer.headers.get("content-type")).toBe("application/vnd.docker.raw-stream");
    expect(body.toString()).toBe(`${timeOf(1)} hello\n`);
  });

  test("reports the same errors as Swarm", async () => {
    await withTask();
    const ask = async (path: string) => {
      const { status, body } = await lab.call("GET", path);
      return { status, body };
    };
    expect(await ask("/services/web/logs")).toEqual({
      status: 400,
      body: { message: "Bad parameters: you must choose at least one stream" },
    });
    expect(await ask("/services/x/logs?stdout=1")).toEqual({
      status: 404,
      body: { message: "service x not found" },
    });
    expect(await ask("/tasks/x/logs?stdout=1")).toEqual({
      status: 404,
      body: { message: "task x not found" },
    });
    lab.ports.failure = notManager();
    expect((await ask("/services/web/logs?stdout=1")).status).toBe(503);
  });

  test("one user cannot occupy all log streams, even with simultaneous requests", async () => {
    await withTask();
    const follow = async (name: string) => {
      const headers = { [CALLER_HEADER]: JSON.stringify({ name, access: "look" }) };
      return lab.app.request("/services/web/logs?stdout=1&follow=1", { headers });
    };
    const responses = await Promise.all(
      Array.from({ length: LOG_REQUESTS_MAX }, () => follow("ann")),
    );
    const open = responses.filter(({ ok }) => ok);
    expect(open).toHaveLength(64);
    const rejected = await follow("ann");
    expect([rejected.status, await rejected.json()]).toEqual([
      503,
      {
        message:
          'Too many log streams on this manager: user "ann" has 64 open, and the remaining 64 of 128 are reserved for other users. Close some and try again',
      },
    ]);
    await open.pop()?.body?.cancel();
    open.push(await follow("ann"), await follow("bob"));
    expect(open.filter(({ ok }) => !ok)).toEqual([]);
    // The node applies its own limit to the same user.
    await until(() => users.includes("bob"));
    for (const { body } of open) await body?.cancel();
  });

  test("stops collecting on the nodes when the client disconnects", async () => {
    await withTask();
    const answer = await lab.app.request("/services/web/logs?stdout=1&follow=1");
    await until(() => sinks.length === 1);
    await answer.body?.cancel();
    expect(closedCount).toBe(1);
  });
});
