/**
 * VPNs that start on a running cluster, and the firewall of Oracle Cloud's images.
 *
 * WireGuard is the real wg-quick. Tailscale needs its control server and Oracle's images need Oracle Cloud, so only
 * their rules are replayed. No packet is sent to the address of an instance service.
 */
import { beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { run } from "../../../scripts/lab/command.ts";
import { namespacePath, ROUTER_ADDRESS } from "../../../scripts/lab/fabric.ts";
import { fullTest } from "../../fixtures/full.ts";
import {
  createWeb,
  inLabGroup,
  problemsOf,
  untilProblems,
  untilServedThrough,
  untilServedWithin,
} from "../support/coexistence/common.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

/** The address of the VPN server inside the VPN. */
const VPN_SERVER = "198.51.100.1";

/**
 * Tailscale with `--accept-routes`, in a network whose subnet router offers all private addresses of the cluster's
 * ranges. Source: tailscale, wgengine/router/osrouter/router_linux.go.
 */
const TAILSCALE = `
ip link add tailscale0 type veth peer name tailnet
ip link set tailscale0 up && ip link set tailnet up
for family in -4 -6; do
  ip $family rule add pref 5210 fwmark 0x80000/0xff0000 table main
  ip $family rule add pref 5230 fwmark 0x80000/0xff0000 table default
  ip $family rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
  ip $family rule add pref 5270 table 52
done
ip route add 10.0.0.0/8 dev tailscale0 table 52
ip -6 route add fc00::/7 dev tailscale0 table 52`;
const TAILSCALE_DOWN = `
for family in -4 -6; do for pref in 5210 5230 5250 5270; do ip $family rule del pref $pref; done; done
ip link del tailscale0`;

/**
 * The filter rules of Oracle Cloud's Ubuntu images, with 2377/tcp opened as the manual says, and without the exceptions
 * for the instance services. Source: /etc/iptables/rules.v4 of those images.
 */
const ORACLE = `
iptables -w -A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
iptables -w -A INPUT -p icmp -j ACCEPT
iptables -w -A INPUT -i lo -j ACCEPT
iptables -w -A INPUT -p tcp --dport 2377 -j ACCEPT
iptables -w -A INPUT -j REJECT --reject-with icmp-host-prohibited
iptables -w -A FORWARD -j REJECT --reject-with icmp-host-prohibited
iptables -w -N InstanceServices
iptables -w -A OUTPUT -d 169.254.0.0/16 -j InstanceServices
iptables -w -A InstanceServices -d 169.254.0.0/16 -p tcp -j REJECT --reject-with tcp-reset
iptables -w -A InstanceServices -d 169.254.0.0/16 -p udp -j REJECT`;

/** Starts a WireGuard server in the router's namespace. Returns the path of a full-tunnel client configuration. */
async function startWireGuardServer(lab: Lab): Promise<string> {
  const createKeys = async () => {
    const secret = (await run(["wg", "genkey"])).trim();
    return { secret, public: (await run(["wg", "pubkey"], { stdin: secret })).trim() };
  };
  const [server, client] = [await createKeys(), await createKeys()];
  const write = (name: string, text: string) => {
    const path = join(lab.dir, `${name}.conf`);
    writeFileSync(path, text, { mode: 0o600 });
    return path;
  };
  const serverPath = write(
    "vpn",
    `[Interface]\nPrivateKey = ${server.secret}\nAddress = ${VPN_SERVER}/24\nListenPort = 51820
[Peer]\nPublicKey = ${client.public}\nAllowedIPs = 198.51.100.2/32\n`,
  );
  // A private /run keeps wireguard-go's control socket off the machine.
  const start = 'mount -t tmpfs tmpfs /run; wg-quick up "$0"';
  const enter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`, "unshare", "--mount"];
  await run(await inLabGroup(lab, [...enter, "sh", "-ec", start, serverPath]));
  return write(
    "wg0",
    `[Interface]\nPrivateKey = ${client.secret}\nAddress = 198.51.100.2/24
[Peer]\nPublicKey = ${server.public}\nEndpoint = ${ROUTER_ADDRESS}:51820\nAllowedIPs = 0.0.0.0/0\n`,
  );
}

describeLab("VPNs and cloud firewalls", { hosts: 3, agents: true, tools: ["wg-quick"] }, (made) => {
  let lab: Lab;
  const sh = (host: number, script: string) => lab.host(host).run(["sh", "-ec", script]);
  const rulesOfH2 = () => sh(2, "ip -4 rule; ip -6 rule");
  let plainRules = "";
  const untilPlainRules = () =>
    waitFor("the rules to return to their places", async () => (await rulesOfH2()) === plainRules);

  beforeAll(async () => {
    lab = made();
    await lab.startNat();
    await lab.host(3).moveBehindNat();
    // Run h3 with iptables, because that backend has its own jump in OUTPUT.
    await lab.host(3).killAgent();
    await lab.host(3).startAgent(["--mesh-backend", "iptables"]);
    for (const host of [1, 3]) await sh(host, ORACLE);
    await formSwarm(lab, "worker", "worker");
    await createWeb(lab, "--ipv6");
    await untilServedWithin(lab, lab.host(2));
    plainRules = await rulesOfH2();
  });

  test("hosts with Oracle's rules use the NAT tunnel, and the instance services stay protected", async () => {
    await untilServedThrough(lab, lab.host(1));
    await untilServedWithin(lab, lab.host(3));
    await untilProblems(lab, []);
    expect((await sh(1, "iptables -w -S OUTPUT")).split("\n")).toEqual([
      "-P OUTPUT ACCEPT",
      "-A OUTPUT -d 169.254.32.0/20 -o viashoal -m comment --comment shoal -j ACCEPT",
      "-A OUTPUT -o shmesh -p tcp -m tcp --dport 2378 -m comment --comment shoal -j ACCEPT",
      "-A OUTPUT -d 169.254.0.0/16 -j InstanceServices",
    ]);
  });

  test("Tailscale's routes over the cluster's range take no overlay traffic, and keep all other addresses", async () => {
    await sh(2, TAILSCALE);
    await untilServedThrough(lab, lab.host(1));
    await untilServedThrough(lab, lab.host(2));
    await untilServedWithin(lab, lab.host(2), 4);
    await untilServedWithin(lab, lab.host(2), 6);
    expect(await sh(2, "ip route get 10.9.9.9")).toContain("dev tailscale0");
    const [overlap] = await untilProblems(lab, ["h2 warning routing 10.0.0.0/8"]);
    expect(overlap?.seen).toMatch(/through tailscale0 .* front \(10\.0\.1\.0\/24\)/);

    // Only addresses that the host routes into the overlay leave the VPN. All others would take the default route.
    const create = ["network", "create", "-d", "overlay", "--attachable", "--subnet"];
    await lab.host(1).docker(...create, "10.9.9.0/24", "elsewhere");
    await lab.host(1).docker(...create, "10.9.8.0/24", "later");
    await lab.host(2).docker(..."run -d --name visitor --network later lab:latest".split(" "));
    await waitFor("the new subnet to leave the VPN", async () =>
      (await sh(2, "ip route get 10.9.8.200")).includes("dev sh"),
    );
    for (const address of ["10.9.9.9", "10.255.200.1"]) {
      expect(await sh(2, `ip route get ${address}`)).toContain("dev tailscale0");
    }
    await lab.host(2).docker("rm", "-f", "visitor");

    // The administrator's reject rule stays in force, and the bypass of Tailscale's later rule still works.
    await sh(2, "ip rule add pref 100 from 192.0.2.7 lookup 200");
    await sh(2, "ip rule add pref 1000 from 192.168.5.0/24 to 10.0.0.0/8 prohibit");
    await sh(2, "ip rule add pref 50 lookup 201");
    await waitFor("the rules to move", async () => /^49:.*fwmark/m.test(await rulesOfH2()));
    const prohibited = "ip route get 10.0.1.200 from 192.168.5.1 iif eth0 2>&1 || true";
    expect(await sh(2, prohibited)).toContain("Permission denied");
    await untilServedWithin(lab, lab.host(2), 4);
    await sh(2, "for pref in 50 100 1000; do ip rule del pref $pref; done");

    // Behind Tailscale's rule, a reject rule prevents the bypass, and the doctor names it.
    await sh(2, "ip rule add pref 6000 from 192.168.5.0/24 to 10.0.1.0/24 prohibit");
    const blocked = await waitFor("the finding", async () =>
      (await problemsOf(lab)).find(({ seen }) => seen.includes("traffic to network front")),
    );
    expect(blocked.fix).toContain("unreachable rule with priority 6000");
    await sh(2, "ip rule del pref 6000");
    await sh(2, TAILSCALE_DOWN);
    await untilPlainRules();
  });

  test("a full tunnel of wg-quick that starts after shoal takes no reply to clients of other nodes", async () => {
    const host = lab.host(2);
    const config = await startWireGuardServer(lab);
    await run(await inLabGroup(lab, host.enter(["wg-quick", "up", config])));
    await untilServedThrough(lab, lab.host(1));
    await untilServedWithin(lab, host);
    await untilProblems(lab, []);
    // The VPN still carries the host's and the tasks' other traffic.
    expect(await sh(2, `ip route get ${lab.client.address}`)).toContain("dev wg0");
    expect(await sh(2, "ip route get 10.9.9.9")).toContain("dev wg0");
    const task = await host.engine("ps", "-q", "--filter", "name=web\\.");
    await host.engine("exec", task, "ping", "-c", "1", "-W", "30", VPN_SERVER);
    await host.run(["wg-quick", "down", config]);
    await untilPlainRules();
  });

  fullTest(
    "the doctor names a rule with a reserved priority that takes overlay traffic",
    async () => {
      await sh(2, `ip route add default via ${ROUTER_ADDRESS} table 77`);
      await sh(2, "ip rule add pref 5 fwmark 0x80000000/0x80000000 table 77");
      const finding = await waitFor("the finding", async () =>
        (await problemsOf(lab)).find(({ check }) => check === "routing"),
      );
      expect(finding.seen).toContain("priority 5 sends replies to clients of other nodes to eth0");
      await sh(2, "ip rule del pref 5; ip rule add pref 11 fwmark 0x80000000/0x80000000 table 77");
      await untilServedThrough(lab, lab.host(1));
      await sh(2, "ip rule del pref 11");
    },
  );

  test("leaving removes all of shoal's rules", async () => {
    await sh(2, "ip rule add pref 50 table 78");
    await waitFor("the bypass rules", async () => (await rulesOfH2()).includes("49:"));
    for (const host of [3, 2]) await lab.host(host).docker("swarm", "leave");
    expect((await sh(2, "ip rule")).match(/^\d+/gm)).toEqual(["0", "50", "32766", "32767"]);
    expect(await sh(3, "iptables -w -S")).not.toMatch(/shoal|0x10000000/);
  });
});
