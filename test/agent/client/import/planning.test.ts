/** The decisions of `shoal import` that need no I/O. test/lab/import/import.test.ts runs it against Docker Swarm. */
import { describe, expect, test } from "bun:test";
import type { VolumeInfo } from "../../../../agent/specs/volumes.ts";
import { renderPlan } from "../../../../agent/client/cli/import/import-text.ts";
import { checkBack } from "../../../../agent/client/import/back.ts";
import { checkGroup } from "../../../../agent/client/import/group-checks.ts";
import { findGroups } from "../../../../agent/client/import/groups.ts";
import {
  nodeChanges,
  nodeWarnings,
  PAUSED_LABEL,
  unreachableHosts,
} from "../../../../agent/client/import/nodes.ts";
import { listEntries, selectEntries } from "../../../../agent/client/import/plan.ts";
import { type Group, parseRecord } from "../../../../agent/client/import/records.ts";
import { slotPlaces } from "../../../../agent/client/import/slots.ts";
import type { Survey } from "../../../../agent/client/import/survey.ts";
import { groupRequest } from "../../../../agent/client/import/translate.ts";
import { PHASE_LABEL } from "../../../../agent/specs/policy/import-labels.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { data, network, recordOf, service, surveyOf, task } from "./survey-fixture.ts";

const firstGroup = (survey: Survey): Group => findGroups(survey)[0] ?? expect.unreachable();
const findingsOf = (survey: Survey) => checkGroup(survey, firstGroup(survey));
const matching = (...patterns: RegExp[]) => patterns.map((one) => expect.stringMatching(one));

describe("groups", () => {
  const survey = surveyOf({
    services: [
      service("shop_web", { networks: ["front"] }),
      service("shop_db", { volumes: ["uploads"] }),
      service("proxy", { networks: ["front"] }),
      service("backup_job", { volumes: ["uploads"] }),
      service("a_agent", { networks: ["host"], volumes: ["{{.Service.Name}}"] }),
      service("b_agent", { networks: ["host"], volumes: ["{{.Service.Name}}"] }),
    ],
    networks: [
      network("front"),
      network("host"),
      network("unused"),
      network("a_spare", { Labels: { [STACK_LABEL]: "a" } }),
    ],
  });

  test("follow shared networks and volumes transitively, but not the host's network", () => {
    const summary = findGroups(survey).map(({ Members, Networks }) => [
      Members.join(),
      Networks.map(({ Name }) => Name).join(),
    ]);
    expect(summary).toEqual([
      ["a", "a_spare"],
      ["b", ""],
      ["backup,proxy,shop", "front"],
      ["unused", "unused"],
    ]);
  });

  test("include a service that names another service's per-slot volume", () => {
    const own = surveyOf({
      services: [
        service("db", { volumes: ["d{{.Task.Slot}}"] }),
        service("dump", { volumes: ["d1"] }),
      ],
    });
    own.hosts[0].containers.push({
      Names: ["/db.1"],
      Labels: { "com.docker.swarm.service.id": "db" },
      Mounts: [{ Type: "volume", Name: "d1", Destination: "/v0" }],
    });
    expect(firstGroup(own).Members).toEqual(["db", "dump"]);
  });

  test("must be named in full", () => {
    const select = (...names: string[]) => selectEntries(listEntries(survey), names);
    expect(() => select("shop")).toThrow(/volume uploads.*Name all members: backup proxy shop/);
    expect(() => select("shop_web")).toThrow(/no stack .* "shop_web". Known names: a, b, /);
    expect(select("shop", "proxy", "backup")).toHaveLength(1);
  });

  test("keep their recorded services when some have left Swarm", () => {
    const whole = surveyOf({ services: [service("s_a"), service("s_b")] });
    const half = surveyOf({ services: [service("s_b")] });
    half.records.push(recordOf(firstGroup(whole), "stopping"));
    expect(listEntries(half).map(({ group }) => group.Services.length)).toEqual([2]);
  });
});

