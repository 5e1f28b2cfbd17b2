/** Moves volumes between real engines. h1 is the manager, and h2 and h3 are workers. The tests build on each other. */
import { beforeAll, expect, test } from "bun:test";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

let lab: Lab;
const docker = (...args: string[]) => lab.host(1).docker(...args);
const shoal = (...args: string[]) => lab.host(1).run(["shoal", ...args]);
const sh = (host: number, volume: string, script: string) =>
  lab.host(host).run(["sh", "-ec", `cd /var/lib/docker/volumes/${volume}/_data; ${script}`]);

async function refusal(...args: string[]): Promise<string> {
  const { code, stderr } = await lab.host(1).tryRun(["shoal", ...args]);
  expect(code).not.toBe(0);
  return stderr;
}

/** Appends consecutive numbers, so a lost or repeated write shows in the log. */
const COUNTER = `trap 'exit 0' TERM
touch /data/log; n=$(wc -l < /data/log)
while :; do n=$((n + 1)); echo "$n $NODE" >> /data/log; sleep 0.05; done`;

const FILL = String.raw`mkdir -p tree/empty; cd tree
echo one > owned; chown 1234:5678 owned; chmod 4750 owned; chmod 1777 empty
ln owned hard; ln -s /etc/passwd soft; mkfifo fifo; mknod null c 1 3
echo two > "$(printf -- '--odd \377\nname')"
setfattr -n user.colour -v blue owned; setfattr -n trusted.level -v 7 empty; setfattr -n trusted.shoal.h2 -v 1 ..
truncate -s 64M sparse; echo end >> sparse`;
const DESCRIBE = String.raw`cd tree; find . -printf '%P %y %m %U:%G %n %T@ %l\n' | LC_ALL=C sort
getfattr -d -m - owned empty; md5sum owned sparse`;

async function createService(name: string, volumes: string[], ...flags: string[]): Promise<void> {
  const mounts = volumes.map(
    (volume, index) =>
      `--mount=type=volume,source=${volume},target=/data${index || ""},volume-label=team=a`,
  );
  const common = ["--name", name, "--no-resolve-image", "--label=shoal.pull=never"];
  const program = ["--env=NODE={{.Node.Hostname}}", "lab:latest", "sh", "-c", COUNTER];
  await docker("service", "create", "-d", ...common, ...mounts, ...flags, ...program);
}

const nodeOf = (service: string) =>
  waitFor(`${service} to run`, async () => {
    const tasks = await docker("service", "ps", service, "--format={{.Node}} {{.CurrentState}}");
    return /^(h\d) Running/m.exec(tasks)?.[1];
  });

/** Waits until the host's task has written, checks that no write is missing, and returns the writers in order. */
async function writersOf(host: number, volume: string): Promise<string[]> {
  const lines = await waitFor(`a write on h${host}`, async () => {
    const log = await sh(host, volume, "cat log");
    return log.endsWith(`h${host}`) && log.split("\n").map((line) => line.split(" "));
  });
  expect(lines.map(([number]) => Number(number))).toEqual(lines.map((_, index) => index + 1));
  return lines.map(([, node = ""]) => node).filter((node, at, all) => node !== all[at - 1]);
}

