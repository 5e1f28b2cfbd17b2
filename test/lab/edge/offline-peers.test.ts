/**
 * Hosts that also run VPNs and other network software. Their rules exist before shoal starts, their traffic must
 * continue while shoal joins, serves and leaves, and their rules must be unchanged afterwards. The rules and marks
 * below are the ones that each product creates.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { run } from "../../../scripts/lab/command.ts";
import { namespacePath, ROUTER_ADDRESS } from "../../../scripts/lab/fabric.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";

/**
 * An address that is reachable only through the VPN. It is in a documentation range, so it cannot clash with a real
 * one.
 */
const FAR = "198.51.100.9";
/** The address of h3 on its second uplink. */
const SECOND = "192.0.2.3";
const HOSTS = [1, 2, 3] as const;
/** Returns an address in a host's NetBird network. */
const netbird = (host: number, end: number) => `100.92.${host}.${end}`;

/**
 * A Tailscale subnet router, through which Tailscale devices reach the host's network. Source: tailscale, util/linuxfw.
 * Tailscale's mark equals the mesh's mark for node 8. The lab has no eighth node, so an extra rule reproduces the clash
 * for node 2.
 */
const TAILSCALE = `
ip addr add 100.64.0.1/10 dev tailscale0 && ip link set tailscale0 mtu 1280 up
sysctl -qw net.ipv4.ip_forward=1
ip rule add pref 5210 fwmark 0x80000/0xff0000 table main
ip rule add pref 5220 fwmark 0x20000/0xff0000 table main
ip rule add pref 5230 fwmark 0x80000/0xff0000 table default
ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
ip rule add pref 5270 table 52
iptables -N ts-forward && iptables -I FORWARD -j ts-forward
iptables -A ts-forward -i tailscale0 -j MARK --set-xmark 0x40000/0xff0000
iptables -A ts-forward -m mark --mark 0x40000/0xff0000 -j ACCEPT
iptables -A ts-forward -s 100.64.0.0/10 -o tailscale0 -j DROP
iptables -A ts-forward -o tailscale0 -j ACCEPT
iptables -t nat -N ts-postrouting && iptables -t nat -I POSTROUTING -j ts-postrouting
iptables -t nat -A ts-postrouting -m mark --mark 0x40000/0xff0000 -j MASQUERADE`;

/** `wg-quick up wg0` with AllowedIPs = 0.0.0.0/0. Source: wireguard-tools, src/wg-quick/linux.bash. */
const WG_QUICK = `
ip addr add 10.200.0.2/24 dev wg0 && ip link set wg0 mtu 1420 up
ip route add default via 10.200.0.1 dev wg0 table 51820
ip rule add not fwmark 51820 table 51820
ip rule add table main suppress_prefixlength 0
sysctl -qw net.ipv4.conf.all.src_valid_mark=1
nft -f - <<'RULES'
table ip wg-quick-wg0 {
  chain preraw { type filter hook prerouting priority -300; iifname != "wg0" ip daddr 10.200.0.2 fib saddr type != local drop; }
  chain premangle { type filter hook prerouting priority -150; meta l4proto udp meta mark set ct mark; }
  chain postmangle { type filter hook postrouting priority -150; meta l4proto udp meta mark 0xca6c ct mark set meta mark; }
}
RULES`;

/** Traffic shaping by connection marks, in bits that the mesh does not use. */
const SHAPING = `iptables -t mangle -A FORWARD -p tcp --dport 80 -j CONNMARK --set-xmark 0x5/0xff`;

/** wg-quick's rules on a host without nft. They overwrite the mark of every UDP packet. */
const WG_QUICK_IPTABLES = `
iptables -t mangle -I PREROUTING -p udp -j CONNMARK --restore-mark
iptables -t mangle -I POSTROUTING -p udp -m mark --mark 51820 -j CONNMARK --save-mark`;

/**
 * Policy routing for a second uplink. Replies must leave through the uplink that received the request, because each
 * provider drops foreign source addresses. Replies from containers are routed by a connection mark.
 */