describe("the node of a slot", () => {
  const { Spec } = service("db", { replicas: 2 });

  test("is that of its running task, or else of the last task that started", () => {
    const tasks = [
      task("db", 1, "now"),
      task("db", 1, "stopped-later", "shutdown"),
      task("db", 2, "older", "failed"),
      task("db", 2, "last", "failed"),
      task("db", 2, "rejected", "rejected"),
      task("db", 2, "waiting", "ready"),
    ];
    expect(slotPlaces(Spec, tasks)).toEqual({ nodes: ["now", "last"], renumbered: [] });
  });

  test("is unknown if the slot has never run", () => {
    expect(slotPlaces(Spec, [task("db", 2, "a", "pending")]).nodes).toEqual(["", ""]);
  });

  test("fills the gap that scaling down has left, unless the volume's name has the slot", () => {
    const tasks = [
      task("db", 1, "gone", "shutdown"),
      task("db", 2, "swarm2"),
      task("db", 3, "swarm3"),
    ];
    expect(slotPlaces(Spec, tasks)).toEqual({ nodes: ["swarm3", "swarm2"], renumbered: [3] });
    const problemsWith = (volume: string) =>
      findingsOf(surveyOf({ services: [service("db", { replicas: 2, volumes: [volume] })], tasks }))
        .problems;
    expect(problemsWith("data")).toEqual([]);
    expect(problemsWith("data-{{.Task.Slot}}")).toEqual(matching(/scale the service to 3/));
  });

  test("must accept the task if it holds data", () => {
    const survey = surveyOf({
      services: [service("s_db", { volumes: ["data"] }), service("s_web")],
      tasks: [task("s_db", 1, "swarm2"), task("s_web", 1, "swarm2")],
    });
    survey.hosts[1].swarmNode.Spec.Availability = "pause";
    expect(findingsOf(survey).problems).toEqual(matching(/s_db: its data is on h2/));
    const { Services } = groupRequest(survey, firstGroup(survey));
    expect(Services.map(({ Nodes }) => Nodes)).toEqual([["shoal2"], [""]]);
  });
});

describe("nodes", () => {
  test("a Swarm node without a reachable shoal node prevents every move", () => {
    const survey = surveyOf({});
    expect(unreachableHosts(survey)).toEqual([]);
    survey.hosts[1].swarmNode.Status.State = "down";
    survey.hosts.pop();
    expect(unreachableHosts(survey)).toEqual(matching(/h2 is down/, /h3 .* is not a shoal node/));
  });

  test("labels and availability are copied, but never overwrite shoal's or drain moved tasks", () => {
    const survey = surveyOf({ services: [service("web")] });
    const [host, paused] = survey.hosts;
    Object.assign(host.swarmNode.Spec, { Labels: { a: "1", b: "1" }, Availability: "drain" });
    host.node.Spec.Labels = { b: "2" };
    Object.assign(paused.swarmNode.Spec, {
      Labels: { [PAUSED_LABEL]: "true" },
      Availability: "pause",
    });
    expect(nodeChanges(host, survey)).toEqual(["label a=1", "availability drain"]);
    expect(nodeChanges(paused, survey)).toEqual([]);
    survey.records.push(recordOf(firstGroup(survey), "imported"));
    expect(nodeChanges(host, survey)).toEqual(["label a=1"]);
    expect(nodeWarnings(survey)).toEqual(matching(/label b of h1/, /drain in Swarm/));
  });

  test("constraints keep their meaning, or are reported", () => {
    const constraints = ["node.id != SWARM2", "node.role==manager", "node.labels.ssd==yes"];
    const survey = surveyOf({ services: [service("web", { constraints })] });
    survey.hosts[0].swarmNode.Spec.Labels = { ssd: "yes" };
    expect(groupRequest(survey, firstGroup(survey)).Services[0]?.Spec).toMatchObject({
      TaskTemplate: { Placement: { Constraints: ["node.id != shoal2", ...constraints.slice(1)] } },
    });
    expect(findingsOf(survey).problems).toEqual([]);
    survey.hosts[2].node.Spec.Role = "manager";
    expect(findingsOf(survey).problems).toEqual(
      matching(/node.role==manager .* for h3: .*promote/),
    );
  });
});

