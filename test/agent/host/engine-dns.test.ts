import { expect, test } from "bun:test";
import { parseEngineConfig } from "../../../agent/host/engine-config.ts";
import { engineDns } from "../../../agent/host/engine-dns.ts";

const HOST =
  "search old\r\nsearch lan corp # two\nnameserver 192.0.2.1\noptions ndots:2\n\toptions edns0\n";

test("without settings of the engine, the host's search domains and options apply", () => {
  expect(engineDns(parseEngineConfig(["dockerd"], "").dns, HOST)).toEqual({
    servers: [],
    search: ["lan", "corp"],
    options: ["ndots:2", "edns0"],
  });
});

test("daemon.json and flags of dockerd win over the host's file", () => {
  const file = JSON.stringify({ dns: ["192.0.2.53"], "dns-search": ["."] });
  const { dns } = parseEngineConfig(["dockerd", "--dns-opt=rotate", "--dns-opt", "debug"], file);
  expect(engineDns(dns, HOST)).toEqual({
    servers: ["192.0.2.53"],
    search: [],
    options: ["rotate", "debug"],
  });
});