const SECOND_UPLINK = `
ip addr add ${SECOND}/24 dev eth1 && ip link set eth1 up
ip route add default via 192.0.2.254 dev eth1 table 100
ip rule add from ${SECOND} table 100
sysctl -qw net.ipv4.conf.eth1.rp_filter=2
ip rule add fwmark 0x100/0xff00 table 100
iptables -t mangle -A PREROUTING -i eth1 -m conntrack --ctstate NEW -j CONNMARK --set-xmark 0x100/0xff00
iptables -t mangle -A PREROUTING ! -i eth1 -m connmark --mark 0x100/0xff00 -j CONNMARK --restore-mark --mask 0xff00
nft -f - <<'RULES'
table ip providers {
  chain out { type filter hook postrouting priority 300; oifname "eth0" ip saddr 192.0.2.0/24 drop; }
}
RULES`;

/**
 * NetBird's nftables rules. They mark connections that arrive on its device, and forward only packets with its own
 * mark. Source: netbird, client/firewall/nftables.
 */
const NETBIRD_NFT = `
nft -f - <<'RULES'
table ip netbird {
  chain netbird-rt-fwd { ct state established,related accept; }
  chain netbird-acl-input-rules { ct state established,related accept; accept; }
  chain netbird-acl-input-filter { type filter hook input priority filter; iifname "wt0" jump netbird-acl-input-rules; iifname "wt0" drop; }
  chain netbird-acl-forward-filter { type filter hook forward priority filter; meta mark 0x1bd20 accept; iifname "wt0" jump netbird-rt-fwd; iifname "wt0" drop; }
  chain netbird-mangle-prerouting { type filter hook prerouting priority mangle; iifname "wt0" ct state new ct mark set 0x1bd10; iifname "wt0" fib daddr type local meta mark set 0x1bd20; }
  chain netbird-mangle-postrouting { type filter hook postrouting priority mangle; oifname "wt0" ct state new ct mark set 0x1bd11; }
}
RULES
iptables -I FORWARD -i wt0 -j ACCEPT
iptables -I FORWARD -o wt0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`;

/** NetBird's equivalent iptables rules. Source: netbird, client/firewall/iptables. */
const NETBIRD_IPTABLES = `
iptables -t mangle -N netbird-rt-pre && iptables -t mangle -I PREROUTING -j netbird-rt-pre
iptables -t mangle -A netbird-rt-pre -i wt0 -m addrtype --dst-type LOCAL -j MARK --set-xmark 0x1bd20
iptables -t mangle -A PREROUTING -i wt0 -m conntrack --ctstate NEW -j CONNMARK --set-mark 0x1bd10
iptables -t mangle -A POSTROUTING -o wt0 -m conntrack --ctstate NEW -j CONNMARK --set-mark 0x1bd11
iptables -t mangle -A FORWARD -i wt0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
iptables -t mangle -A FORWARD -i wt0 -m conntrack --ctstate DNAT -m mark ! --mark 0x1bd20 -j DROP
iptables -I FORWARD -i wt0 -j DROP
iptables -I FORWARD -m mark --mark 0x1bd20 -j ACCEPT`;

/** Creates a foreign VXLAN tunnel on the standard port 4789, as other cluster networks do. */
const vxlan = (host: number, device: string, remote: string, end: number) => [
  `link add vx${host} type vxlan id 4${host} dev ${device} remote ${remote} dstport 4789`,
  `addr add 10.42.${host}.${end}/24 dev vx${host}`,
  `link set vx${host} up`,
];

