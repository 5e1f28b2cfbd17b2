import { afterAll, describe, expect, test } from "bun:test";
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { tryRun } from "../../scripts/lab/command.ts";

const SCRIPT = join(import.meta.dir, "../../scripts/install.sh");
const isRoot = process.getuid?.() === 0;
const workDir = mkdtempSync(join(tmpdir(), "shoal-install-"));
afterAll(() => rmSync(workDir, { recursive: true, force: true }));

// A stub binary is enough, because these tests only check where it is installed.
const binary = join(workDir, "fake-shoal");
writeFileSync(binary, "#!/bin/sh\necho 1.2.3\n");
chmodSync(binary, 0o644);
const checksum = new Bun.CryptoHasher("sha256").update(readFileSync(binary)).digest("hex");

let rootCount = 0;
function newRoot(): string {
  rootCount += 1;
  return join(workDir, `root${rootCount}`);
}
const install = (...args: string[]) => tryRun(["sh", SCRIPT, ...args]);

/** Returns the sorted paths of all files under `root`, relative to it. */
function filesIn(root: string): string[] {
  return readdirSync(root, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name).slice(root.length))
    .toSorted();
}

describe("install.sh", () => {
  test("installs the binary, the unit and a private state directory under --root", async () => {
    const root = newRoot();
    const result = await install("--binary", binary, "--root", root);
    expect(result).toMatchObject({ code: 0, stderr: "" });
    expect(filesIn(root)).toEqual(["/etc/systemd/system/shoal.service", "/usr/local/bin/shoal"]);
    expect(statSync(join(root, "usr/local/bin/shoal")).mode & 0o777).toBe(0o755);
    expect(statSync(join(root, "var/lib/shoal")).mode & 0o777).toBe(0o700);
  });

  test("generates the completions of a binary that comes without them", async () => {
    const [root, wrapper] = [newRoot(), join(workDir, "wrapper")];
    const main = join(import.meta.dir, "../../agent/main.ts");
    writeFileSync(wrapper, `#!/bin/sh\nexec '${process.execPath}' '${main}' "$@"\n`);
    await install("--binary", wrapper, "--root", root);
    const path = join(root, "usr/local/share/zsh/site-functions/_shoal");
    expect(readFileSync(path, "utf8")).toStartWith("#compdef shoal");
    // The completions would not work with a version that lacks the command.
    await install("--binary", binary, "--root", root);
    expect(existsSync(path)).toBe(false);
  });

  test("configures systemd-networkd, if installed, to keep foreign routing rules", async () => {
    const root = newRoot();
    mkdirSync(join(root, "usr/lib/systemd"), { recursive: true });
    writeFileSync(join(root, "usr/lib/systemd/systemd-networkd"), "");
    await install("--binary", binary, "--root", root);
    const settings = join(root, "etc/systemd/networkd.conf.d/shoal.conf");
    expect(readFileSync(settings, "utf8")).toBe("[Network]\nManageForeignRoutingPolicyRules=no\n");
    await install("--uninstall", "--root", root);
    expect(existsSync(join(root, "etc/systemd/networkd.conf.d"))).toBe(false);
  });

  test("--root enables the unit like a normal installation, unless --no-start is given", async () => {
    const wish = "etc/systemd/system/multi-user.target.wants/shoal.service";
    const [root, other] = [newRoot(), newRoot()];
    await install("--binary", binary, "--root", root);
    expect(readlinkSync(join(root, wish))).toBe("/etc/systemd/system/shoal.service");
    await install("--binary", binary, "--root", other, "--no-start");
    expect(existsSync(join(other, "etc/systemd/system/shoal.service"))).toBe(true);
    expect(existsSync(join(other, "etc/systemd/system/multi-user.target.wants"))).toBe(false);
  });

  test("--default-socket is kept by later installations, until --no-default-socket", async () => {
    const root = newRoot();
    const unit = "/etc/systemd/system/shoal-socket.service";
    const enabled = join(root, "etc/systemd/system/multi-user.target.wants/shoal-socket.service");
    await install("--binary", binary, "--root", root, "--default-socket");
    expect(readlinkSync(enabled)).toBe(unit);
    // The socket must exist before the engine starts containers at boot.
    expect(readFileSync(join(root, unit), "utf8")).toMatch(/^Before=docker\.service$/m);
    await install("--binary", binary, "--root", root);
    expect(filesIn(root)).toContain(unit);
    await install("--binary", binary, "--root", root, "--no-default-socket");
    expect(filesIn(root)).toEqual(["/etc/systemd/system/shoal.service", "/usr/local/bin/shoal"]);
    expect(() => readlinkSync(enabled)).toThrow();
  });

  test("writes a unit that restarts the agent after a crash and kills no other processes", async () => {
    const root = newRoot();
    await install("--binary", binary, "--root", root);
    const unit = readFileSync(join(root, "etc/systemd/system/shoal.service"), "utf8");
    const lines = unit.split("\n");
    for (const line of [
      "Type=notify",
      "ExecStart=/usr/local/bin/shoal agent",
      "Restart=always",
      "StartLimitIntervalSec=0",
      "KillMode=process",
      "LimitCORE=0",
      "Nice=-10",
      "Environment=UV_THREADPOOL_SIZE=16",
      "RuntimeDirectory=shoal",
      "RuntimeDirectoryPreserve=yes",
      "StateDirectoryMode=0700",
    ]) {
      expect(lines).toContain(line);
    }
    expect(unit).toMatch(/^UnsetEnvironment=.*BUN_BE_BUN.*BUN_OPTIONS/m);
    expect(unit).toMatch(/^After=.*docker\.service/m);
  });

  test("replaces an older binary, even while it is running", async () => {
    const root = newRoot();
    await install("--binary", "/bin/sleep", "--root", root);
    const running = Bun.spawn([join(root, "usr/local/bin/shoal"), "30"]);
    try {
      const result = await install("--binary", binary, "--root", root);
      expect(result.code).toBe(0);
      expect(readFileSync(join(root, "usr/local/bin/shoal"), "utf8")).toContain("1.2.3");
      expect(running.exitCode).toBeNull();
    } finally {
      running.kill();
    }
  });

  test("fetches from a URL and checks the checksum", async () => {
    const root = newRoot();
    const from = ["--url", `file://${binary}`, "--root", root];
    expect((await install(...from, "--sha256", checksum)).code).toBe(0);
    expect(filesIn(root)).toContain("/usr/local/bin/shoal");
  });

  test("installs nothing when the checksum differs", async () => {
    const root = newRoot();
    const result = await install("--binary", binary, "--root", root, "--sha256", "0".repeat(64));
    expect(result.code).toBe(1);
    expect(result.stderr).toContain(`has the checksum ${checksum}, not 000`);
    expect(() => statSync(root)).toThrow();
  });

  test("reports a missing binary, a missing option value and an unknown option", async () => {
    const absent = await install("--binary", join(workDir, "absent"), "--root", newRoot());
    expect(absent).toMatchObject({ code: 1, stderr: expect.stringContaining("absent not found") });
    expect((await install("--binary")).stderr).toContain("--binary needs a value");
    expect((await install("--frobnicate")).stderr).toContain("unknown option --frobnicate");
  });

  test("--uninstall leaves no file, and can be repeated", async () => {
    const root = newRoot();
    await install("--binary", binary, "--root", root);
    writeFileSync(join(root, "var/lib/shoal/raft.db"), "x");
    expect((await install("--uninstall", "--root", root)).code).toBe(0);
    expect(filesIn(root)).toEqual([]);
    expect((await install("--uninstall", "--root", root)).code).toBe(0);
  });

  test("--uninstall of a node in a cluster changes nothing, unless --force", async () => {
    const root = newRoot();
    await install("--binary", binary, "--root", root);
    const before = filesIn(root);
    writeFileSync(join(root, "var/lib/shoal/node.json"), "{}");
    const refusal = await install("--uninstall", "--root", root);
    expect(refusal.code).toBe(1);
    expect(refusal.stderr).toMatch(/nothing was changed.*swarm leave.*--force/s);
    expect(filesIn(root)).toEqual([...before, "/var/lib/shoal/node.json"]);
    expect((await install("--uninstall", "--root", root, "--force")).code).toBe(0);
    expect(filesIn(root)).toEqual([]);
    expect(existsSync(join(root, "var/lib/shoal"))).toBe(false);
  });

  test("--uninstall lists the user's configuration files and keeps them, unless --purge is given", async () => {
    const root = newRoot();
    await install("--binary", binary, "--root", root);
    mkdirSync(join(root, "etc/shoal/api"), { recursive: true });
    writeFileSync(join(root, "etc/shoal/api/ca-key.pem"), "x");
    const kept = await install("--uninstall", "--root", root);
    expect(kept.code).toBe(0);
    expect(kept.stdout).toMatch(/--purge.*etc\/shoal\/api\/ca-key\.pem/s);
    expect(filesIn(root)).toEqual(["/etc/shoal/api/ca-key.pem"]);
    expect((await install("--uninstall", "--root", root, "--purge")).code).toBe(0);
    expect(existsSync(join(root, "etc/shoal"))).toBe(false);
  });

  test("--check names the package of a missing command, and changes nothing", async () => {
    // The script searches the sbin directories itself, so they need not be on PATH.
    const result = await tryRun(["sh", SCRIPT, "--check"]);
    expect(result.stdout).toContain("Checking this host:");
    expect(result.code).toBe(result.stdout.includes("MISSING") ? 1 : 0);
    for (const line of result.stdout.split("\n").filter((each) => each.includes("MISSING"))) {
      expect(line).toMatch(/install package|start it|upgrade it|run |this is/);
    }
  });

  test("--check reports engine and firewall settings that would drop mesh traffic", async () => {
    const bin = join(newRoot(), "bin");
    mkdirSync(bin, { recursive: true });
    const program = (name: string, text: string) =>
      writeFileSync(join(bin, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
    const check = async () => {
      const env = { PATH: `${bin}:${process.env["PATH"] ?? ""}` };
      return (await tryRun(["sh", SCRIPT, "--check"], { env })).stdout;
    };
    const engine = (version: string, driver: string) =>
      program(
        "docker",
        `case "$*" in
          *Server.Version*) echo ${version} ;;
          *json*) echo '{"FirewallBackend":{"Driver":"${driver}"}}' ;;
          *) echo inactive true ;;
        esac`,
      );
    program("firewall-cmd", "exit 0");
    engine("29.1.0", "nftables");
    const newest = await check();
    expect(newest).toContain('set "firewall-backend": "iptables"');
    expect(newest).not.toMatch(/MISSING {2}firewalld/);
    expect(newest).toMatch(/note {5}firewalld.*--zone=trusted --add-interface=shmesh /);
    engine("20.10.24", "iptables");
    expect(await check()).toMatch(/MISSING {2}firewalld.*--zone=trusted --add-interface=shmesh /);
  });

  test("--check names the cluster's ports that firewalld keeps closed", async () => {
    const bin = join(newRoot(), "bin");
    mkdirSync(bin, { recursive: true });
    const program = (name: string, text: string) =>
      writeFileSync(join(bin, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
    program(
      "docker",
      'case "$*" in *Server.Version*) echo 28.5.2 ;; *) echo inactive true ;; esac',
    );
    const portsClosed = async (open: string, target: string) => {
      program(
        "firewall-cmd",
        `case "$*" in
          *zone-of-interface*) exit 2 ;;
          *default-zone*) echo public ;;
          *get-target*) echo ${target} ;;
          *query-port=${open}*) exit 0 ;;
          *query-port*) exit 1 ;;
        esac`,
      );
      const env = { PATH: `${bin}:${process.env["PATH"] ?? ""}` };
      const { stdout } = await tryRun(["sh", SCRIPT, "--check"], { env });
      return /note {5}firewalld.*--zone=public(.*) && firewall-cmd --reload/.exec(stdout)?.[1];
    };
    expect(await portsClosed("none", "default")).toBe(" --add-port=2377/tcp --add-port=4789/udp");
    expect(await portsClosed("2377/tcp", "default")).toBe(" --add-port=4789/udp");
    expect(await portsClosed("none", "ACCEPT")).toBeUndefined();
  });

  // Without root, --check does not probe the kernel.
  test.skipIf(!isRoot)(
    "--check only warns when the kernel lacks nftables features that the mesh uses",
    async () => {
      const bin = join(newRoot(), "bin");
      mkdirSync(bin, { recursive: true });
      writeFileSync(join(bin, "nft"), "#!/bin/sh\nexit 1\n", { mode: 0o755 });
      const env = { PATH: `${bin}:${process.env["PATH"] ?? ""}` };
      const { stdout } = await tryRun(["sh", SCRIPT, "--check"], { env });
      expect(stdout).toMatch(/^ *note +the kernel lacks nftables .*: shoal will use iptables/m);
      expect(stdout).not.toMatch(/MISSING.*nft/);
    },
  );

  // Hiding glibc needs root, and only a static busybox runs without it.
  test.skipIf(!isRoot || !existsSync("/bin/busybox"))(
    "--check refuses a system without glibc",
    async () => {
      const hide = `mount -t tmpfs none /lib64 && exec /bin/busybox sh ${SCRIPT} --check`;
      const result = await tryRun(["unshare", "-m", "sh", "-c", hide]);
      expect(result.stdout).toMatch(
        /MISSING {2}(?:64-bit programs|a distribution with glibc): this is/,
      );
    },
  );
});
