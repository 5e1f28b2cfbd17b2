/** Standalone containers on attachable overlay networks, on a manager and on a worker. */
import { beforeAll, expect, test } from "bun:test";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

let lab: Lab;
const docker = (host: number, line: string, ...more: string[]) =>
  lab.host(host).docker(...line.split(" "), ...more);
const fetchFrom = (host: number, container: string, url: string) =>
  docker(host, `exec ${container} timeout 30 wget -qO-`, url);

describeLab("attachable networks", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker");
    await docker(1, "network create -d overlay --attachable shop");
    await docker(1, "network create -d overlay closed");
    await docker(
      1,
      "service create --update-monitor 100ms --name web --network shop --constraint node.role==manager lab:latest",
    );
  });

  test("docker run on a worker reaches services and other nodes' containers by name", async () => {
    await docker(2, "run -d --name tool --network shop --network-alias toolbox lab:latest");
    await docker(1, "run -d --name other --network shop lab:latest");
    const answer = await waitFor("the service", () => fetchFrom(2, "tool", "http://web/"));
    const address = await docker(
      2,
      "inspect --format",
      "{{.NetworkSettings.Networks.shop.IPAddress}}",
      "tool",
    );
    expect(answer).toContain(`client=${address} `);
    for (const name of ["tool", "toolbox"]) {
      const seen = await waitFor(name, () => fetchFrom(1, "other", `http://${name}/`));
      expect(seen).toContain("client=");
    }
  });

  test("docker network connect attaches a running container", async () => {
    await docker(2, "run -d --name late lab:latest");
    await docker(2, "network connect shop late");
    const web = await docker(1, "service inspect --format", "{{json .Endpoint.VirtualIPs}}", "web");
    const vip = /"Addr":"([0-9.]+)\//.exec(web)?.[1] ?? "";
    expect(await fetchFrom(2, "late", `http://${vip}/`)).toContain("client=");
  });

  test("names resolve on an internal network, regardless of the engine's DNS forwarding", async () => {
    await docker(1, "network create -d overlay --attachable --internal inside");
    await docker(1, "run -d --name inner1 --network inside lab:latest");
    await docker(2, "run -d --name inner2 --network inside lab:latest");
    await waitFor("the container by its name", () => fetchFrom(2, "inner2", "http://inner1/"));
    await docker(2, "restart -t 0 inner2");
    await fetchFrom(2, "inner2", "http://inner1/");
    await docker(1, "rm -f inner1");
    await docker(2, "rm -f inner2");
  });

  test("invalid attachments are rejected with a clear error", async () => {
    for (const [flags, text] of [
      ["--network closed", "not manually attachable"],
      ["--network nowhere", "network nowhere not found"],
      ["--network shop --ip 10.9.9.9", "choose another address"],
    ] as const) {
      const command = ["docker", "run", "--rm", ...flags.split(" "), "lab:latest", "true"];
      const result = await lab.host(2).tryRun(command);
      expect(result.code).not.toBe(0);
      expect(result.stderr).toContain(text);
    }
    const removal = await lab.host(1).tryRun(["docker", "network", "rm", "shop"]);
    expect(removal.stderr).toContain("in use by");
  });

  test("a container keeps its address when it and the agent restart", async () => {
    const format = "{{.NetworkSettings.Networks.shop.IPAddress}}";
    const before = await docker(2, "inspect --format", format, "tool");
    await lab.host(2).killAgent("SIGKILL");
    await lab.host(2).startAgent();
    await docker(2, "restart -t 0 tool");
    expect(await docker(2, "inspect --format", format, "tool")).toBe(before);
    await waitFor("the container by its name", () => fetchFrom(1, "other", "http://tool/"));
  });

  test("the network can be removed as soon as its containers are gone", async () => {
    await docker(2, "rm -f tool late");
    await docker(1, "rm -f other");
    await docker(1, "run --rm --network shop lab:latest true");
    await docker(1, "service rm web");
    await waitFor("the network to go", () => docker(1, "network rm shop"));
  });

  test("a removed network's name is reusable at once on every node", async () => {
    const gone = "network shop not found";
    for (const host of [1, 2]) {
      const inspected = await lab.host(host).tryRun(["docker", "network", "inspect", "shop"]);
      expect(inspected.stderr.toLowerCase()).toContain(gone);
      const run = ["docker", "run", "--rm", "--network", "shop", "lab:latest", "true"];
      expect((await lab.host(host).tryRun(run)).stderr).toContain(gone);
    }
    await docker(1, "network create -d overlay --attachable shop");
    // The worker can inspect the network even before it runs a container on it.
    const id = await docker(1, "network inspect --format {{.Id}} shop");
    expect(await docker(2, "network inspect --format {{.Id}} shop")).toBe(id);
    await docker(2, "run -d --name again --network shop lab:latest");
    await docker(1, "run -d --name asker --network shop lab:latest");
    await waitFor("the container by its name", () => fetchFrom(1, "asker", "http://again/"));
    await docker(2, "rm -f again");
    await docker(1, "rm -f asker");
  });
});
