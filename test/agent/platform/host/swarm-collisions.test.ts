import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { BESIDE_SWARM, BESIDE_SWARM_FLAGS } from "../../../../agent/platform/host/beside-swarm.ts";
import {
  checkClusterBesideSwarm,
  checkInitBesideSwarm,
  listenAddrBesideSwarm,
  udpCollision,
} from "../../../../agent/platform/host/swarm-collisions.ts";

const manager = {
  controlPort: 2377,
  holdsControlPort: true,
  dataPathPort: 4789,
  subnets: ["10.0.0.0/24"],
};
const beside = {
  dataPathPort: BESIDE_SWARM.dataPathPort,
  addressPools: [BESIDE_SWARM.addressPool],
};

test("the suggested settings work beside a default Swarm, and the installer prints them", () => {
  expect(() => checkInitBesideSwarm(manager, beside, BESIDE_SWARM.controlPort)).not.toThrow();
  const installer = readFileSync(join(import.meta.dir, "../../../../scripts/install.sh"), "utf8");
  expect(installer).toContain(BESIDE_SWARM_FLAGS.join(" "));
  expect(installer).toContain(`${BESIDE_SWARM.controlPort}/tcp ${BESIDE_SWARM.dataPathPort}/udp`);
});

test("each UDP port of the cluster is compared with Swarm's VXLAN and gossip ports", () => {
  const ports = [4785, 4786, 4787, 4788, 4789, 4790, 7943, 7945, 7946, 7947];
  expect(ports.filter((port) => udpCollision(4789, port))).toEqual([
    4786, 4788, 4789, 7943, 7945, 7946,
  ]);
});

test("settings that would collide too are not suggested", () => {
  const swarm = { ...manager, subnets: ["10.210.0.0/24"] };
  expect(() => checkInitBesideSwarm(swarm, beside, BESIDE_SWARM.controlPort)).toThrow(
    /10\.210\.0\.0\/24, which overlaps.*values that Swarm does not use/,
  );
});

test("a Swarm host cannot join a cluster with Swarm's settings", () => {
  const cluster = { dataPathPort: 4789, addressPools: ["10.0.0.0/8"] };
  expect(() => checkClusterBesideSwarm("join", manager, cluster)).toThrow(
    /Cannot join.*4789\/udp.*10\.0\.0\.0\/8.*shoal import/,
  );
  expect(() => checkClusterBesideSwarm("join", manager, beside)).not.toThrow();
});

test("only the default listen address is replaced, and only if Swarm holds its port", () => {
  const listen = (request: object, swarm = manager) =>
    listenAddrBesideSwarm("join", swarm, request);
  expect(listen({ ListenAddr: "0.0.0.0:2377", AdvertiseAddr: "eth0" })).toBe("0.0.0.0:2387");
  expect(listen({ AdvertiseAddr: "192.168.0.1:2387" })).toBe("0.0.0.0:2387");
  expect(listen({ ListenAddr: "0.0.0.0:3000" })).toBe("0.0.0.0:3000");
  expect(listen({}, { ...manager, holdsControlPort: false })).toBe("0.0.0.0:2377");
  expect(() => listen({ ListenAddr: "eth0" })).toThrow("--listen-addr 0.0.0.0:2387");
  expect(() => listen({ AdvertiseAddr: "192.168.0.1:2377" })).toThrow("2377/tcp");
});
