import { describe, expect, test } from "bun:test";
import { DESCRIPTION_BYTES_MAX } from "../../../core/objects/node-description.ts";
import { isRpcMethod, isRpcNote } from "../../../net/rpc/lookup.ts";
import { METHODS, NOTES } from "../../../net/rpc/methods.ts";

const status = {
  state: "running",
  atMs: 1,
  message: "started",
  err: "",
  container: { id: "c", pid: 7, exitCode: 0 },
  ports: [{ Protocol: "tcp", TargetPort: 80, PublishedPort: 8080, PublishMode: "host" }],
};

describe("method schemas", () => {
  test("keep every field of a status and drop unknown fields", () => {
    const params = { sessionId: "s", statuses: [{ taskId: "t", status }] };
    const sent = {
      ...params,
      fromTheFuture: 1,
      statuses: [{ taskId: "t", status: { ...status, new: 1 } }],
    };
    expect(METHODS["report-status"].params.parse(sent)).toEqual(params as never);
  });

  test("reject invalid states, long strings and too many statuses", () => {
    const refused = [
      { sessionId: "s", statuses: [{ taskId: "t", status: { ...status, state: "constructor" } }] },
      { sessionId: "s".repeat(300), statuses: [] },
      { sessionId: "s", statuses: Array.from({ length: 1_001 }, () => ({ taskId: "t", status })) },
      { sessionId: "s", statuses: [{ taskId: "t", status: { ...status, atMs: "1" } }] },
    ];
    for (const params of refused) {
      expect(METHODS["report-status"].params.safeParse(params).success).toBe(false);
    }
  });

  test("truncate a task's long message and error, and keep the rest of its status", () => {
    const long = { ...status, err: "x".repeat(70_000), message: "y".repeat(5_000) };
    const params = { sessionId: "s", statuses: [{ taskId: "t", status: long }] };
    const [read] = METHODS["report-status"].params.parse(params).statuses;
    expect(read?.status.state).toBe("running");
    expect(read?.status.err).toMatch(/^x{4096}… \(65904 more characters\)$/);
    expect(read?.status.message).toMatch(/^y{4096}… /);
  });

  test("accept only valid registry hosts and repository names", () => {
    const digest = `sha256:${"a".repeat(64)}`;
    const isTaken = (registry: string, repository: string) =>
      METHODS["layer-part"].params.safeParse({
        digest,
        size: 7,
        at: 0,
        source: { registry, repository },
      }).success;
    expect(isTaken("docker.io", "library/nginx")).toBe(true);
    expect(isTaken("[fd00::1]:5000", "a/b__c/d-e.f")).toBe(true);
    for (const registry of [
      "",
      "user@registry.test",
      "registry.test/x",
      "registry.test?x",
      "a b",
    ]) {
      expect(isTaken(registry, "app")).toBe(false);
    }
    for (const repository of ["", "../app", "a/../b", "a//b", "a?x=y", "a#b", "/a", "A"]) {
      expect(isTaken("registry.test", repository)).toBe(false);
    }
  });

  test("truncate the description of a node with very many labels and plugins", () => {
    const texts = Array.from({ length: 5_000 }, (_, i) => `entry-${i}`);
    const description = {
      Hostname: "h",
      Platform: { Architecture: "x86_64", OS: "linux" },
      Resources: { NanoCPUs: 1, MemoryBytes: 1 },
      Engine: {
        EngineVersion: "28",
        Labels: Object.fromEntries(texts.map((text) => [text, "v".repeat(5_000)])),
        Plugins: texts.map((Name) => ({ Type: "Volume", Name })),
      },
    };
    const params = { description, dataPathAddr: "" };
    const read = METHODS["session-open"].params.parse(params);
    expect(JSON.stringify(read).length).toBeLessThan(DESCRIPTION_BYTES_MAX + 1_000);
    expect(read.description.cut).toContain("engine labels");
  });

  test("accept only real byte arrays in byte fields", () => {
    expect(METHODS.propose.params.safeParse({ data: new Uint8Array(1) }).success).toBe(true);
    expect(METHODS.propose.params.safeParse({ data: [1] }).success).toBe(false);
  });
});

describe("note schemas", () => {
  test("validate the envelope of assignments but not their bodies", () => {
    const item = { key: "task/t", kind: "task", body: { id: "t", anything: [1] } };
    const message = { type: "complete", generation: 1, put: [item], removed: [] };
    const note = { sessionId: "s", message };
    expect(NOTES.assignments.body.parse(note)).toEqual(note as never);
    for (const wrong of [
      { ...message, generation: 0 },
      { ...message, type: "partial" },
      { ...message, put: [{ key: "k" }] },
      { ...message, removed: [1] },
    ]) {
      expect(NOTES.assignments.body.safeParse({ sessionId: "s", message: wrong }).success).toBe(
        false,
      );
    }
  });
});

describe("isRpcMethod() and isRpcNote()", () => {
  test("recognize only declared names", () => {
    expect(isRpcMethod("propose")).toBe(true);
    expect(isRpcNote("raft")).toBe(true);
    for (const name of ["raft", "toString", "__proto__", ""]) expect(isRpcMethod(name)).toBe(false);
    for (const name of ["propose", "toString", "__proto__", ""])
      expect(isRpcNote(name)).toBe(false);
  });
});

test("every RPC of 0.2.0 keeps its name and its role", () => {
  const released = {
    any: "issue-certificate form",
    worker: `renew-certificate session-open heartbeat report-status farewell attach find-network detach mesh-state
      node-leave layer-part assignments-applied serving logs-data logs-end`,
    manager: `join-listen propose raft-join raft-leave data-keys relay-begin relay-open state-digest state-differs
      cluster-status manager-status net-doctor net-check net-connections net-count use use-here line-open raft
      assignments shared relay-up relay-up-bulk relay-down relay-down-bulk relay-end relay-tick relay-alive
      session-end logs-open logs-more logs-grant logs-close`,
  };
  const declared: Record<string, { role: string }> = { ...METHODS, ...NOTES };
  for (const [role, names] of Object.entries(released)) {
    for (const name of names.split(/\s+/))
      expect([name, declared[name]?.role]).toEqual([name, role]);
  }
});
