/** `shoal why` on two managers: it explains, per node, why a service is not running, and suggests a fix. */
import { beforeAll, expect, test } from "bun:test";
import { waitFor } from "../../../scripts/lab/command.ts";
import type { Lab } from "../../../scripts/lab/lab.ts";
import { describeLab, formSwarm } from "../support/lab.ts";

let lab: Lab;
const why = (host: number, ref: string) => lab.host(host).run(["shoal", "why", ref]);
const create = (name: string, ...rest: string[]) =>
  lab
    .host(1)
    .docker("service", "create", "--detach", "--no-resolve-image", "--name", name, ...rest);
const waitForExplanation = (ref: string, text: string | RegExp, host = 1) =>
  waitFor(`"${text}" of ${ref}`, async () => {
    const said = await why(host, ref);
    if (typeof text === "string" ? said.includes(text) : text.test(said)) return said;
    throw new Error(said);
  });

/** Whether this machine's kernel has ESP, in which case encrypted networks are not rejected. */
const canEncrypt = (() => {
  const key = `0x${"00".repeat(36)}`;
  const state = `src 192.0.2.1 dst 192.0.2.2 proto esp spi 0x1001 mode transport aead rfc4106(gcm(aes)) ${key} 128`;
  const argv = ["unshare", "-n", "ip", "xfrm", "state", "add", ...state.split(" ")];
  return Bun.spawnSync(argv, { stderr: "ignore" }).exitCode === 0;
})();

describeLab("shoal why", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager");
    await lab.host(1).docker("node", "update", "--availability", "drain", "h2");
    await create("zoned", "--constraint", "node.labels.zone==a", "lab:latest", "sleep", "600");
    await create("huge", "--reserve-memory", "100t", "lab:latest", "sleep", "600");
    await create("broken", "--restart-delay", "1s", "lab:latest", "sh", "-c", "exit 3");
    await create("absent", "--restart-condition", "none", "absent:1", "true");
  });

  test("lists each node's reasons for a pending task on either manager, and the suggested fix works", async () => {
    const said = await waitForExplanation("zoned", "no suitable node", 2);
    expect(said).toMatch(/h1 +constraint +node\.labels\.zone==a: it has none/);
    expect(said).toMatch(/h2 +ready +its availability is drain +docker node update --availability/);
    const fix = /Closest match is h1: (docker node update --label-add zone=a h1)\./.exec(said)?.[1];
    expect(await why(1, "zoned")).toContain(fix ?? "?");
    await lab.host(1).run((fix ?? "").split(" "));
    await waitForExplanation("zoned", "1 of 1 tasks of zoned running");
    expect(await waitForExplanation("huge", "memory:")).toMatch(
      /free of \d+ MiB +reserve \d+ MiB or less/,
    );
  });

  test("an OOM kill names the limit in service ps, shoal why and the event log", async () => {
    // The pause lets the engine subscribe to the container's OOM events first.
    const grow = ["sh", "-c", "sleep 1; exec dd if=/dev/zero of=/dev/null bs=200M count=1"];
    const flags = ["--limit-memory", "16m", "--restart-delay", "1s"];
    await create("hungry", ...flags, "lab:latest", ...grow);
    const text = "OOM killed (limit 16 MiB)";
    const said = await waitForExplanation("hungry", `${text}: task: non-zero exit (137)`);
    expect(said).toContain("docker service update --limit-memory SIZE hungry");
    expect(await lab.host(1).docker("service", "ps", "hungry")).toContain(text);
    await waitFor("the event", async () =>
      (await lab.host(1).run(["shoal", "events"])).includes(text),
    );
    await lab.host(1).docker("service", "rm", "hungry");
  });

  test("shows the latest errors of a service and of a single task", async () => {
    const said = await waitForExplanation(
      "broken",
      /broken\.1\.\w+ +h1 +failed .*non-zero exit \(3\)/,
    );
    const task = /FAILED[^\n]*\n(broken\.1\.\w+)/.exec(said)?.[1] ?? "";
    expect(await waitForExplanation(task, "It was replaced by")).toContain(
      `${task} has failed on h1`,
    );
    await waitForExplanation("absent", /rejected .*No such image: absent:1/);
    const unknown = await lab.host(1).tryRun(["shoal", "why", "nobody"]);
    expect([unknown.code, unknown.stderr]).toEqual([
      1,
      'No such service or task "nobody": list them with docker service ls and docker service ps\n',
    ]);
  });

  const whyNot = canEncrypt ? " (skipped: this kernel has ESP)" : "";
  test.skipIf(canEncrypt)(
    `an encrypted network is rejected with the missing kernel modules and the fix${whyNot}`,
    async () => {
      const argv = ["docker", "network", "create", "-d", "overlay", "--opt", "encrypted", "secret"];
      const refused = await waitFor("both nodes to have said that they cannot", async () => {
        const { code, stderr } = await lab.host(2).tryRun(argv);
        if (code === 0) throw new Error("it was created");
        return stderr.includes("it has not reported") ? undefined : stderr;
      });
      expect(refused).toMatch(
        /cannot create encrypted network secret: no node in the cluster can encrypt \(kernel .*load modules? .*esp4\)\. Load these modules on every node/,
      );
      const networks = await lab.host(1).docker("network", "ls", "--format", "{{.Name}}");
      expect(networks.split("\n")).not.toContain("secret");
      // Unencrypted networks still work.
      await lab.host(1).docker("network", "create", "-d", "overlay", "clear");
    },
  );
});