describeLab("alongside other network software", { hosts: 3, agents: true }, (made) => {
  let lab: Lab;
  const sh = (host: number, line: string) => lab.host(host).run(["sh", "-ec", line]);
  const docker = (line: string) => lab.host(1).docker(...line.split(" "));
  const within = (part: string) => ["nsenter", `--net=${namespacePath(lab.name, part)}`];
  /** A continuous ping through each of the other products, with its output in a file. */
  const flows = new Map<string, { sender: Bun.Subprocess; path: string }>();
  const startFlow = (name: string, enter: string[], target: string) => {
    const path = join(lab.dir, `flow-${flows.size}`);
    const command = [...enter, "ping", "-i", "0.2", target];
    flows.set(name, { sender: Bun.spawn(command, { stdout: Bun.file(path) }), path });
  };
  /** Returns the sequence numbers of the pings that were answered. */
  const answeredOf = async (path: string) => {
    const answers = (await Bun.file(path).text()).matchAll(/icmp_seq=(\d+) ttl/g);
    return [...answers].map(([, number]) => Number(number));
  };

  /** Lists a host's routes, routing rules and firewall rules, except the engine's, which it keeps reordering. */
  const rulesOf = async (host: number) => {
    const lines = await sh(
      host,
      `ip rule; ip -6 rule; ip route show table all type unicast | grep -v ^fe80
      for table in filter nat mangle raw; do iptables -t $table -S; done
      nft list tables | grep -v " \\(filter\\|nat\\|mangle\\|raw\\)$" || true
      for table in wg-quick-wg0 netbird; do nft list table ip $table 2>&1 || true; done`,
    );
    return lines.split("\n").filter((line) => !/docker/i.test(line));
  };
  let before: string[][] = [];

  beforeAll(async () => {
    lab = made();
    const ip = (part: string, ...lines: string[]) =>
      run(["ip", "-n", `${lab.name}-${part}`, "-batch", "-"], { stdin: lines.join("\n") });
    await ip(
      "fab",
      `link add ts type veth peer name tailscale0 netns ${lab.name}-h1`,
      "addr add 100.64.0.9/10 dev ts",
      "link set ts up",
      "route add 203.0.113.0/24 via 100.64.0.1",
      `link add p13 type veth peer name eth1 netns ${lab.name}-h3`,
      "link set p13 master sw",
      "link set p13 up",
      ...[2, 3].flatMap((host) => [
        `link add nb${host} type veth peer name wt0 netns ${lab.name}-h${host}`,
        `addr add ${netbird(host, 9)}/24 dev nb${host}`,
        `link set nb${host} up`,
      ]),
    );
    for (const host of [2, 3]) {
      await ip(`h${host}`, `addr add ${netbird(host, 1)}/24 dev wt0`, "link set wt0 up");
    }
    await ip(
      "rtr",
      `link add vpn type veth peer name wg0 netns ${lab.name}-h2`,
      "addr add 10.200.0.1/24 dev vpn",
      "link set vpn up",
      `addr add ${FAR}/32 dev vpn`,
      "addr add 192.0.2.254/24 dev r0",
    );
    const guard = `table ip t { chain c { type filter hook input priority 0; iifname "r0" ip daddr ${FAR} drop; }; }`;
    await run([...within("rtr"), "nft", "-f", "-"], { stdin: guard });
    for (const host of [1, 3]) {
      await ip("rtr", ...vxlan(host, "r0", lab.host(host).address, 254));
      await ip(`h${host}`, ...vxlan(host, "eth0", ROUTER_ADDRESS, 1));
    }
    // Run h3 with iptables, so that both mesh backends are tested.
    await lab.host(3).killAgent();
    await lab.host(3).startAgent(["--mesh-backend", "iptables"]);
    for (const host of [1, 3]) await sh(host, SHAPING);
    await sh(1, TAILSCALE);
    await sh(2, WG_QUICK);
    await sh(3, SECOND_UPLINK);
    await sh(2, NETBIRD_NFT);
    await sh(3, NETBIRD_IPTABLES + WG_QUICK_IPTABLES);
    before = await Promise.all(HOSTS.map(rulesOf));
    startFlow("Tailscale's devices", within("fab"), lab.client.address);
    startFlow("WireGuard", lab.host(2).enter([]), FAR);
    startFlow("the second uplink", lab.client.enter([]), SECOND);
    for (const host of [1, 3]) startFlow(`VXLAN of h${host}`, within("rtr"), `10.42.${host}.1`);
    await formSwarm(lab, "worker", "worker");
    await docker("network create -d overlay front");
    await docker(
      "service create --quiet --update-monitor 100ms --name web --mode global --network front --publish 8080:80 lab:latest",
    );
  });
  afterAll(() => {
    for (const { sender } of flows.values()) sender.kill();
  });

  test("services respond through every host and reach each other by name", async () => {
    const addresses = [...HOSTS.map((host) => lab.host(host).address), SECOND];
    for (const address of addresses) {
      const seen = new Set<string>();
      // h2 routes replies to external clients through its VPN, so send its requests from a host on the same LAN.
      const asker = address === lab.host(2).address ? lab.host(1) : lab.client;
      await waitFor(`all tasks through ${address}`, async () => {
        const url = `http://${address}:8080/`;
        seen.add((await asker.run(["curl", "-sS", "--max-time", "30", url])).split(" ")[0] ?? "");
        return seen.size === HOSTS.length;
      });
    }
    for (const host of HOSTS) {
      const id = await lab
        .host(host)
        .engine("ps", "-q", "--filter", "label=com.docker.swarm.service.name=web");
      const seen = new Set<string>();
      await waitFor(`all tasks by name on h${host}`, async () => {
        const ask = ["exec", id, "timeout", "30", "wget", "-qO-", "http://web/"];
        seen.add((await lab.host(host).engine(...ask)).split(" ")[0] ?? "");
        return seen.size === HOSTS.length;
      });
    }
  });

  test("a host that connects from its second uplink to another host reaches every task, including its own", async () => {
    const seen = new Set<string>();
    await waitFor("all tasks", async () => {
      const ask = `curl -sS --interface ${SECOND} --max-time 30 http://${lab.host(1).address}:8080/`;
      seen.add((await sh(3, ask)).split(" ")[0] ?? "");
      return seen.size === HOSTS.length;
    });
  });

  test.each([2, 3])("NetBird clients of h%d reach every task through that host", async (host) => {
    const seen = new Set<string>();
    await waitFor("all tasks", async () => {
      const ask = ["curl", "-sS", "--max-time", "30", `http://${netbird(host, 1)}:8080/`];
      seen.add((await run([...within("fab"), ...ask])).split(" ")[0] ?? "");
      return seen.size === HOSTS.length;
    });
  });

  test.each([2, 3])(
    "a task on h%d replies to UDP clients through the host that they contacted",
    async (host) => {
      const port = 9_000 + host;
      const create = `service create --quiet --update-monitor 100ms --name udp${host} --constraint node.hostname==h${host}`;
      const listen = `--publish ${port}:${port}/udp --env UDP_PORT=${port} --env VERSION=1`;
      const program = "lab:latest /bin/bun /traffic/server.ts";
      await lab
        .host(1)
        .docker(...`${create} ${listen}`.split(" "), ...bunMounts(), ...program.split(" "));
      const talk = `exec 3<>/dev/udp/${lab.host(1).address}/${port}; printf x >&3; timeout 5 dd bs=99 count=1 status=none <&3`;
      const answer = await waitFor("an answer", () => lab.client.run(["bash", "-c", talk]));
      expect(answer).toBe(`x 1 ${lab.client.address}`);
    },
  );

  test("a published port responds even if the engine drops packets that bypass the container's bridge", async () => {
    // Add the rules that engines from 28 on create for each container.
    const id = await lab
      .host(3)
      .engine("ps", "-q", "--filter", "label=com.docker.swarm.service.name=web");
    const format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}";
    const addresses = (await lab.host(3).engine("inspect", "-f", format, id)).trim().split(/\s+/);
    const made: string[] = [];
    for (const address of addresses) {
      // A newer engine has already created this rule.
      if ((await sh(3, "iptables -t raw -S PREROUTING")).includes(`-d ${address}/32`)) continue;
      const bridge = /dev (\S+)/.exec(await sh(3, `ip route get ${address}`))?.[1] ?? "";
      made.push(`PREROUTING -d ${address} ! -i ${bridge} -j DROP`);
      await sh(3, `iptables -t raw -A ${made.at(-1)}`);
    }
    const seen = new Set<string>();
    await waitFor("all tasks through h1", async () => {
      seen.add((await lab.client.curl(`http://${lab.host(1).address}:8080/`)).split(" ")[0] ?? "");
      return seen.size === HOSTS.length;
    });
    for (const rule of made) await sh(3, `iptables -t raw -D ${rule}`);
  });

  test("after shoal leaves, all rules are unchanged and the other software has lost no packet", async () => {
    await docker("service rm web udp2 udp3");
    for (const host of [3, 2, 1]) await lab.host(host).docker("swarm", "leave", "--force");
    expect(await Promise.all(HOSTS.map(rulesOf))).toEqual(before);
    for (const [name, { path }] of flows) {
      const { length } = await answeredOf(path);
      await waitFor(
        `more answers for ${name}`,
        async () => (await answeredOf(path)).length > length,
      );
      const answered = await answeredOf(path);
      const sent = Array.from({ length: answered.at(-1) ?? 0 }, (_, place) => place + 1);
      expect([name, sent.filter((number) => !answered.includes(number))]).toEqual([name, []]);
    }
  });
});
