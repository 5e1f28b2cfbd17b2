/**
 * Fills a single-node cluster with the state of feature level 3, and checks that another version lists and uses it: a
 * stack with a volume and a cluster image, restic snapshots and their operations, an ingress route with a certificate,
 * a notification destination, a silence and a revocation.
 */
import { expect } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createRootCa, issueApiCertificate } from "../../../../net/pki/issue.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import { IMAGE } from "../../../../scripts/lab/image.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../../scripts/lab/proxy-image.ts";
import type { Receivers } from "../../../../scripts/lab/receivers.ts";
import { IS_FULL } from "../../../fixtures/full.ts";
import { importResticImage, RESTIC_IMAGE } from "../backup/restic.ts";

export const LEVEL_3_SERVICES = ["shoal-ingress", "shop_db"];

const HOSTNAME = "shop.test";
const TOKEN = "webhook-token";
const CONTENT = "written by the release";
const POLL = { intervalMs: 500 };

/** Each listing's command, a text that shows that it is not empty, and the fields that change by themselves. */
const LISTINGS: [command: string, text: string, volatile: string[]][] = [
  ["stack show shop", '"Revision":2', ["State", "Services", "SettledCount"]],
  [
    "volume ls shop_data",
    "SnapshotID",
    ["Node", "Status", "Containers", "SizeBytes", "IsMeasuring", "Warnings"],
  ],
  ["operation ls", "shop_db", []],
  ["image ls", "shop-db:latest", ["Copies"]],
  ["ingress ls", HOSTNAME, ["Proxies", "ReadyTasks", "Certificate", "Problems"]],
  // A certificate is pending until a restarted proxy has it.
  ["ingress cert ls", HOSTNAME, ["State", "Problem"]],
  ["alerts destination ls", "pager", ["state", "lastDeliveryAtMs"]],
  ["alerts silences", "planned", []],
  ["cert revoked", "mallory", ["Unconfirmed"]],
];
// Each run of restic costs seconds of CPU, so only the long form backs up the cluster with it.
if (IS_FULL) LISTINGS.push(["cluster-backup show", RESTIC_IMAGE, []]);

export type Level3State = Awaited<ReturnType<typeof writeLevel3State>>;

