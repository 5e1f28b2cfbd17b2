/**
 * The manual's examples, as they are printed, on a cluster of three hosts. Each block of shell commands is run, or
 * stands below with the reason why not: a new one is met by this test first.
 */
import { beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { TOPICS } from "../../agent/client/cli/topics.ts";
import { describeLab, formSwarm, type Lab } from "./lab.ts";

const ROOT = join(import.meta.dir, "../..");
const IMAGES = ["nginx", "alpine", "postgres:17"];

/** Blocks by the text that they begin with. */
const NOT_RUN = new Map([
  ["./install.sh --check", "needs systemd: test/lab/install.test.ts"],
  ["./install.sh --binary ./shoal", "needs systemd: test/lab/install.test.ts"],
  ["shoal upgrade --to", "needs another program: test/lab/site-upgrade.test.ts"],
  ["install -d -m 700 /etc/shoal", "needs systemd: test/lab/formation.test.ts"],
  [
    "docker swarm init                        # on the first host",
    "how this lab's cluster is made",
  ],
  ["docker swarm leave                       # --force", "the end of the cluster"],
  ["shoal api-certs", "needs systemd: test/lab/api-tls.test.ts"],
  ["docker swarm init --force-new-cluster", "test/lab/cluster.test.ts"],
  ["docker context create prod", "needs another machine: test/lab/remote-cli.test.ts"],
  ["shoal ui", "serves until it is ended: test/lab/console.test.ts"],
  ["shoal restore cluster.backup", "needs a host in no cluster: test/lab/recovery.test.ts"],
]);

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

test("each exception is in the manual", () => {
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
      mkdir -p /run/manual
      echo the words that open it > /run/passphrase
      cat > /run/manual/compose.yaml <<E
services:
  web:
    image: nginx
    ports: ["8090:80"]
E`;
    await lab.host(1).run(["sh", "-ec", prepare]);
  });

  for (const example of examples.filter((one) => reasonOf(one) === undefined)) {
    test(titleOf(example), async () => {
      const script = example.text
        .replaceAll("edge7", "h3")
        // What not every machine has, or allows.
        .replace("--label shoal.privileged=true ", "")
        .replaceAll("/dev/fuse", "/dev/zero")
        .replaceAll("/dev/net/tun", "/dev/full")
        .replaceAll("/root/passphrase", "/run/passphrase");
      await lab.host(1).run(["sh", "-ec", `cd /run/manual\n${script}`]);
    });
  }
});
