import { expect, test } from "bun:test";
import { groupsOf, type Host, quorumProblem } from "../../../../agent/node/upgrade/order.ts";

const host = (name: string, role: Host["role"], isLeader = false): Host => ({
  id: name,
  name,
  role,
  isLeader,
});
const named = (hosts: Host[]) => groupsOf(hosts).map((group) => group.map(({ name }) => name));

test("workers come first, then managers one at a time, the leader last", () => {
  const hosts = [host("a", "manager", true), host("c", "manager"), host("b", "manager")];
  expect(named([...hosts, host("w2", "worker"), host("w1", "worker")])).toEqual([
    ["w1"],
    ["w2"],
    ["b"],
    ["c"],
    ["a"],
  ]);
});

test("three workers go one at a time, then batches of a tenth, at most ten", () => {
  const workers = (count: number) =>
    Array.from({ length: count }, (_, index) => host(`w${index}`, "worker"));
  const sizes = (count: number) => groupsOf(workers(count)).map((group) => group.length);
  expect(sizes(33)).toEqual([1, 1, 1, ...Array.from({ length: 10 }, () => 3)]);
  expect(Math.max(...sizes(1_000))).toBe(10);
  expect(sizes(19).every((size) => size === 1)).toBe(true);
});

test("a manager may not restart if the other reachable managers would lose quorum", () => {
  const managers = (...away: string[]) =>
    ["a", "b", "c", "d", "e"].map((name) => ({
      id: name,
      name,
      isReachable: !away.includes(name),
    }));
  expect(quorumProblem(managers(), "a")).toBeUndefined();
  expect(quorumProblem(managers("b"), "a")).toBeUndefined();
  expect(quorumProblem(managers("b", "c"), "a")).toContain("manager b, c is unreachable");
  // Three healthy managers keep quorum while one restarts.
  expect(quorumProblem(managers().slice(0, 3), "a")).toBeUndefined();
  expect(quorumProblem(managers("b").slice(0, 3), "a")).toContain("would lose quorum");
  // One or two managers always lose quorum during a restart, which is accepted because it is brief.
  expect(quorumProblem(managers().slice(0, 2), "a")).toBeUndefined();
  expect(quorumProblem(managers().slice(0, 1), "a")).toBeUndefined();
});
