import { expect, test } from "bun:test";
import { taskDns } from "../../../../agent/runtime/reconciler/task-dns.ts";

const plain = {
  config: undefined,
  inherited: { search: ["lan"], options: ["edns0"] },
  gateway: "10.0.1.1",
  isInternalOnly: false,
};

test("a task on an overlay network keeps the engine's resolv.conf", () => {
  expect(taskDns(plain)).toEqual({ servers: ["10.0.1.1"], options: [] });
});

test.each(["ndots:0", "ndots:3"])("%s reaches the container but not the engine", (ndots) => {
  const expected = {
    servers: ["10.0.1.1"],
    options: ["rotate"],
    resolvConf: `nameserver 127.0.0.11\nsearch lan\noptions ${ndots} rotate\n`,
  };
  const options = [ndots, "rotate"];
  expect(taskDns({ ...plain, config: { Options: options } })).toEqual(expected);
  expect(taskDns({ ...plain, inherited: { search: ["lan"], options } })).toEqual(expected);
});

test("the engine never falls back to a host's ndots option", () => {
  const { options } = taskDns({ ...plain, inherited: { search: [], options: ["ndots:1"] } });
  expect(options).toEqual(["attempts:2"]);
});

test("a task with only internal networks inherits the host's search domains and options", () => {
  expect(taskDns({ ...plain, isInternalOnly: true }).resolvConf).toBe(
    "nameserver 10.0.1.1\nsearch lan\noptions ndots:0 edns0\n",
  );
});
