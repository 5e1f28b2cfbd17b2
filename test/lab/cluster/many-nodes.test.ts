/**
 * A real worker in a large cluster of mostly simulated nodes. Its session is relayed through a follower and must work
 * like a direct session with the leader. The follower and then the leader fail, without affecting the worker's
 * containers.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { DIRECT_MIN } from "../../../agent/manager/relays.ts";
import type { AgentsReport, AgentsStart } from "../../../scripts/bench/scale-agents.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const SIMULATED = DIRECT_MIN + 20;
const WORKER = 4;

let lab: Lab;
let simulated: Bun.Subprocess | undefined;
let report: AgentsReport | undefined;
const docker = (host: number, line: string) => lab.host(host).docker(...line.split(" "));
const managersLeft = new Set([1, 2, 3]);
const anyManager = () => [...managersLeft][0] ?? 1;

const leader = async () => {
  const text = await docker(anyManager(), "node ls --format {{.Hostname}}:{{.ManagerStatus}}");
  return Number(/^h(\d):Leader$/m.exec(text)?.[1]);
};
/** Returns the managers to which the worker's agent is connected. */
const peers = async () => {
  const command = ["ss", "-tnH", "state", "established", "dport", "=", "2377"];
  const text = await lab.host(WORKER).run(command);
  return new Set([...text.matchAll(/192\.168\.77\.(\d+):2377/g)].map(([, host]) => Number(host)));
};
/** Returns true once the current agent process has a session. Before that, it may contact managers that redirect it. */
const hasSession = () => {
  const log = lab.host(WORKER).agentLog();
  return log.slice(log.lastIndexOf('"Listening"')).includes('"state":"connected"');
};
const relayed = () =>
  waitFor("a session through another manager", async () => {
    const [peer, ...others] = await peers();
    const leads = await leader();
    return peer !== undefined && others.length === 0 && peer !== leads && managersLeft.has(peer)
      ? peer
      : undefined;
  });
const container = () => lab.host(WORKER).engine("ps", "-q", "--filter", "name=web");
const state = () => docker(anyManager(), "node ls --filter name=h4 --format {{.Status}}");

describeLab("many nodes", { hosts: 4, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager", "manager", "worker");
    await docker(1, "swarm update --dispatcher-heartbeat 5s");
    await docker(
      1,
      "service create -d --no-resolve-image --name web --constraint node.hostname==h4 lab:latest",
    );
    await waitFor("the task", async () => (await container()) !== "");
    const script = join(import.meta.dir, "../../../scripts/bench/scale-agents.ts");
    simulated = Bun.spawn(lab.host(1).enter([process.execPath, script]), {
      stdio: ["ignore", "inherit", "inherit"],
      // The message type is safe: only scale-agents.ts writes to this channel.
      ipc: (message: AgentsReport) => {
        report = message;
      },
    });
    const token = await docker(1, "swarm join-token -q worker");
    const start: AgentsStart = {
      addr: `${lab.host(1).address}:2377`,
      token: token.trim(),
      count: SIMULATED,
      isDirect: true,
    };
    simulated.send(start);
    await waitFor("all simulated hosts", () => report?.connected === SIMULATED);
  });
  afterAll(async () => {
    simulated?.kill("SIGKILL");
    await simulated?.exited;
  });

  test("a restarted worker's session is relayed through a follower", async () => {
    const before = await container();
    // Restart until the session is relayed, because managers check the cluster's size only every few seconds.
    await waitFor("a session through another manager", async () => {
      await lab.host(WORKER).killAgent();
      await lab.host(WORKER).startAgent();
      await waitFor("a session", hasSession);
      return !(await peers()).has(await leader());
    });
    await relayed();
    expect(await container()).toBe(before);
    // Check that assignments, status updates and log requests all pass through the relay.
    await docker(1, "service update -d --no-resolve-image --env-add NEW=yes web");
    await waitFor("the update", async () => {
      const id = await container();
      return id !== before && /^\w+$/.test(id);
    });
    const env = await lab.host(WORKER).engine("exec", await container(), "sh", "-c", "echo $NEW");
    expect(env.trim()).toBe("yes");
    const words = "service create -d --no-resolve-image --name talk --constraint node.hostname==h4";
    const talk = ["lab:latest", "sh", "-c", "echo hello; exec sleep 1d"];
    await lab.host(1).docker(...words.split(" "), ...talk);
    await waitFor("its words", async () =>
      (await docker(1, "service logs talk")).includes("hello"),
    );
  });

  test("the worker stays ready and keeps its containers when its relay and then the leader fail", async () => {
    const before = await container();
    const states = new Set<string>();
    const gone = await relayed();
    managersLeft.delete(gone);
    await lab.host(gone).killAgent();
    const speaksWithManager = async () => {
      states.add(await state());
      return [...(await peers())].some((peer) => managersLeft.has(peer));
    };
    await waitFor("another manager", speaksWithManager);
    expect(await container()).toBe(before);
    await lab.host(gone).startAgent();
    managersLeft.add(gone);
    await waitFor("all managers", async () => {
      const text = await docker(anyManager(), "node ls --format {{.ManagerStatus}}");
      return text.match(/Leader|Reachable/g)?.length === 3;
    });
    const led = await leader();
    managersLeft.delete(led);
    await lab.host(led).killAgent();
    await waitFor("the next leader", async () => {
      const next = await leader();
      return next !== led && managersLeft.has(next);
    });
    await waitFor("the host to speak with it", speaksWithManager);
    await docker(anyManager(), "service update -d --no-resolve-image --env-add NEW=again web");
    await waitFor("the update", async () => (await container()) !== before);
    states.add(await state());
    expect([...states]).toEqual(["Ready"]);
  });
});