describeLab("volume moves", { agents: true, tools: ["rsync", "setfattr"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
    await createService("db", ["data", "extra"], "--label=shoal.stateful=true", "--replicas=0");
    await shoal("slots", "move", "db", "1", "--node", "h2");
    await docker("service", "scale", "-d", "db=1");
    expect(await nodeOf("db")).toBe("h2");
    await sh(2, "data", FILL);
  });

  test("a slot moves between workers with all its volumes, writes and file attributes", async () => {
    const before = await sh(2, "data", DESCRIBE);
    const output = await shoal("slots", "move", "db", "1", "--node", "h3", "--with-data");
    expect(output).toContain('"shoal volume rm extra --node h2"');
    expect(output).toContain("db.1 is running again");
    expect(await writersOf(3, "data")).toEqual(["h2", "h3"]);
    expect(await sh(3, "data", "cat log")).toStartWith(await sh(2, "data", "cat log"));
    expect(before).toContain('user.colour="blue"');
    expect(await sh(3, "data", DESCRIBE)).toBe(before);
    expect(await sh(3, "data", "getfattr -m - .")).not.toContain("trusted.shoal");
    expect(Number(await sh(3, "data", "stat -c %b tree/sparse"))).toBeLessThan(1_024);
    const labels = await lab.host(3).engine("volume", "inspect", "-f", "{{.Labels}}", "extra");
    expect(labels).toBe("map[team:a]");
  });

  test("the stale source is neither used nor moved", async () => {
    expect(await refusal("slots", "move", "db", "1", "--node", "h2")).toContain("stale");
    expect(await refusal("volume", "move", "data", "--from", "h2", "--node", "h1")).toContain(
      "is stale, because its data has moved to h3",
    );
  });

  test("moving back replaces the stale copy, even a file that only differs in its contents", async () => {
    await sh(
      3,
      "data",
      "cd tree; cp -p owned ../t; echo new > owned; touch -r ../t owned; rm fifo",
    );
    const before = await sh(3, "data", DESCRIBE);
    await shoal("volume", "move", "data", "--node", "h2");
    expect(await writersOf(2, "data")).toEqual(["h2", "h3", "h2"]);
    expect(await sh(2, "data", DESCRIBE)).toBe(before);
    expect(await sh(2, "data", "getfattr -m - .")).toContain("trusted.shoal.h2");
  });

  test("a stale copy to which something has written is neither overwritten nor deleted without --force", async () => {
    await sh(3, "extra", "echo import >> log; touch -d 2001-01-01 log");
    const advice = await refusal("volume", "move", "data", "--node", "h3");
    expect(advice).toContain("volume extra on h3 has been written to since");
    expect(await refusal("volume", "rm", "extra", "--node", "h3")).toContain("add --force");
    expect(await sh(3, "extra", "tail -n 1 log")).toBe("import");
    await shoal("volume", "rm", "extra", "--node", "h3", "--force");
  });

  test("a wrong target is refused", async () => {
    const move = (node: string) => refusal("volume", "move", "data", "--node", node);
    // A short name can be the prefix of a random node ID.
    expect(await move("no-such-node")).toContain("no-such-node not found");
    expect(await move("h2")).toContain("already on h2");
    await lab.host(1).engine("volume", "create", "extra");
    await sh(1, "extra", "echo mine > file");
    expect(await move("h1")).toContain("h1 already has another volume named extra");
    expect(await sh(1, "extra", "cat file")).toBe("mine");
    await lab.host(1).engine("volume", "rm", "extra");
  });

  fullTest(
    "a standalone container, a missing image or a full disk fails the move, and the task keeps running",
    async () => {
      const task = await lab.host(2).engine("ps", "-q", "--filter=label=shoal.task.id");
      const move = () => refusal("volume", "move", "data", "--node", "h3");
      await lab.host(2).engine("run", "-d", "--name=own", "-v", "extra:/x", "lab:latest");
      expect(await move()).toContain("a standalone container uses volume extra");
      await lab.host(2).engine("rm", "-f", "own");

      // The small disk gets the marker too, or else the stale copy would count as lost.
      const dir = "/var/lib/docker/volumes/data";
      const mount = `mkdir /run/small; mount -t tmpfs -o size=1m small /run/small; mkdir /run/small/_data
        cp ${dir}/*.json /run/small; mount --bind /run/small ${dir}; umount /run/small`;
      await lab.host(3).run(["sh", "-ec", mount]);
      expect(await move()).toMatch(/h3 has .* of free disk space, but the move needs/);
      // The check of free space does not count inodes, so this disk fills up during the copy.
      await lab.host(3).run(["mount", "-o", "remount,size=1g,nr_inodes=6", dir]);
      expect(await move()).toMatch(/node h3: the disk is full.*The data stays on h2/);
      await lab.host(3).run(["umount", dir]);

      await lab.host(3).engine("tag", "lab:latest", "lab:saved");
      await lab.host(3).engine("rmi", "lab:latest");
      expect(await move()).toContain("node h3: No such image: lab:latest");
      await lab.host(3).engine("tag", "lab:saved", "lab:latest");
      expect(await lab.host(2).engine("ps", "-q", "--filter=label=shoal.task.id")).toBe(task);
    },
  );

  fullTest("a failed move can be run again", async () => {
    await shoal("volume", "move", "data", "--node", "h3");
    expect(await writersOf(3, "data")).toEqual(["h2", "h3", "h2", "h3"]);
  });

  test("services that share a volume follow it to and from the leader", async () => {
    await docker("node", "update", "--availability=pause", "h1");
    await createService("app", ["shared"]);
    const first = await nodeOf("app");
    await createService("helper", ["scratch", "shared"]);
    expect(await nodeOf("helper")).toBe(first);
    await docker("node", "update", "--availability=active", "h1");
    await waitFor("the volume's report", async () =>
      (await shoal("volume", "ls")).includes("shared"),
    );
    expect(await shoal("volume", "move", "shared", "--node", "h1")).toContain(
      "Moved volumes scratch, shared to h1",
    );
    expect([await nodeOf("app"), await nodeOf("helper")]).toEqual(["h1", "h1"]);
    expect(await writersOf(1, "shared")).toEqual([first, "h1"]);
    const id = await shoal("volume", "move", "scratch", "--node", "h2", "--detach");
    await shoal("operation", "wait", id);
    expect(await writersOf(2, "shared")).toEqual([first, "h1", "h2"]);
  });

  fullTest("a remote deployer moves the volumes of their own stack, and no others", async () => {
    const [h1, certs] = [lab.host(1), `${lab.dir}/api`];
    const user = ["--client", "bob", "--role", "deployer", "--stack", "shop"];
    await shoal("api-certs", certs, "--host", h1.address, ...user);
    const server = `${certs}/server-${h1.address}`;
    await h1.killAgent();
    await h1.startAgent([
      "--api-listen=tcp://0.0.0.0:2376",
      `--tlscacert=${server}/ca.pem`,
      `--tlscert=${server}/cert.pem`,
      `--tlskey=${server}/key.pem`,
    ]);
    const web = { image: "lab:latest", volumes: ["files:/data"] };
    const file = `${lab.dir}/shop.json`;
    await Bun.write(file, JSON.stringify({ services: { web }, volumes: { files: {} } }));
    await waitFor(
      "all nodes",
      async () => (await docker("node", "ls")).match(/Ready/g)?.length === 3,
    );
    await docker("stack", "deploy", "--resolve-image=never", "-c", file, "shop");
    const to = (await nodeOf("shop_web")) === "h2" ? "h3" : "h2";
    await waitFor("the report", async () => (await shoal("volume", "ls")).includes("shop_files"));
    const env = [`DOCKER_HOST=tcp://${h1.address}:2376`, "DOCKER_TLS_VERIFY=1"];
    const remote = ["env", ...env, `DOCKER_CERT_PATH=${certs}/client-bob`, DEFAULT_BINARY];
    const move = (name: string) =>
      lab.client.tryRun([...remote, "volume", "move", name, "--node", to]);
    expect((await move("shared")).stderr).toContain("volume shared not found");
    expect((await move("shop_files")).stdout).toContain("shop_web.1 is running again");
    expect(await nodeOf("shop_web")).toBe(to);
  });
});
