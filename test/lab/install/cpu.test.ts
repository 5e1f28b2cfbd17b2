/** Runs the binaries on CPUs that qemu-user emulates: older x86-64 models, and arm64. */
import { expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { run, tryRun } from "../../../scripts/lab/command.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { release } from "../../../scripts/release.ts";
import { describeLab, waitFor } from "../support/lab.ts";

const SCRIPTS = join(import.meta.dir, "../../../scripts");
const onX64 = process.arch === "x64" ? {} : { obstacle: "needs an x86-64 machine" };

/** Linux's flag names, with glibc's index of the CPUID leaf and the bit in ECX. Source: Intel SDM, volume 2, CPUID. */
const FLAGS = {
  pni: [0, 0],
  ssse3: [0, 9],
  cx16: [0, 13],
  sse4_1: [0, 19],
  sse4_2: [0, 20],
  popcnt: [0, 23],
  lahf_lm: [2, 0],
} as const;

/** Returns the flags line of /proc/cpuinfo for a CPU model. qemu-user emulates CPUID, but not that file. */
async function cpuInfoOf(model: string): Promise<string> {
  const loader = ["/lib64/ld-linux-x86-64.so.2", "--list-diagnostics"];
  const lines = (await run(["qemu-x86_64", "-cpu", model, ...loader])).split("\n");
  const ecxOf = (leaf: number) =>
    Number(lines.find((line) => line.includes(`features[0x${leaf}].cpuid[0x2]=`))?.split("=")[1]);
  const flags = Object.entries(FLAGS).filter(([, [leaf, bit]]) => (ecxOf(leaf) >> bit) & 1);
  return `flags\t\t: fpu sse sse2 ${flags.map(([name]) => name).join(" ")}\n`;
}

describeLab("x86-64 CPU levels", { hosts: 1, tools: ["qemu-x86_64"], ...onX64 }, (lab) => {
  const script = join(SCRIPTS, "install.sh");

  test.each([
    ["qemu64", "popcnt ssse3 sse4_1 sse4_2"],
    ["kvm64", "lahf_lm popcnt ssse3 sse4_1 sse4_2"],
    ["core2duo", "popcnt sse4_1 sse4_2"],
    ["Nehalem", undefined],
  ])("install.sh --check agrees with the binary on %s", async (model, absent) => {
    const cpuInfo = join(lab().dir, "cpuinfo");
    writeFileSync(cpuInfo, await cpuInfoOf(model));
    const onModel = 'mount --bind "$0" /proc/cpuinfo && exec sh "$1" --check';
    const check = await lab()
      .host(1)
      .tryRun(["unshare", "-m", "sh", "-c", onModel, cpuInfo, script]);
    const emulate = 'ulimit -c 0; exec qemu-x86_64 -cpu "$0" "$1" --version';
    const binary = await tryRun(["sh", "-c", emulate, model, DEFAULT_BINARY]);
    expect(check.code).toBe(absent ? 1 : 0);
    expect(binary.code === 0).toBe(!absent);
    expect(check.stdout).toContain(
      absent
        ? `MISSING  CPU: x86-64-v2: this CPU lacks ${absent}; in a virtual machine, change the CPU type`
        : "ok       CPU: x86-64-v2",
    );
  });

  test("install.sh explains an illegal instruction and installs nothing", async () => {
    const host = lab().host(1);
    const wrapper = join(lab().dir, "shoal-on-kvm64");
    const emulate = `ulimit -c 0; exec qemu-x86_64 -cpu kvm64 ${DEFAULT_BINARY} "$@"`;
    writeFileSync(wrapper, `#!/bin/sh\n${emulate}\n`);
    await host.run(["mount", "-t", "tmpfs", "tmpfs", "/usr/local/bin"]);
    const result = await host.tryRun(["sh", script, "--binary", wrapper]);
    expect(result.code).toBe(1);
    expect(result.stderr).toMatch(/instruction that this CPU lacks.*change the CPU type/);
    expect(await host.run(["ls", "/usr/local/bin"])).toBe("");
  });
});

describeLab("arm64", { hosts: 1, isFullOnly: true, tools: ["qemu-aarch64"], ...onX64 }, (lab) => {
  test("the archive's binary creates a cluster, publishes a service and resolves its name", async () => {
    const host = lab().host(1);
    const [archive = ""] = await release({ only: ["linux-arm64"], out: lab().dir });
    await run(["tar", "--extract", "--file", archive, "--directory", lab().dir]);
    const binary = join(archive.replace(/\.tar\.gz$/, ""), "shoal");
    const wrapper = join(lab().dir, "shoal-emulated");
    const emulate = `exec qemu-aarch64 -cpu cortex-a53 -L /usr/aarch64-linux-gnu ${binary} "$@"`;
    writeFileSync(wrapper, `#!/bin/sh\n${emulate}\n`, { mode: 0o755 });
    await host.install(wrapper);
    await host.startAgent();

    const docker = (line: string) => host.docker(...line.split(" "));
    await docker(`swarm init --advertise-addr ${host.address}`);
    await docker("network create --driver overlay shop");
    await docker("service create --detach --name web --network shop --publish 8080:80 lab");
    const response = await waitFor("the published port", () =>
      lab().client.curl(`http://${host.address}:8080/`),
    );
    expect(response).toContain("version=1");
    const container = await host.engine("ps", "--quiet", "--filter", "name=web.1");
    const byName = () =>
      host.engine("exec", container, "timeout", "10", "wget", "-qO-", "http://web/");
    expect(await waitFor("the service's name", byName)).toContain("version=1");
  });
});
