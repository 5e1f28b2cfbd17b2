import { expect, test } from "bun:test";
import type { Lifecycle } from "../../../../agent/node/lifecycle/context.ts";
import {
  followAddress,
  withCurrentAddress,
  withAddress,
  withDataPath,
  withLocalFallback,
} from "../../../../agent/node/lifecycle/own-address.ts";
import type { Identity } from "../../../../agent/node/lifecycle/state.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { AddressChange } from "../../../../net/endpoints/moves.ts";
import { until } from "../../../net/rpc/identities.ts";

const identity = (dataPathAddr: string, dataPathDevice?: string): Identity => ({
  nodeId: "n",
  clusterId: "c",
  listenAddr: "0.0.0.0:2377",
  advertiseAddr: `${dataPathAddr}:2377`,
  dataPathAddr,
  ...(dataPathDevice === undefined ? {} : { dataPathDevice }),
  managers: [],
});
const NETWORKS = { lan: ["10.0.0.9"], wan: ["198.51.100.4"] };

test.each([
  ["the device's new address", NETWORKS, "10.0.0.9"],
  ["one that it has kept among others", { lan: ["10.0.0.8", "10.0.0.1"] }, "10.0.0.1"],
  ["the only one of a host with another device", { lan0: ["10.0.0.9"] }, "10.0.0.9"],
  ["none of several others", { wan: ["198.51.100.4"], vpn: ["10.8.0.1"] }, "10.0.0.1"],
  ["its old one without a network", {}, "10.0.0.1"],
])("followed() takes %s", (_, interfaces, wanted) => {
  const was = identity("10.0.0.1", "lan");
  const is = withCurrentAddress(was, interfaces);
  expect(is.dataPathAddr).toBe(wanted);
  expect(is.advertiseAddr).toBe(`${wanted}:2377`);
  expect(is.listenAddr).toBe("0.0.0.0:2377");
  expect(is === was).toBe(wanted === "10.0.0.1");
});

test("followed() first learns the device, and keeps an address that was never on the host", () => {
  expect(withCurrentAddress(identity("10.0.0.9"), NETWORKS).dataPathDevice).toBe("lan");
  const translated = identity("203.0.113.7");
  expect(withCurrentAddress(translated, NETWORKS)).toBe(translated);
});

test("withAddress() uses a host address everywhere, but a NAT address only for advertising", () => {
  const was = { ...identity("10.0.0.9"), listenAddr: "10.0.0.9:2377" };
  expect(withAddress(was, "198.51.100.4", NETWORKS)).toMatchObject({
    advertiseAddr: "198.51.100.4:2377",
    listenAddr: "198.51.100.4:2377",
    dataPathAddr: "198.51.100.4",
  });
  expect(withAddress(was, "203.0.113.7", NETWORKS)).toEqual({
    ...was,
    advertiseAddr: "203.0.113.7:2377",
  });
});

test("a mapped data path address from 0.2.0 changes only on request", () => {
  const was = identity("203.0.113.7");
  expect(withAddress(was, "203.0.113.7", NETWORKS)).toBe(was);
  for (const given of ["10.0.0.9", "lan"]) {
    expect(withDataPath(was, given, NETWORKS)).toEqual({ ...was, dataPathAddr: "10.0.0.9" });
  }
  expect(() => withDataPath(was, "eth9", NETWORKS)).toThrow("eth9");
});

test("followAddress() adopts a stable new address and reports it once", async () => {
  let interfaces: Record<string, string[]> = { lan: ["10.0.0.1"] };
  const moves: string[] = [];
  const state = {
    type: "member",
    duty: { type: "worker" },
    identity: identity("10.0.0.1", "lan"),
    local: { moved: ({ dataPathAddr }: AddressChange) => moves.push(dataPathAddr) },
    session: undefined,
  };
  const life = {
    now: { state, isStopping: false },
    deps: { files: { saveIdentity: () => undefined } },
    log: { warn: () => undefined },
  } as unknown as Lifecycle;
  const follower = followAddress(life, () => interfaces, 5);
  try {
    interfaces = { lan: ["10.0.0.9"] };
    await until("the move", () => moves.length > 0);
    expect(state.identity).toMatchObject({ dataPathAddr: "10.0.0.9", hasMoved: true });
    await Bun.sleep(50); // several polls
    expect(moves).toEqual(["10.0.0.9"]);
  } finally {
    follower.stop();
  }
});

test("a new address is used while the disk is full, and saved once there is space", async () => {
  let interfaces: Record<string, string[]> = { lan: ["10.0.0.1"] };
  const saved: string[] = [];
  let isFull = true;
  const state = {
    type: "member",
    duty: { type: "worker" },
    identity: identity("10.0.0.1", "lan"),
    local: { moved: () => undefined },
    session: undefined,
  };
  const saveIdentity = ({ dataPathAddr }: Identity) => {
    if (isFull) throw Object.assign(new Error("no space left on device"), { errno: -28 });
    saved.push(dataPathAddr);
  };
  const life = {
    now: { state, isStopping: false },
    deps: { files: { saveIdentity } },
    log: { warn: () => undefined },
  } as unknown as Lifecycle;
  const follower = followAddress(life, () => interfaces, 5);
  try {
    interfaces = { lan: ["10.0.0.9"] };
    await until("the move", () => state.identity.dataPathAddr === "10.0.0.9");
    isFull = false;
    await until("the file", () => saved.length > 0);
    expect(saved).toEqual(["10.0.0.9"]);
  } finally {
    follower.stop();
  }
});

test("a manager that cannot reach its own mapped address connects to its local address", async () => {
  const own = { ...identity("10.0.0.5"), advertiseAddr: "203.0.113.77:12377" };
  const dialed: string[] = [];
  const connect = withLocalFallback(
    async ({ addr }: { addr: string }) => {
      dialed.push(addr);
      if (addr.startsWith("203.")) throw new ClusterError("deadline", "timed out");
      return addr;
    },
    () => own,
  );
  for (let n = 0; n < 2; n++) await connect({ addr: own.advertiseAddr });
  expect(dialed).toEqual([own.advertiseAddr, "10.0.0.5:2377", "10.0.0.5:2377"]);
  expect(await connect({ addr: "203.0.113.78:2377" }).catch(String)).toContain("timed out");
});
