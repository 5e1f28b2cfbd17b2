import { expect, test } from "bun:test";
import type { SwarmContainer, SwarmNetwork } from "../../../../agent/platform/engine/swarm.ts";
import type { ReconcilerOutput } from "../../../../agent/runtime/reconciler/protocol.ts";
import { createSwarmWatch } from "../../../../agent/runtime/reconciler/swarm-watch.ts";

const INGRESS = { id: "i", name: "ingress", isIngress: true, subnets: [] };

function setUp() {
  const host = {
    nowMs: 1_000,
    calls: 0,
    containers: [] as SwarmContainer[],
    networks: [] as SwarmNetwork[],
    ports: [] as string[] | undefined,
    outputs: [] as ReconcilerOutput[],
  };
  const counted = async <T>(value: T) => {
    host.calls += 1;
    return value;
  };
  const watch = createSwarmWatch({
    reader: {
      containers: () => counted(host.containers),
      networks: () => counted(host.networks),
      ingressPorts: () => counted(host.ports),
    },
    nowMs: () => host.nowMs,
    output: (output) => void host.outputs.push(output),
  });
  const after = async (ms: number, isInSwarm: boolean, isWaiting = false) => {
    host.nowMs += ms;
    return (await watch.refresh({ isInSwarm, isTaskWaiting: () => isWaiting }))?.usage;
  };
  return { host, watch, after };
}

test("a host without Swarm is never queried", async () => {
  const { host, after } = setUp();
  expect([await after(0, false), await after(60_000, false)]).toEqual([undefined, undefined]);
  expect(host).toMatchObject({ calls: 0, outputs: [] });
});

test("an event reveals a new Swarm, and leaving it releases its ports despite leftover rules", async () => {
  const { host, watch, after } = setUp();
  Object.assign(host, { networks: [INGRESS], ports: ["80/tcp"] });
  watch.markStale();
  expect((await after(0, false))?.ports).toEqual(new Set(["80/tcp"]));
  host.ports = undefined;
  expect((await after(1_000, false))?.ports).toEqual(new Set(["80/tcp"]));
  Object.assign(host, { networks: [], ports: ["80/tcp"] });
  watch.markStale();
  expect(await after(0, false)).toBeUndefined();
  expect(host.outputs).toEqual([
    { type: "swarm-ports", ports: ["80/tcp"] },
    { type: "swarm-ports", ports: [] },
  ]);
});

test("a waiting task sees a released volume within half a second, even without an event", async () => {
  const { host, after } = setUp();
  host.containers = [{ name: "db.1", volumes: ["data"], ports: [] }];
  expect((await after(0, true))?.volumes.get("data")).toBe("db.1");
  host.containers = [];
  expect((await after(500, true, true))?.volumes.size).toBe(0);
});
