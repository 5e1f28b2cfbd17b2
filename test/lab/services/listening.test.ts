/** Updates servers that start listening a few seconds after they start, under load. No connection may be refused. */
import { beforeAll, expect, test } from "bun:test";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, type Lab } from "../support/lab.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";
import type { LoadResult } from "../support/traffic/load.ts";
import { LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";

const PORT = 8_080;
/** About 100 requests per second. */
const LOAD = { users: 10, pauseMs: 100, requestsMin: 500, requestsMax: 1_000_000 };
const LATE_SERVER = ["sh", "-c", "sleep 3; exec /bin/bun /traffic/server.ts"];
let lab: Lab;

/** Runs docker on h1 with `line` split at spaces, followed by `more` unsplit. */
const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);

async function update(service: string): Promise<void> {
  for (const [version, order] of [
    [2, "start-first"],
    [3, "stop-first"],
  ]) {
    await docker(`service update --update-order ${order} --env-add VERSION=${version} ${service}`);
  }
}

const versionsOf = ({ answers }: LoadResult) =>
  new Set(Object.keys(answers).map((text) => text.split(" ")[0]));

describeLab("servers that listen late", { hosts: 3, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    const [first] = lab.hosts;
    await docker(`swarm init --advertise-addr ${first?.address ?? ""}`);
    const token = await docker("swarm join-token -q worker");
    for (const host of lab.hosts.slice(1)) {
      await host.docker("swarm", "join", "--token", token, `${first?.address ?? ""}:2377`);
    }
    await docker("network create -d overlay shop");
  });

  const create = (line: string) =>
    docker(
      `service create --network shop --env VERSION=1 --update-monitor 100ms ${line}`,
      ...bunMounts(),
      "lab:latest",
      ...LATE_SERVER,
    );

  test("an update loses no request to a published port, through any host", async () => {
    await create(`--name web --replicas 4 --update-parallelism 2 --publish ${PORT}:80`);
    const targets = lab.hosts.map(({ address }) => ({ host: address, port: PORT }));
    const load = startLoad(lab.client.enter(LOAD_COMMAND), { ...LOAD, targets });
    await update("web");
    const result = await load.stop();
    expect(result.failures).toEqual([]);
    expect(versionsOf(result)).toEqual(new Set(["1", "2", "3"]));
  });

  fullTest(
    "an update loses no request to the service's name, without a published port",
    async () => {
      await create("--name api --replicas 2");
      await docker(
        "service create --name client --network shop --constraint node.hostname==h1",
        ...bunMounts(),
        "lab:latest",
        "sleep",
        "6000",
      );
      const client = await docker("ps -q --filter label=com.docker.swarm.service.name=client");
      const targets = [{ host: "api", port: 80 }];
      const command = ["docker", "exec", "-i", client, "/bin/bun", "/traffic/load.ts"];
      const load = startLoad(lab.host(1).enter(command), { ...LOAD, targets });
      await update("api");
      const result = await load.stop();
      expect(result.failures).toEqual([]);
      expect(versionsOf(result)).toEqual(new Set(["1", "2", "3"]));
    },
  );
});
