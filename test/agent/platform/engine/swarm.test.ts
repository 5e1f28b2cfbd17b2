import { expect, test } from "bun:test";
import {
  isSwarmTask,
  listSwarmIngressPorts,
  readSwarmSettings,
} from "../../../../agent/platform/engine/swarm.ts";
import { ClusterError } from "../../../../core/errors.ts";

const printing =
  (stdout: string, code = 0, stderr = "") =>
  async () => ({ code, stdout, stderr });
const engineIn = (Swarm: object, networks: object[] = []) => ({
  getJson: async (path: string) => (path === "/info" ? { Swarm } : networks),
});

test("shoal's containers are not Swarm's, although they have Swarm's labels", () => {
  expect(isSwarmTask({ "com.docker.swarm.task.id": "a" })).toBe(true);
  expect(isSwarmTask({ "com.docker.swarm.task.id": "a", "shoal.task.id": "a" })).toBe(false);
  // The image was committed from one of shoal's containers.
  expect(isSwarmTask({ "com.docker.swarm.task.id": "a", "shoal.task.id": "b" })).toBe(true);
  expect(isSwarmTask(null)).toBe(false);
});

test.each(["locked", "pending", "error"])(
  "a Swarm in state %s holds its default ports",
  async (state) => {
    expect(await readSwarmSettings(engineIn({ LocalNodeState: state }))).toEqual({
      controlPort: 2377,
      holdsControlPort: true,
      dataPathPort: 4789,
      subnets: [],
    });
  },
);

test("a worker's data path port comes from its VXLAN device", async () => {
  const RemoteManagers = [{ NodeID: "m", Addr: "192.168.0.1:3000" }];
  const ingress = { Id: "i", Name: "ingress", Scope: "swarm", Ingress: true };
  const engine = engineIn({ LocalNodeState: "active", NodeID: "w", RemoteManagers }, [ingress]);
  const settings = await readSwarmSettings(
    engine,
    printing("vxlan id 4096 srcport 0 0 dstport 5000 proxy"),
  );
  expect(settings).toMatchObject({
    controlPort: 3000,
    holdsControlPort: false,
    dataPathPort: 5000,
  });
});

test("an engine that is down or in no Swarm has no settings", async () => {
  expect(await readSwarmSettings(engineIn({ LocalNodeState: "inactive" }))).toBeUndefined();
  const down = { getJson: () => Promise.reject(new ClusterError("unavailable", "down")) };
  expect(await readSwarmSettings(down)).toBeUndefined();
});

test("the routing mesh's ports are read from its chain, and a failed listing is not an empty one", async () => {
  const rules = `-N DOCKER-INGRESS
-A DOCKER-INGRESS -p udp -m udp --dport 53 -j DNAT --to-destination 172.18.0.2:53
-A DOCKER-INGRESS -p tcp -m tcp --dport 80 -j DNAT --to-destination 172.18.0.2:80
-A DOCKER-INGRESS -j RETURN`;
  expect(await listSwarmIngressPorts(printing(rules))).toEqual(["53/udp", "80/tcp"]);
  expect(
    await listSwarmIngressPorts(printing("", 1, "No chain/target/match by that name.")),
  ).toEqual([]);
  expect(
    await listSwarmIngressPorts(printing("", 4, "Another app holds the xtables lock")),
  ).toBeUndefined();
});
