import { expect, test } from "bun:test";
import {
  engineConfigWarnings,
  parseEngineConfig,
  readEngineConfig,
} from "../../../../agent/platform/host/engine-config.ts";

const MTU = "com.docker.network.driver.mtu";
const NONE = { overlayOptions: {}, unused: [], dns: { servers: [], search: [], options: [] } };

test("settings are read from the file and from flags", () => {
  const expected = {
    ...NONE,
    defaultAdvertiseAddr: "eth1",
    overlayOptions: { [MTU]: "1400" },
    unused: ["network-control-plane-mtu"],
  };
  const file = {
    "swarm-default-advertise-addr": "eth1",
    "default-network-opts": { overlay: { [MTU]: "1400" }, bridge: { a: "b" } },
    "network-control-plane-mtu": 1400,
    "network-diagnostic-port": 0,
  };
  expect(parseEngineConfig(["dockerd"], JSON.stringify(file))).toEqual(expected);
  const flags = `dockerd --swarm-default-advertise-addr eth1 --default-network-opt=overlay=${MTU}=1400 --default-network-opt bridge=a=b --network-control-plane-mtu=1400`;
  expect(parseEngineConfig(flags.split(" "), "")).toEqual(expected);
});

test.each([
  "",
  "{",
  "null",
  "[]",
  '{"swarm-default-advertise-addr": 5, "default-network-opts": 1}',
])("the unusable file %p has no settings", (text) =>
  expect(parseEngineConfig(["dockerd"], text)).toEqual(NONE),
);

test("an engine without a pid file has no settings", () => {
  expect(readEngineConfig("/nonexistent/docker.sock")).toEqual(NONE);
});

test("each setting that only Swarm applies is named in a warning", () => {
  const file = {
    "network-control-plane-mtu": 1_400,
    "default-network-opts": { overlay: { [MTU]: "1400", encrypted: "" } },
    "default-ulimits": {},
  };
  const config = parseEngineConfig([], JSON.stringify(file));
  expect(engineConfigWarnings(config, { Plugins: { Authorization: ["opa"] } })).toEqual([
    expect.stringContaining("network-control-plane-mtu has no effect"),
    expect.stringContaining("overlay option encrypted"),
    expect.stringContaining("authorization-plugins (opa)"),
  ]);
  expect(engineConfigWarnings(NONE, { Plugins: { Authorization: null } })).toEqual([]);
});
