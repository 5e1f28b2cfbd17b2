import { expect, test } from "bun:test";
import { parseEngineConfig } from "../../../../agent/platform/host/engine-config.ts";
import { resolveEngineDns } from "../../../../agent/platform/host/engine-dns.ts";

const HOST =
  "search old\r\nsearch lan corp # two\nnameserver 192.0.2.1\noptions ndots:2\n\toptions edns0\n";

test("without settings of the engine, the host's search domains and options apply", () => {
  expect(resolveEngineDns(parseEngineConfig(["dockerd"], ""), () => HOST)).toEqual({
    servers: [],
    search: ["lan", "corp"],
    options: ["ndots:2", "edns0"],
  });
});

test("daemon.json and flags of dockerd win over the host's file", () => {
  const file = JSON.stringify({ dns: ["192.0.2.53"], "dns-search": ["."] });
  const config = parseEngineConfig(["dockerd", "--dns-opt=rotate", "--dns-opt", "debug"], file);
  expect(resolveEngineDns(config, () => HOST)).toEqual({
    servers: ["192.0.2.53"],
    search: [],
    options: ["rotate", "debug"],
  });
});

test("the resolv-conf setting and systemd-resolved replace the host's resolv.conf", () => {
  const read = (path: string) => (path === "/etc/resolv.conf" ? "nameserver 127.0.0.53\n" : HOST);
  const config = parseEngineConfig(["dockerd"], '{"resolv-conf": "/etc/other.conf"}');
  expect(resolveEngineDns(config, read)).toMatchObject({ servers: ["192.0.2.1"] });
  expect(resolveEngineDns(parseEngineConfig(["dockerd"], ""), read)).toMatchObject({
    servers: [],
    search: ["lan", "corp"],
  });
});
