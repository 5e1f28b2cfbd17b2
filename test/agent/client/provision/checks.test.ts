import { describe, expect, test } from "bun:test";
import {
  assignRoles,
  type ClusterState,
  hostProblems,
  resumeProblems,
} from "../../../../agent/client/provision/checks.ts";
import { type Facts, parseFacts } from "../../../../agent/client/provision/facts.ts";
import {
  type CreateFlags,
  parseAdd,
  parseCreate,
} from "../../../../agent/client/provision/request.ts";
import { clusterOf, hostOf, memberFacts } from "./hosts.ts";

const names = (count: number) => Array.from({ length: count }, (_, i) => `h${i + 1}`);
const create = (count: number, flags: CreateFlags = {}) => parseCreate(names(count), flags, true);
const hostsOf = (count: number, cluster?: ClusterState) =>
  names(count).map((name) =>
    hostOf(name, [], cluster?.nodes.some(({ ID }) => ID === name) ? memberFacts(name) : {}),
  );

describe("arguments", () => {
  test.each([
    "",
    "-oProxyCommand=id",
    "h1;id",
    "$(id)@h1",
    "h1/tmp/x.sock",
    "h1:0",
    "h1:70000",
    "a b",
  ])("refuses the host %j", (name) => {
    expect(() => parseAdd([name], {})).toThrow("expected [USER@]HOST[:PORT]");
  });

  test.each<[CreateFlags, string]>([
    [{ managers: "2" }, "use an odd number"],
    [{ managers: "5" }, "from 1 to 3"],
    [{ managers: "1e0" }, "from 1 to 3"],
    [{ dataPathPort: "80" }, "from 1024 to 49151"],
    [{ defaultAddrPool: ["10.0.0.0/8,10.1.0.0/16"] }, "overlaps"],
    [{ defaultAddrPool: [""] }, "invalid CIDR"],
    [{ contextName: "default" }, "--context-name"],
    [{ contextName: "../x" }, "--context-name"],
    [{ release: "" }, "empty"],
  ])("refuses %j", (flags, message) => {
    expect(() => create(3, flags)).toThrow(message);
  });

  test("refuses repeated hosts, and too many", () => {
    expect(() => parseAdd(["h1", "h1"], {})).toThrow("listed twice");
    expect(() => create(101)).toThrow("at most 100");
  });

  test("explicit settings take precedence over those of --beside-swarm", () => {
    expect(create(1, { besideSwarm: true, dataPathPort: "5000" }).settings).toMatchObject({
      controlPort: 2387,
      dataPathPort: 5000,
      addressPools: ["10.208.0.0/12"],
    });
  });
});

describe("roles", () => {
  const roles = (count: number, flags: CreateFlags = {}, cluster?: ClusterState) => {
    const hosts = hostsOf(count, cluster);
    return hosts
      .map(assignRoles(create(count, flags), hosts, cluster))
      .map((role) => role[0])
      .join("");
  };

  test("the first hosts become managers", () => {
    expect([roles(1), roles(2), roles(3), roles(4), roles(6, { managers: "5" })]).toEqual([
      "m",
      "mw",
      "mmm",
      "mmmw",
      "mmmmmw",
    ]);
  });

  test("existing managers stay and count", () => {
    expect(roles(4, {}, clusterOf({ h4: "manager", h1: "worker" }))).toBe("mmwm");
    expect(roles(2, {}, clusterOf({ h1: "worker", h2: "manager" }))).toBe("wm");
  });
});

describe("a host's problems", () => {
  const problems = (facts: Partial<Facts>, cluster?: ClusterState) => {
    const host = hostOf("h2", ["eth0=10.1.0.2"], facts);
    const hosts = [hostOf("h1", ["eth0=10.1.0.1"]), host];
    return hostProblems(host, {
      request: create(2),
      hosts,
      cluster,
      controlPort: 2377,
      role: "manager",
    });
  };
  const listening = (port: number) => ({ listeners: [{ port, process: "nginx" }] });

  test.each<[Partial<Facts>, string]>([
    [{ hostname: "h1" }, "h1 has the same hostname"],
    [{ hasSystemd: false }, "does not run systemd"],
    [{ hasNodeState: true }, "systemctl start shoal"],
    [memberFacts("x", "c2"), "another cluster (c2)"],
    [memberFacts("x"), "was removed from the cluster"],
    [{ hostname: "m1" }, "already has a node named m1"],
    [{ node: { state: "locked", isManager: false } }, "docker swarm unlock"],
    [listening(2377), "Port 2377/tcp is in use by nginx"],
    [listening(443), "Port 443/tcp is in use by nginx"],
    [{ missing: ["iptables: install package iptables"] }, "Missing iptables: install package"],
  ])("%j", (facts, message) => {
    expect(problems(facts, clusterOf({ m1: "manager" }))).toEqual([
      expect.stringContaining(message),
    ]);
  });

  test("a worker is not told to leave its cluster when only the managers are missing", () => {
    expect(problems(memberFacts("x"))).toEqual([expect.stringContaining("List a manager")]);
  });

  test("only the silent agent is named if it may be the workers' manager", () => {
    const hosts = [hostOf("h1", [], { hasNodeState: true }), hostOf("h2", [], memberFacts("h2"))];
    const context = { request: create(2), hosts, cluster: undefined, controlPort: 2377 };
    expect(hosts.map((it) => hostProblems(it, { ...context, role: "worker" }))).toEqual([
      [expect.stringContaining("run this command again")],
      [],
    ]);
  });

  test("the ports of an enabled ingress must be free on new nodes only", () => {
    const ingress = { HTTPPort: 8080, HTTPSPort: 8443, Constraints: [] };
    const cluster = { ...clusterOf({ n2: "worker" }), ingress };
    expect(problems(listening(80), cluster)).toEqual([]);
    expect(problems(listening(8080), cluster)).toEqual([expect.stringContaining("Port 8080/tcp")]);
    expect(problems({ ...listening(8080), ...memberFacts("n2") }, cluster)).toEqual([]);
  });

  test("a check that dies is not a pass, and a shell profile's output is ignored", () => {
    const facts = parseFacts(
      "Welcome\n@hostname h1\n@machine riscv64\n@check Checking this host:\n@check exit 124\n",
    );
    expect(facts).toMatchObject({
      hostname: "h1",
      architecture: undefined,
      missing: [expect.stringContaining("exit 124")],
    });
  });
});

test("cluster create continues only a cluster whose nodes are all listed, with the same settings", () => {
  const resume = (
    count: number,
    roles: Parameters<typeof clusterOf>[0],
    flags: CreateFlags = {},
  ) => {
    const cluster = clusterOf(roles);
    return resumeProblems(create(count, flags), hostsOf(count, cluster), cluster, 2377)
      .map(({ message }) => message)
      .join();
  };
  expect(resume(3, { h1: "manager" }, { dataPathPort: "4789" })).toBe("");
  expect(resume(1, { h1: "manager", added: "worker" })).toBe("");
  expect(resume(2, { h1: "manager", other: "worker" })).toContain("such as other");
  expect(resume(2, { h1: "manager" }, { besideSwarm: true })).toContain(
    "--control-port 2377, which cannot be changed to 2387",
  );
  expect(resume(2, { h1: "manager", h2: "manager" }, { managers: "1" })).toContain(
    "already has 2 managers",
  );
});
