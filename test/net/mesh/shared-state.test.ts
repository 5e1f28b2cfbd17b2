/**
 * Chains and routing rules that others edit too, in a real network namespace. Another program changes the chains
 * between the mesh's listing and its edit, as dockerd does while it creates or removes a network.
 */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { commandRunner, type RunCommand } from "../../../net/mesh/backends/backend.ts";
import { hookChangeText } from "../../../net/mesh/backends/iptables-rules.ts";
import {
  ENCRYPTION_OUTPUT_RULE,
  encryptionInputRules,
  NAT_TUNNEL_OUTPUT_RULE,
  PROBE_OUTPUT_RULE,
} from "../../../net/mesh/kernel/firewall.ts";
import { encryptedPort, NEIGHBOUR_PORT, natTunnelPort } from "../../../net/mesh/plan/names.ts";
import { kernelRouting } from "../../../net/mesh/routing.ts";
import { labObstacle, namespaceOf } from "./lab.ts";

const NAMESPACE = namespaceOf("shared");
const JUMP = "-A FORWARD -j DOCKER-USER";
const STANDBY = [
  expect.stringContaining("--ctstate DNAT -j DOCKER-USER"),
  expect.stringContaining("0x10000000 -j DOCKER-USER"),
];
const engineRule = (bridge: string) => `FORWARD -o ${bridge} -j ACCEPT`;
const ISOLATION = "DOCKER-ISOLATION-STAGE-1";
const ADMIN_RULE = "DOCKER-USER -s 203.0.113.9/32 -j DROP";

