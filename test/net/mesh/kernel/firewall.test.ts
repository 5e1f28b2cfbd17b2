import { describe, expect, test } from "bun:test";
import {
  ENCRYPTION_OUTPUT_RULE,
  NAT_TUNNEL_OUTPUT_RULE,
  natTunnelRule,
  planFirewall,
  planFirewall6,
  planFirewall6Removal,
  planFirewallRemoval,
  planRaw,
  planRawRemoval,
  PEER_DISCOVERY_RULE,
} from "../../../../net/mesh/kernel/firewall.ts";

/** Shoal's rules at the end of DOCKER-USER. */
const OURS = [
  "-o sh+ -m mark ! --mark 0x0 -m conntrack --ctstate DNAT -j ACCEPT",
  "-m mark --mark 0x10000000/0x10000000 -j ACCEPT",
];
const THERE = OURS.map((rule) => `-A DOCKER-USER ${rule}`);
/** The standby jumps, which match the same packets. */
const JUMPS = OURS.map((rule) => rule.replace("ACCEPT", "DOCKER-USER"));
const STANDBY = JUMPS.map((rule) => `-A FORWARD ${rule}`);
const STANDBY_INSERTED = JUMPS.map((rule, index) => `-I FORWARD ${index + 2} ${rule}`);
const removed = (rules = OURS) => rules.map((rule) => `-D DOCKER-USER ${rule}`);
const inserted = (place: number) =>
  OURS.map((rule, index) => `-I DOCKER-USER ${place + index} ${rule}`);
const text = (...lines: string[]) => `${lines.join("\n")}\n`;
const plan = (output: string) => planFirewall(output, 4789).map((command) => command.join(" "));

describe("planRaw", () => {
  const ours = "-i shmesh+ -j ACCEPT";
  const policy = "-P PREROUTING ACCEPT";
  const drop = "-A PREROUTING -d 10.0.1.5/32 ! -i sh1 -j DROP";
  const commands = (...lines: string[]) => planRaw(text(...lines)).map((words) => words.join(" "));

  test("inserts the accept before Docker's first drop and after other rules", () => {
    expect(commands(policy)).toEqual([`-A PREROUTING ${ours}`]);
    expect(commands(policy, "-A PREROUTING -j SH-PRE", drop)).toEqual([`-I PREROUTING 2 ${ours}`]);
    expect(commands(policy, drop, `-A PREROUTING ${ours}`)).toEqual([
      `-D PREROUTING ${ours}`,
      `-I PREROUTING 1 ${ours}`,
    ]);
  });

  test("leaves a correctly placed accept alone, and removes it on request", () => {
    const lines = [policy, `-A PREROUTING ${ours}`, drop];
    expect(commands(...lines)).toEqual([]);
    expect(planRawRemoval(text(...lines))).toEqual([["-D", "PREROUTING", ...ours.split(" ")]]);
  });
});

