/** Moves the less common kinds of service and network from Swarm to shoal and back, on the newest Docker Engine. */
import { expect, test } from "bun:test";
import { diffFields } from "../../../agent/specs/stacks/diff.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import {
  type Cli,
  formBesideSwarm,
  formStockSwarm,
  RUNNING,
  untilTasks,
} from "../support/coexistence/swarm.ts";
import { specsOf } from "../support/import/stacks.ts";
import { describeLab, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";
import { decode, encode } from "../../differential/types/docker-types.ts";
import { valueAt, withValue } from "../../differential/types/requests.ts";

const engine = fullOnlyObstacle === undefined ? await newestEngine() : {};
const SERVICES = {
  host: "--network host --env PORT=8104 --mode global",
  local: "--network local --mount type=bind,source=/var/lib/state,target=/state",
  rich: "--network name=closed,alias=other --config page --secret token --secret greeting --init --read-only --cap-drop NET_RAW --ulimit nofile=1000 --ulimit cpu=9223372036854775807 --restart-window 8760h --sysctl net.ipv4.ip_default_ttl=60 --limit-pids 50 --limit-memory 64M --mount type=tmpfs,target=/tmp --host a:10.1.1.1 --log-driver local --health-cmd true --health-interval 1s --placement-pref spread=node.labels.zone --replicas-max-per-node 1",
  idle: "--replicas 0 --mount source=idle,target=/data",
  job: "--mode replicated-job --mount source=results,target=/data --entrypoint true",
};

const FORCE_UPDATE = "17983746001234567";
const LARGE_INTEGERS = [
  "9223372036854775807",
  "9223372036854775807",
  "31536000000000000",
  FORCE_UPDATE,
];

/** Restarts a service as Ansible does, which derives the counter from the time. */
async function forceUpdate(unix: string, name: string): Promise<void> {
  await waitFor("the update to be accepted", async () => {
    const service = decode(await (await fetch(`http://d/services/${name}`, { unix })).text());
    const spec = withValue(
      valueAt(service, "Spec"),
      "TaskTemplate.ForceUpdate",
      BigInt(FORCE_UPDATE),
    );
    const url = `http://d/services/${name}/update?version=${encode(valueAt(service, "Version.Index"))}`;
    const headers = { "content-type": "application/json" };
    return (await fetch(url, { unix, method: "POST", headers, body: encode(spec) })).ok;
  });
}

async function largeIntegersOf(cli: Cli): Promise<string[]> {
  const text = await cli("service", "inspect", "-f", "{{json .Spec.TaskTemplate}}", "rich");
  return text.match(/(?<=":)\d{17,}/g) ?? [];
}

describeLab("shoal import", { hosts: 2, agents: true, isFullOnly: true, ...engine }, (lab) => {
  test("services outside stacks keep their specs in both directions", async () => {
    const host = lab().host(1);
    const [swarm, shoal] = [host.engine, host.docker];
    const words = (line: string) => line.split(" ");
    const createData = (line: string, stdin: string, engine = true) =>
      host.run(words(`docker ${line} -`), { engine, stdin });
    const run = (line: string) => host.run(words(`shoal import ${line}`));
    for (const one of lab().hosts) {
      await one.engine("tag", "lab:latest", "localhost/lab:1");
      await one.run(["mkdir", "/var/lib/state"]);
    }
    await formStockSwarm(lab());
    await swarm(...words("network create -d overlay --internal closed"));
    await swarm(...words("network create -d overlay --attachable unused"));
    await swarm(...words("network create -d bridge --scope swarm local"));
    await createData("secret create token", "hunter2");
    const template = "secret create --template-driver golang greeting";
    await createData(template, "hello {{.Service.Name}}");
    await createData("config create --template-driver golang page", '{{secret "token"}}');
    for (const [name, flags] of Object.entries(SERVICES)) {
      const common = "service create -d --no-resolve-image --endpoint-mode dnsrr";
      await swarm(...words(`${common} --name ${name} ${flags} localhost/lab:1`));
    }
    await forceUpdate(host.engineSocket(), "rich");
    await formBesideSwarm(lab(), host);
    for (const name of ["local", "rich"]) await untilTasks(swarm, name, RUNNING);
    await untilTasks(swarm, "host", RUNNING, 2);
    await waitFor("Swarm's update to complete", async () =>
      (await swarm("service", "inspect", "rich")).includes('"State": "completed"'),
    );
    const nodesOf = (cli: Cli) =>
      waitFor("the job to complete", async () => {
        const state = await cli(...words("service ps --format {{.CurrentState}} job"));
        const nodes = (name: string) => cli("service", "ps", "--format", "{{.Node}}", name);
        return state.startsWith("Complete") && [await nodes("job"), await nodes("local")];
      });
    const names = Object.keys(SERVICES);
    const [specs, nodes] = [await specsOf(swarm, names), await nodesOf(swarm)];
    expect(await run("move --all --yes").catch(String)).toContain("secret greeting is a template");
    await createData(template, "hello {{.Service.Name}}", false);

    expect(await run("move --all --yes --stable 1")).toContain("service job: the job runs again");
    expect(diffFields(specs, await specsOf(shoal, names))).toEqual([]);
    expect(await nodesOf(shoal)).toEqual(nodes);
    expect(await largeIntegersOf(shoal)).toEqual(LARGE_INTEGERS);
    expect(await shoal(...words("exec rich.1 cat /page /run/secrets/greeting"))).toBe(
      "hunter2hello rich",
    );
    expect(await shoal(...words("network inspect -f {{.Internal}} closed unused"))).toBe(
      "true\nfalse",
    );
    expect(await run("finish")).toContain("Nothing exists only in Swarm");

    await run(`back ${names.join(" ")} unused --yes --stable 1`);
    expect(diffFields(specs, await specsOf(swarm, names))).toEqual([]);
    expect(await nodesOf(swarm)).toEqual(nodes);
    expect(await largeIntegersOf(swarm)).toEqual(LARGE_INTEGERS);
    expect(await shoal("service", "ls", "-q")).toBe("");
  });
});