/** Writes the state with the binary that the host has installed. */
export async function writeLevel3State(lab: Lab, host: Host, receivers: Receivers) {
  const dir = join(lab.dir, `${host.name}-files`);
  const shoal = (line: string, ...more: string[]) =>
    host.run(["env", "-C", dir, "shoal", ...line.split(" "), ...more]);
  const repositoryFlags = `--repository ${dir}/cluster --password-file password --image ${RESTIC_IMAGE}`;
  const containerId = () => host.engine("ps", "-q", "-f", "name=shop_db");
  const inTask = async (script: string) => {
    const id = await waitFor(
      "the task of shop_db",
      async () => (await containerId()) || undefined,
      POLL,
    );
    return host.engine("exec", id, "sh", "-ec", script);
  };
  const readListings = () =>
    Promise.all(
      LISTINGS.map(async ([command, , volatile]) => {
        const text = await shoal(`${command} --json`);
        const json: unknown = JSON.parse(text, (key, value: unknown) =>
          volatile.includes(key) ? undefined : value,
        );
        return { command, json };
      }),
    );

  await writeFiles(dir);
  // A layer of its own, which the engine loses when the image is deleted.
  const base = await host.engine("run", "-d", "--network=none", IMAGE, "touch", "/layer");
  await host.engine("wait", base);
  const command = await host.engine("inspect", "-f", "{{json .Config.Cmd}}", IMAGE);
  await host.engine("commit", "--change", `CMD ${command}`, base, "shop-db");
  await host.engine("rm", base);
  await shoal("image push shop-db");
  await host.engine("rmi", "shop-db");
  await shoal(`ingress enable --detach --image ${PROXY_IMAGE}`);
  await shoal("ingress cert add server.pem");
  await shoal("stack deploy --detach -c first.yaml shop");
  await shoal("stack deploy --stable 1 -c second.yaml shop");
  await inTask(`echo ${CONTENT} > /data/file`);
  await shoal(
    `alerts destination add pager --type webhook --token-file token ${receivers.recorderUrl}/${host.name}`,
  );
  await shoal("alerts silence --stack shop --duration 7d --comment planned");
  await shoal("cert revoke mallory");
  await shoal("volume backup shop_db");
  // The schedule is February 29, so that the release's snapshot remains the latest.
  if (IS_FULL) await shoal(`cluster-backup enable ${repositoryFlags}`, "--schedule", "0 0 29 2 *");

  const listings = await readListings();
  for (const [index, [command, text]] of LISTINGS.entries()) {
    expect(JSON.stringify(listings[index]?.json), command).toContain(text);
  }

  return {
    /** Later versions may add fields. `except` names a listing that has changed for a known reason. */
    async expectListed(except?: string): Promise<void> {
      const isCompared = ({ command }: { command: string }) => command !== except;
      expect((await readListings()).filter(isCompared)).toMatchObject(listings.filter(isCompared));
    },

    /** Needs the volume's files, the certificate's private key, and the destination's URL and token. */
    async expectUsable(): Promise<void> {
      expect(await inTask("cat /data/file")).toBe(CONTENT);
      const target = ["--resolve", `${HOSTNAME}:443:${host.address}`, `https://${HOSTNAME}/`];
      const curl = ["curl", "-sSfm5", "--noproxy", "*", "--cacert", join(dir, "ca.pem"), ...target];
      expect(await waitFor("the route", () => lab.client.run(curl), POLL)).toContain("task=shop");
      const tests = () =>
        receivers.requests(`/${host.name}`).filter(({ text }) => text.includes('"status":"test"'));
      const before = tests().length;
      await shoal("alerts test pager");
      expect(tests().slice(before)).toMatchObject([{ authorization: `Bearer ${TOKEN}` }]);
    },

    /** Deletes the engine's copy of the image, so that the next task needs the release's blobs. */
    async expectImageLoaded(): Promise<void> {
      const names = () =>
        host.engine("images", "--format", "{{.Repository}}:{{.Tag}}", "shoal.internal/*/*");
      const name = await names();
      await host.docker("service", "scale", "-d", "shop_db=0");
      await waitFor("the task to stop", async () => (await containerId()) === "", POLL);
      await host.engine("container", "prune", "--force");
      await host.engine("rmi", name);
      await host.docker("service", "scale", "-d", "shop_db=1");
      expect(await inTask("cat /layer /data/file")).toBe(CONTENT);
      expect(await names()).toBe(name);
    },

    async expectVolumeRestored(): Promise<void> {
      await inTask("echo changed > /data/file");
      await shoal("volume restore shop_db");
      expect(await inTask("cat /data/file")).toBe(CONTENT);
    },

    /** Restores the cluster's state from the release's restic snapshot. The host must have left its cluster. */
    restoreCluster: () => shoal(`restore ${repositoryFlags}`),
  };
}

export async function importLevel3Images(lab: Lab, hosts: readonly Host[]): Promise<void> {
  await Promise.all([importResticImage(lab, hosts), loadProxyImage(hosts)]);
}

async function writeFiles(dir: string): Promise<void> {
  for (const repository of ["volumes", "cluster"])
    mkdirSync(join(dir, repository), { recursive: true });
  const nowMs = Date.now();
  const ca = await createRootCa({ nowMs });
  const lifetimeMs = 90 * 86_400_000;
  const server = await issueApiCertificate({
    ca,
    kind: "server",
    names: [HOSTNAME],
    lifetimeMs,
    nowMs,
  });
  const files = {
    "ca.pem": ca.certificatePem,
    "server.pem": server.keyPem + server.certificatePem,
    password: "password of the repositories",
    token: TOKEN,
    "first.yaml": composeFile(dir, {}),
    "second.yaml": composeFile(dir, { "shoal.ingress.host": HOSTNAME }),
  };
  for (const [name, text] of Object.entries(files))
    writeFileSync(join(dir, name), text, { mode: 0o600 });
}

function composeFile(dir: string, moreLabels: Record<string, string>): string {
  const labels = {
    "shoal.stateful": "true",
    "shoal.backup.repository": join(dir, "volumes"),
    "shoal.backup.password-secret": "password",
    "shoal.backup.image": RESTIC_IMAGE,
    ...moreLabels,
  };
  const db = {
    image: "shop-db",
    environment: { TASK: "shop" },
    stop_grace_period: "0s",
    volumes: ["data:/data"],
    deploy: { labels },
  };
  const secrets = { password: { file: "./password" } };
  return JSON.stringify({ services: { db }, volumes: { data: {} }, secrets });
}