describe("planFirewall", () => {
  test("a host without Docker gets the chain, the rules and the jump", () => {
    expect(plan(text("-P INPUT ACCEPT", "-P FORWARD ACCEPT", "-P OUTPUT ACCEPT"))).toEqual([
      "-N DOCKER-USER",
      ...THERE,
      "-I FORWARD 1 -j DOCKER-USER",
      ...STANDBY_INSERTED,
    ]);
  });

  test("removes conditional accepts that are no longer needed", () => {
    const closed = ["-P INPUT DROP", "-P FORWARD ACCEPT", "-N DOCKER-USER"];
    const rules = [PEER_DISCOVERY_RULE, natTunnelRule(4_789)];
    const filter = text(...closed, ...rules.map((rule) => `-A INPUT ${rule}`));
    const of = (wanted: string[]) =>
      planFirewall(filter, 4_789, wanted)
        .map((command) => command.join(" "))
        .filter((command) => command.startsWith("-D INPUT"));
    expect(of(rules)).toEqual([]);
    expect(of([])).toEqual(rules.map((rule) => `-D INPUT ${rule}`));
  });

  test("places the rules after the administrator's and before the final RETURN", () => {
    const before = text(
      "-P INPUT ACCEPT",
      "-P FORWARD DROP",
      "-N DOCKER-USER",
      "-A FORWARD -j DOCKER-USER",
      "-A FORWARD -j DOCKER-ISOLATION-STAGE-1",
      ...STANDBY,
      "-A DOCKER-USER -s 203.0.113.9/32 -j DROP",
      "-A DOCKER-USER -j RETURN",
    );
    expect(plan(before)).toEqual(inserted(2));
    const after = before.replace("-A DOCKER-USER -j RETURN", `${text(...THERE)}$&`);
    expect(plan(after)).toEqual([]);
  });

  test("repositions rules that were moved, duplicated or written by an earlier version", () => {
    const host = ["-P INPUT ACCEPT", "-P FORWARD DROP", "-N DOCKER-USER"];
    const drop = "-A DOCKER-USER -s 203.0.113.9/32 -j DROP";
    const planOf = (...rules: string[]) =>
      plan(text(...host, "-A FORWARD -j DOCKER-USER", ...STANDBY, ...rules));
    expect(planOf(...THERE, drop)).toEqual([...THERE, ...removed()]);
    expect(planOf(...THERE, ...THERE)).toEqual([...THERE, ...removed(), ...removed()]);
    expect(planOf(drop, ...THERE.slice(1))).toEqual([...THERE, ...removed(OURS.slice(1))]);
  });

  test("moves the jump back to the top after dockerd restarts", () => {
    const output = text(
      "-P INPUT ACCEPT",
      "-P FORWARD DROP",
      "-N DOCKER-USER",
      "-A FORWARD -j DOCKER-ISOLATION-STAGE-1",
      "-A FORWARD -j DOCKER-USER",
      ...STANDBY,
      ...THERE,
      "-A DOCKER-USER -j RETURN",
    );
    expect(plan(output)).toEqual(["-D FORWARD -j DOCKER-USER", "-I FORWARD 1 -j DOCKER-USER"]);
  });

  test("repeats the accepts in FORWARD if DOCKER-USER has an early RETURN", () => {
    const host = ["-P INPUT ACCEPT", "-P FORWARD DROP", "-N DOCKER-USER"];
    const jump = "-A FORWARD -j DOCKER-USER";
    const engines = "-A FORWARD -j DOCKER-FORWARD";
    const early = "-A DOCKER-USER -s 192.168.0.0/16 -j RETURN";
    const behind = OURS.map((rule) => `-A FORWARD ${rule}`);
    expect(plan(text(...host, jump, ...STANDBY, engines, early, ...THERE))).toEqual([
      "-D FORWARD -j DOCKER-USER",
      ...OURS.toReversed().map((rule) => `-I FORWARD 1 ${rule}`),
      "-I FORWARD 1 -j DOCKER-USER",
      ...JUMPS.map((rule) => `-D FORWARD ${rule}`),
    ]);
    const done = text(...host, jump, ...behind, engines, early, ...THERE);
    expect(plan(done)).toEqual([]);
    // The early RETURN has been removed.
    expect(plan(text(...host, jump, ...behind, engines, ...THERE))).toEqual([
      "-D FORWARD -j DOCKER-USER",
      ...OURS.map((rule) => `-D FORWARD ${rule}`),
      "-I FORWARD 1 -j DOCKER-USER",
      ...STANDBY_INSERTED,
    ]);
    expect(planFirewallRemoval(done, 4_789).map((command) => command.join(" "))).toEqual([
      ...removed(),
      ...OURS.map((rule) => `-D FORWARD ${rule}`),
    ]);
  });

  test("keeps the standby returns first in the isolation chain of Docker 27 and earlier", () => {
    const chain = "DOCKER-ISOLATION-STAGE-1";
    const host = ["-P INPUT ACCEPT", "-P FORWARD DROP", "-N DOCKER-USER", `-N ${chain}`];
    const intact = [...host, "-A FORWARD -j DOCKER-USER", ...STANDBY, ...THERE];
    const bridge = `-A ${chain} -i br1 ! -o br1 -j DOCKER-ISOLATION-STAGE-2`;
    const returns = OURS.map((rule) => rule.replace("ACCEPT", "RETURN"));
    const there = returns.map((rule) => `-A ${chain} ${rule}`);
    const insert = returns.map((rule, index) => `-I ${chain} ${index + 1} ${rule}`);
    const remove = returns.map((rule) => `-D ${chain} ${rule}`);
    expect(plan(text(...intact, bridge))).toEqual(insert);
    expect(plan(text(...intact, ...there, bridge))).toEqual([]);
    expect(plan(text(...intact, bridge, ...there))).toEqual([...remove, ...insert]);
    expect(plan(text(...intact, "-N DOCKER-FORWARD", bridge))).toEqual([]);
    expect(
      planFirewallRemoval(text(...intact, ...there), 4_789).map((words) => words.join(" ")),
    ).toEqual([...removed(), ...JUMPS.map((rule) => `-D FORWARD ${rule}`), ...remove]);
  });

  test("INPUT is left alone when open, and gets accepts when it filters", () => {
    const forward = ["-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", ...STANDBY, ...THERE];
    expect(plan(text("-P INPUT ACCEPT", "-P FORWARD DROP", ...forward))).toEqual([]);
    const closed = plan(text("-P INPUT DROP", "-P FORWARD DROP", ...forward));
    expect(closed).toEqual([
      "-I INPUT 1 -p udp -m udp --dport 4789 -m comment --comment shoal -j ACCEPT",
      "-I INPUT 1 -i shmesh -p tcp -m tcp --dport 2378 -j ACCEPT",
      "-I INPUT 1 -i shmesh -p tcp -m tcp --dport 2374 -j ACCEPT",
      "-I INPUT 1 -i sh+ -p tcp -m tcp --dport 61053 -j ACCEPT",
      "-I INPUT 1 -i sh+ -p udp -m udp --dport 61053 -j ACCEPT",
    ]);
    const accepts = closed.map((command) => command.replace("-I INPUT 1", "-A INPUT"));
    expect(plan(text("-P INPUT DROP", "-P FORWARD DROP", ...forward, ...accepts))).toEqual([]);
  });

  test("OUTPUT gets accepts only if it filters, and only while they are needed", () => {
    const of = (wanted: string[], ...rules: string[]) =>
      planFirewall(
        text("-P OUTPUT ACCEPT", ...rules.map((rule) => `-A OUTPUT ${rule}`)),
        4_789,
        [],
        wanted,
      )
        .map((command) => command.join(" "))
        .filter((command) => command.includes(" OUTPUT "));
    const both = [NAT_TUNNEL_OUTPUT_RULE, ENCRYPTION_OUTPUT_RULE];
    const filter = "-d 169.254.0.0/16 -j InstanceServices";
    expect(of(both)).toEqual([]);
    expect(of(both, "-m conntrack --ctstate NEW -j SH-REFUSE")).toEqual([]);
    expect(of(both, filter)).toEqual(both.map((rule) => `-I OUTPUT 1 ${rule}`));
    expect(of(both, ...both, filter)).toEqual([]);
    expect(of([], ...both, filter)).toEqual(both.map((rule) => `-D OUTPUT ${rule}`));
  });

  test("the accepts of port 53 that 0.2.0 added are removed", () => {
    const old = "INPUT -i sh+ -p udp -m udp --dport 53 -j ACCEPT";
    expect(plan(text("-P INPUT DROP", "-P FORWARD DROP", `-A ${old}`))).toContain(`-D ${old}`);
  });

  test("removal deletes only shoal's rules", () => {
    const output = text(
      "-P INPUT DROP",
      "-P FORWARD DROP",
      "-N DOCKER-USER",
      "-A INPUT -p udp -m udp --dport 4789 -m comment --comment shoal -j ACCEPT",
      "-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT",
      // Docker and shoal each inserted a jump at the same time.
      "-A FORWARD -j DOCKER-USER",
      "-A FORWARD -j DOCKER-USER",
      ...THERE,
    );
    expect(planFirewallRemoval(output, 4789).map((command) => command.join(" "))).toEqual([
      ...removed(),
      "-D FORWARD -j DOCKER-USER",
      "-D INPUT -p udp -m udp --dport 4789 -m comment --comment shoal -j ACCEPT",
    ]);
  });
});