for (const variant of ["nft", "legacy"] as const) {
  const obstacle = labObstacle({ backend: "iptables", variant });
  const title = `shared kernel state, iptables-${variant}${obstacle ? ` (skipped: ${obstacle})` : ""}`;
  const root = commandRunner();
  const inside = commandRunner(["nsenter", `--net=/run/netns/${NAMESPACE}`]);
  const run: RunCommand = (argv, stdin) =>
    inside(/^ip6?tables/.test(argv[0] ?? "") ? [`xtables-${variant}-multi`, ...argv] : argv, stdin);
  const must = async (line: string, stdin?: string) => {
    const result = await run(line.split(" "), stdin);
    if (result.code !== 0) throw new Error(`${line}: ${result.stderr}`);
    return result.stdout;
  };
  const iptables = async (...lines: string[]) => {
    for (const line of lines) await must(`iptables -w ${line}`);
  };
  const rulesOf = async (chain: string) =>
    (await must(`iptables -w -S ${chain}`)).split("\n").filter((line) => line.startsWith("-A "));
  /** Repairs the firewall; `lines` run right after the first listing. */
  const repairDuring = (...lines: string[]) =>
    kernelRouting(async (argv, stdin) => {
      const result = await run(argv, stdin);
      await iptables(...lines.splice(0));
      return result;
    }).repairFirewall(4789, [], false);

  describe.skipIf(obstacle !== undefined)(title, () => {
    beforeEach(async () => {
      expect((await root(["ip", "netns", "add", NAMESPACE])).code).toBe(0);
    });
    afterEach(async () => {
      await root(["ip", "netns", "del", NAMESPACE]);
    });

    test("a rule that the engine inserts while the jump is moved is kept", async () => {
      await iptables("-N DOCKER-USER", `-A ${engineRule("br1")}`, JUMP);
      await repairDuring(`-I ${engineRule("br2")}`);
      expect(await rulesOf("FORWARD")).toEqual([
        JUMP,
        ...STANDBY,
        `-A ${engineRule("br2")}`,
        `-A ${engineRule("br1")}`,
      ]);
    });

    test("no other rule is deleted when the engine has just taken the jump out", async () => {
      await iptables("-N DOCKER-USER", `-A ${engineRule("br1")}`, JUMP, `-A ${engineRule("br2")}`);
      await repairDuring("-D FORWARD -j DOCKER-USER");
      expect(await rulesOf("FORWARD")).toEqual([
        JUMP,
        ...STANDBY,
        `-A ${engineRule("br1")}`,
        `-A ${engineRule("br2")}`,
      ]);
    });

    test("a jump that the engine inserts at the same time is not left doubled", async () => {
      await iptables("-N DOCKER-USER", `-A ${engineRule("br1")}`);
      await repairDuring("-I FORWARD -j DOCKER-USER");
      expect(await rulesOf("FORWARD")).toEqual([JUMP, ...STANDBY, `-A ${engineRule("br1")}`]);
    });

    test("the accepts end up behind a rule that the administrator inserts meanwhile", async () => {
      await iptables("-N DOCKER-USER", JUMP, "-A DOCKER-USER -j RETURN");
      await repairDuring(`-I ${ADMIN_RULE}`);
      expect(await rulesOf("DOCKER-USER")).toEqual([
        `-A ${ADMIN_RULE}`,
        expect.stringContaining("--ctstate DNAT -j ACCEPT"),
        expect.stringContaining("0x10000000 -j ACCEPT"),
        "-A DOCKER-USER -j RETURN",
      ]);
    });

    test("the administrator can call Docker's isolation chain from DOCKER-USER, before or after shoal starts", async () => {
      await iptables("-N DOCKER-USER", `-N ${ISOLATION}`, "-N admin", `-A admin -j ${ISOLATION}`);
      for (const target of [ISOLATION, "admin"]) {
        await iptables(`-I DOCKER-USER -j ${target}`);
        await repairDuring();
        expect(await rulesOf(ISOLATION)).toEqual([]);
        expect(await rulesOf("DOCKER-USER")).toHaveLength(3);
        await iptables(`-D DOCKER-USER -j ${target}`);
      }
      await iptables("-F admin");
      await repairDuring();
      expect(await rulesOf(ISOLATION)).toHaveLength(2);
      await iptables(`-I DOCKER-USER -j ${ISOLATION}`);
      await repairDuring();
      expect(await rulesOf(ISOLATION)).toEqual([]);
    });

    test("a packet that skips the isolation chain meets DOCKER-USER before Docker's accept rules", async () => {
      await iptables("-N DOCKER-USER", `-N ${ISOLATION}`);
      await iptables(`-A ${ISOLATION} -m mark --mark 0x10000000/0x10000000 -j DOCKER-USER`);
      await repairDuring();
      await iptables(`-I FORWARD 2 -o br1 -j ACCEPT`);
      await repairDuring();
      expect(await rulesOf("FORWARD")).toEqual([JUMP, ...STANDBY, `-A ${engineRule("br1")}`]);
      const aReturn = expect.stringMatching(/-j RETURN$/);
      expect(await rulesOf(ISOLATION)).toEqual([aReturn, aReturn]);
    });

    test("the administrator's accepts of the mesh's ports survive a check and leaving", async () => {
      const ports = [NEIGHBOUR_PORT, 4789, encryptedPort(4789), natTunnelPort(4789)];
      const accepts = ports.map((port) => `-A INPUT -p udp -m udp --dport ${port} -j ACCEPT`);
      await iptables("-P INPUT DROP", ...accepts);
      await repairDuring();
      await kernelRouting(run).wipe(4789);
      expect(await rulesOf("INPUT")).toEqual(accepts);
    });

    test("the accepts for encryption, probes and the NAT tunnel are recognized once added, and removed on leaving", async () => {
      await iptables("-P INPUT DROP", "-P OUTPUT DROP");
      const output = [NAT_TUNNEL_OUTPUT_RULE, ENCRYPTION_OUTPUT_RULE, PROBE_OUTPUT_RULE];
      const repair = () =>
        kernelRouting(run).repairFirewall(4789, [], false, encryptionInputRules(4790), output);
      await repair();
      expect(await rulesOf("OUTPUT")).toHaveLength(3);
      expect(await repair()).toBe(0);
      await kernelRouting(run).wipe(4789);
      expect([...(await rulesOf("INPUT")), ...(await rulesOf("OUTPUT"))]).toEqual([]);
    });

    test("other software's routing rules in shoal's priority range are left alone", async () => {
      await must("ip rule add pref 20002 fwmark 0x100/0xff00 lookup 100");
      await must("ip rule add pref 21000 fwmark 0x5 lookup 100");
      await must("ip rule add pref 25000 iif lo lookup 100");
      const before = await must("ip rule");
      await must("ip rule add pref 20002 fwmark 0x80020000/0x8fff0000 lookup 117010002");
      await kernelRouting(run).wipe(4789);
      expect(await must("ip rule")).toBe(before);
    });

    test("the iptables back-end moves its hook without deleting a rule inserted since the listing", async () => {
      const hook = { table: "filter", chain: "FORWARD", rule: "-j SH-FORWARD" } as const;
      await iptables("-N SH-FORWARD", `-A ${engineRule("br1")}`, "-A FORWARD -j SH-FORWARD");
      const text = hookChangeText([hook], await must("iptables-save"));
      await iptables(`-I ${engineRule("br2")}`);
      await must("iptables-restore -w --noflush", text);
      expect(await rulesOf("FORWARD")).toEqual([
        "-A FORWARD -j SH-FORWARD",
        `-A ${engineRule("br2")}`,
        `-A ${engineRule("br1")}`,
      ]);
    });

    test("the iptables back-end does not flush a DOCKER-USER created since the listing", async () => {
      const hook = { table: "filter", chain: "DOCKER-USER", rule: "-j SH-REFUSE" } as const;
      await iptables("-N SH-REFUSE");
      const text = hookChangeText([hook], await must("iptables-save"));
      await iptables("-N DOCKER-USER", `-A ${ADMIN_RULE}`);
      await run(["iptables-restore", "-w", "--noflush"], text);
      expect(await rulesOf("DOCKER-USER")).toContain(`-A ${ADMIN_RULE}`);
    });
  });
}