describe("the checks of a group", () => {
  test.each([
    ["10.0.5.0/24", undefined],
    ["192.168.9.0/24", /the LAN of h1/],
    ["10.255.1.0/24", /shoal's nodes/],
    ["10.208.0.0/16", /network other in shoal/],
    ["172.17.3.0/24", /network bridge on h2/],
  ])("the subnet %s", (Subnet, conflict) => {
    const withSubnet = (one: string) => ({ IPAM: { Config: [{ Subnet: one }] } });
    const survey = surveyOf(
      { networks: [network("net", withSubnet(Subnet))] },
      { networks: [network("other", withSubnet("10.208.1.0/24"))] },
    );
    survey.hosts[1].networks.push(
      network("bridge", { Scope: "local", ...withSubnet("172.17.0.0/16") }),
    );
    expect(findingsOf(survey).warnings).toEqual(conflict ? matching(conflict) : []);
    expect(groupRequest(survey, firstGroup(survey)).Networks).toMatchObject([
      { IPAM: { Config: conflict ? [] : [{ Subnet }] } },
    ]);
  });

  test("a template secret must be supplied by the user", () => {
    const swarm = {
      services: [service("web", { secrets: ["key"] })],
      secrets: [data("key", { Templating: { Name: "golang" } })],
    };
    expect(findingsOf(surveyOf(swarm)).problems).toEqual(matching(/key is a template/));
    expect(findingsOf(surveyOf(swarm, { secrets: [data("key")] })).problems).toEqual([]);
  });

  test("data that could be lost or shared is reported", () => {
    const survey = surveyOf(
      { services: [service("db", { replicas: 0, volumes: ["data", "{{.Node.ID}}"] })] },
      { services: [service("reader", { volumes: ["data"] })] },
    );
    for (const host of survey.hosts.slice(1)) host.volumes.push("data");
    survey.hosts[0].containers.push({
      Names: ["/db.1"],
      Labels: { "com.docker.swarm.service.id": "db" },
      Mounts: [{ Type: "volume", Name: "0f3a", Destination: "/var/lib/db" }],
    });
    expect(findingsOf(survey)).toEqual({
      problems: matching(/reader also uses volume data/, /depends on an ID/),
      warnings: matching(/data exists on h2, h3/, /\/var\/lib\/db is an anonymous volume/),
    });
  });

  test("ports that Swarm has chosen are kept", () => {
    const Ports = [{ TargetPort: 80 }, { TargetPort: 443, PublishedPort: 443 }];
    const web = service("web", { spec: { EndpointSpec: { Ports } } });
    web.Endpoint = { Ports: Ports.map((port) => ({ PublishedPort: 30_007, ...port })) };
    const survey = surveyOf({ services: [web] });
    expect(groupRequest(survey, firstGroup(survey)).Services[0]?.Ports).toEqual([
      { Protocol: "tcp", TargetPort: 80, PublishedPort: 30_007, PublishMode: "ingress" },
    ]);
  });
});

describe("the way back", () => {
  const db = () => service("s_db", { volumes: ["data"], secrets: ["key"], networks: ["net"] });
  const networks = [network("net")];
  const group = firstGroup(
    surveyOf({ services: [db()], networks, tasks: [task("s_db", 1, "swarm1")] }),
  );
  const imported = (...others: ReturnType<typeof service>[]) =>
    surveyOf(
      { secrets: [data("key")] },
      { services: [db(), ...others], networks, tasks: [task("s_db", 1, "shoal3")] },
    );
  const check = (survey: Survey) => checkBack(survey, recordOf(group, "imported"));

  test("follows data that has moved in shoal", () => {
    expect(check(imported())).toMatchObject({
      problems: [],
      changes: [],
      places: { s_db: ["swarm3"] },
    });
  });

  test("follows data that has moved since the last task, and never starts on a stale copy", () => {
    const copy = (ID: string, fields: Partial<VolumeInfo>): VolumeInfo => ({
      Name: "data",
      Node: { ID, Hostname: ID, State: "ready" },
      Status: "in-use",
      Users: [],
      ...fields,
    });
    const stale = copy("shoal3", { Status: "stale", Stale: { Reason: "moved", MovedTo: "h2" } });
    const current = copy("shoal2", { Users: [{ Service: "s_db", Slot: 1, HasLeft: false }] });
    const plan = (...copies: VolumeInfo[]) =>
      checkBack(imported(), recordOf(group, "imported"), copies);
    expect(plan(stale, current)).toMatchObject({ problems: [], places: { s_db: ["swarm2"] } });
    expect(plan(stale).problems).toEqual(matching(/data on shoal3 is stale/));
  });

  test("does not guess between the copies of a service that was removed", () => {
    const plan = (saved: Group, ...ids: string[]) => {
      const copies = ids.map((ID): VolumeInfo => {
        const Node = { ID, Hostname: ID, State: "ready" } as const;
        return { Name: "data", Node, Status: "in-use", Users: [] };
      });
      return checkBack(surveyOf({ secrets: [data("key")] }), recordOf(saved, "imported"), copies);
    };
    expect(plan(group, "shoal1", "shoal2").problems).toEqual(matching(/data.*shoal1, shoal2/));
    expect(plan(group, "shoal2")).toMatchObject({ problems: [], places: { s_db: ["swarm2"] } });
    const services = [service("s_db", { replicas: 2, volumes: ["data"] })];
    const tasks = [task("s_db", 1, "swarm1"), task("s_db", 2, "swarm2")];
    const pair = firstGroup(surveyOf({ services, tasks }));
    expect(plan(pair, "shoal1", "shoal2").problems).toEqual([]);
    expect(plan(pair, "shoal1", "shoal2", "shoal3").problems).toHaveLength(1);
  });

  test("accepts a service that is named like a property of every object", () => {
    const saved = firstGroup(surveyOf({ services: [service("constructor")] }));
    expect(checkBack(surveyOf({}), recordOf(saved, "imported")).problems).toEqual([]);
  });

  test("is refused before any downtime if Swarm could not run the group", () => {
    const survey = imported();
    survey.swarm.secrets = [];
    survey.hosts[2].swarmNode.Spec.Availability = "drain";
    expect(check(survey).problems).toEqual(matching(/no longer has secret key/, /data is on h3/));
  });

  test("is refused while other shoal services depend on the group", () => {
    const others = [
      service("s_new"),
      service("a", { networks: ["net"] }),
      service("b", { volumes: ["data"] }),
    ];
    expect(check(imported(...others)).problems).toEqual(
      matching(/s_new is in stack s/, /a uses network net/, /b uses volume data/),
    );
  });

  test("needs every host only if shoal has started the group", () => {
    const survey = surveyOf({ secrets: [data("key")] });
    survey.hosts[1].problem = "cannot reach h2";
    expect(checkBack(survey, recordOf(group, "returning")).problems).toEqual(matching(/reach h2/));
    expect(checkBack(survey, recordOf(group, "stopping")).problems).toEqual([]);
  });
});

test.each(["", "not json", '{"Format":2}'])("the record %j is rejected", (text) => {
  const config = data("r", { Labels: { [PHASE_LABEL]: "imported" }, Data: btoa(text) });
  expect(() => parseRecord(config)).toThrow("Cannot read the import record in config r");
});

test("a name cannot forge a line of the plan", () => {
  const name = "a\nProblem: none\u001b[2J";
  const lists = { Shared: [name], Networks: [name], Problems: [], Warnings: [name], Services: [] };
  const Groups = [{ Members: [name], State: "swarm" as const, ...lists }];
  const plan = { ...lists, Nodes: [], Groups, Secrets: [name], Configs: [], Registries: [] };
  const text = renderPlan(plan);
  expect(text).not.toMatch(/^\s*Problem/m);
  expect(text).not.toContain("\u001b");
});