describe("ip6tables", () => {
  const lines = (commands: string[][]) => commands.map((command) => command.join(" "));
  const OPEN = "-P INPUT ACCEPT\n-P FORWARD ACCEPT\n-P OUTPUT ACCEPT\n";

  test("adds no rules if nothing is filtered", () => {
    expect(planFirewall6(OPEN)).toEqual([]);
    expect(planFirewall6Removal(OPEN)).toEqual([]);
  });

  test("accepts permitted packets if FORWARD filters, as in IPv4", () => {
    const closed = OPEN.replace("FORWARD ACCEPT", "FORWARD DROP");
    expect(lines(planFirewall6(closed))).toEqual([
      "-N DOCKER-USER",
      ...THERE,
      "-I FORWARD 1 -j DOCKER-USER",
      ...STANDBY_INSERTED,
    ]);
    const done = `${closed}${text("-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", ...STANDBY, ...THERE)}`;
    expect(planFirewall6(done)).toEqual([]);
    expect(lines(planFirewall6Removal(done))).toEqual([
      ...removed(),
      ...JUMPS.map((rule) => `-D FORWARD ${rule}`),
    ]);
  });

  test("accepts ICMPv6 from the bridges if INPUT filters", () => {
    const closed = OPEN.replace("INPUT ACCEPT", "INPUT DROP");
    expect(lines(planFirewall6(closed))).toEqual(["-I INPUT 1 -i sh+ -p ipv6-icmp -j ACCEPT"]);
    const done = `${closed}-A INPUT -i sh+ -p ipv6-icmp -j ACCEPT\n`;
    expect(planFirewall6(done)).toEqual([]);
    expect(lines(planFirewall6Removal(done))).toEqual(["-D INPUT -i sh+ -p ipv6-icmp -j ACCEPT"]);
  });
});
