/**
 * Runs the manual's examples on a three-host cluster. Every `sh` block is either run or listed in NOT_RUN, so a new
 * example is tested by default.
 */
import { beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { TOPICS } from "../../../agent/client/cli/topics.ts";
import { describeLab, formSwarm, type Lab } from "../support/lab.ts";

const ROOT = join(import.meta.dir, "../../..");
const IMAGES = ["nginx", "alpine", "postgres:17"];

/** Examples that cannot run here, by their first characters, with the reason or the test that covers them. */
const NOT_RUN = new Map([
  ["./install.sh --check", "needs systemd: test/lab/install/install.test.ts"],
  ["./install.sh --binary ./shoal", "needs systemd: test/lab/install/install.test.ts"],
  ["shoal cluster create", "needs hosts with sshd: test/lab/cluster/journey.test.ts"],
  ["shoal node add", "needs hosts with sshd: test/lab/cluster/journey.test.ts"],
  ["./install.sh   ", "needs systemd: test/lab/install/systemd-install.test.ts"],
  ["apt install ./shoal", "needs systemd: test/lab/install/deb.test.ts"],
  ["systemctl reboot", "needs systemd: test/lab/maintenance/systemd-shutdown.test.ts"],
  ["systemctl stop shoal", "needs systemd: test/lab/install/systemd-install.test.ts"],
  ["shoal upgrade --to", "needs a second binary: test/lab/upgrade/site-upgrade.test.ts"],
  ["install -d -m 700 /etc/shoal", "needs systemd: test/lab/cluster/bootstrap.test.ts"],
  [
    "docker swarm init                        # on the first host",
    "already run by this test's setup",
  ],
  ["docker -H unix:///run/shoal/docker.sock swarm leave", "would destroy the cluster"],
  ["shoal api-certs", "needs systemd: test/lab/security/api-tls.test.ts"],
  ["docker swarm init --force-new-cluster", "test/lab/cluster/cluster.test.ts"],
  ["docker context create prod", "needs another machine: test/lab/api/remote-cli.test.ts"],
  [
    "export DOCKER_HOST=ssh://root@m1",
    "needs another machine: test/lab/deploy/deploy-remote.test.ts",
  ],
  [
    "export DOCKER_HOST=tcp://m1:2376 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH=./client-ci",
    "test/lab/deploy/deploy-remote.test.ts",
  ],
  [
    'export DOCKER_HOST=tcp://m1:2376 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH="$(mktemp -d)"',
    "needs client certificates: test/lab/deploy/daily.test.ts",
  ],
  [
    "#!/bin/sh\nset -e\nexport DOCKER_HOST",
    "needs a Git repository: test/lab/deploy/daily.test.ts",
  ],
  ["shoal -H ssh://root@n1", "needs hosts with sshd: test/lab/deploy/daily-journey.test.ts"],
  ["shoal ui", "runs until it is stopped: test/lab/monitoring/console.test.ts"],
  [
    "docker service update --label-add shoal.max-un",
    "test/lab/maintenance/maintenance-etcd.test.ts",
  ],
  ["shoal deploy --canary 1", "needs two versions of a stack: test/lab/deploy/canary.test.ts"],
  ["shoal ingress enable", "needs an image and a CA: test/lab/ingress/ingress.test.ts"],
  ["shoal ingress zone", "needs a DNS server: test/lab/ingress/wildcards.test.ts"],
  ["shoal ingress cert", "needs a CA: test/lab/ingress/certificates.test.ts"],
  ["shoal alerts destination add", "needs receivers: test/lab/monitoring/notifications.test.ts"],
  ["shoal import", "needs Docker Swarm: test/lab/import/import.test.ts"],
  ["shoal node retire", "would remove a host: test/lab/maintenance/maintenance-etcd.test.ts"],
  [
    "shoal rebalance",
    "needs unbalanced services: test/lab/maintenance/maintenance-rebalance.test.ts",
  ],
  ["shoal volume backup", "needs a repository: test/lab/volumes/volume-backup.test.ts"],
  ["shoal volume restore", "needs a repository: test/lab/volumes/volume-backup.test.ts"],
  ["shoal volume verify", "needs a repository: test/lab/volumes/volume-dump-load.test.ts"],
  ["shoal volume coverage", "needs a repository: test/lab/volumes/volume-coverage.test.ts"],
  ["shoal pool create", "would take 100 GiB or a disk: test/lab/volumes/volume-pool.test.ts"],
  ["shoal slots failover", "needs a standby copy: test/lab/volumes/standby.test.ts"],
  [
    "shoal stack deploy -c compose.yaml pg",
    "needs PostgreSQL: test/lab/volumes/postgres-replication.test.ts",
  ],
  ["docker exec pg_db.2", "needs PostgreSQL: test/lab/volumes/postgres-replication.test.ts"],
  ["shoal cluster-backup", "needs an S3 server: test/lab/volumes/volume-recovery.test.ts"],
  ["export RESTIC_REPOSITORY", "needs an S3 server: test/lab/volumes/volume-recovery.test.ts"],
  [
    "shoal slots move db 1 --node h3 --with-data",
    "needs data: test/lab/volumes/volume-move.test.ts",
  ],
  [
    "shoal restore cluster.backup",
    "needs a host outside any cluster: test/lab/cluster/recovery.test.ts",
  ],
]);

/** These lab hosts share the machine's processes and kernel, so such commands could affect the machine itself. */
const CONTROLS_HOST = /(^|[\s;&|])(systemctl|reboot|poweroff|halt|shutdown)(\s|$)/m;

type Example = { page: string; text: string };

function examplesOf(page: string): Example[] {
  const text = readFileSync(join(ROOT, "agent/manual", `${page}.md`), "utf8");
  return [...text.matchAll(/^```sh\n([\s\S]*?)^```$/gm)].map((match) => ({
    page,
    text: match[1] ?? "",
  }));
}

const examples = TOPICS.flatMap(examplesOf);
const reasonOf = ({ text }: Example) =>
  [...NOT_RUN.keys()].find((beginning) => text.startsWith(beginning));
const titleOf = ({ page, text }: Example) => `${page}: ${text.split("\n")[0] ?? ""}`;

test("every NOT_RUN entry matches an example", () => {
  expect([...NOT_RUN.keys()].filter((one) => !examples.some((e) => reasonOf(e) === one))).toEqual(
    [],
  );
});

describeLab("the manual", { hosts: 3, agents: true }, (made) => {
  let lab: Lab;

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager", "worker");
    for (const host of lab.hosts) {
      for (const image of IMAGES) await host.engine("tag", "lab:latest", image);
    }
    const prepare = `
      mkdir -p /run/manual/tutorial
      echo example passphrase > /run/passphrase
      cat > /run/manual/compose.yaml <<E
services:
  web:
    image: nginx
    ports: ["8090:80"]
E
      head -c 300 /dev/urandom > /run/manual/original
      docker secret create migrated /run/manual/original
      docker config create migrated /run/manual/original`;
    await lab.host(1).run(["sh", "-ec", prepare]);
  });

  /** Removing the originals lets the next example import them again, as it would into a new cluster. */
  async function checkExportAndRemoveOriginals(): Promise<void> {
    const script = `
      cd /run/manual
      cmp original swarm-export/secrets/migrated
      cmp original swarm-export/configs/migrated
      docker secret rm migrated
      docker config rm migrated`;
    await lab.host(1).run(["sh", "-ec", script]);
  }

  for (const example of examples.filter((one) => reasonOf(one) === undefined)) {
    test(titleOf(example), async () => {
      expect(example.text, "list this example in NOT_RUN").not.toMatch(CONTROLS_HOST);
      const script = example.text
        .replaceAll("edge7", "h3")
        // Not every test machine has these devices or allows privileged containers.
        .replace("--label shoal.privileged=true ", "")
        .replaceAll("/dev/fuse", "/dev/zero")
        .replaceAll("/dev/net/tun", "/dev/full")
        .replaceAll("/root/passphrase", "/run/passphrase")
        // There is no terminal to confirm a plan on.
        .replaceAll(/^shoal (?:deploy|rebalance)$/gm, "$& --yes")
        .replace(/^shoal deploy +# fails$/m, 'shoal deploy --yes 2>&1 | grep "| cannot start"');
      const dir = example.page === "tutorial" ? "/run/manual/tutorial" : "/run/manual";
      await lab.host(1).run(["sh", "-ec", `cd ${dir}\n${script}`]);
      if (script.includes("export-secrets")) await checkExportAndRemoveOriginals();
    });
  }
});
