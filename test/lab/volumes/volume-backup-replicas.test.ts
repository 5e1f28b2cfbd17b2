/** Backups of services with several replicas, by a remote user who is limited to their stack. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { importResticImage, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { reasonOf } from "../../../core/errors.ts";

const PORT = 2_376;
let lab: Lab;

const shoal = (line: string) => lab.host(1).run(["shoal", ...line.split(" ")]);
const asDeployer = (line: string) =>
  lab.client.run([
    "env",
    `DOCKER_HOST=tcp://${lab.host(1).address}:${PORT}`,
    "DOCKER_TLS_VERIFY=1",
    `DOCKER_CERT_PATH=${join(lab.dir, "api/client-dev")}`,
    join(lab.dir, "h1/bin/shoal"),
    ...line.split(" "),
  ]);
const inSlot = (slot: number, script: string) =>
  waitFor(`slot ${slot}`, () => lab.host(1).docker("exec", `app_db.${slot}`, "sh", "-ec", script), {
    intervalMs: 300,
  });

function stackFile(): object {
  const labels = {
    "shoal.backup.repository": join(lab.dir, "repository"),
    "shoal.backup.password-secret": "key",
    "shoal.backup.image": RESTIC_IMAGE,
    "shoal.backup.keep": "last=1",
  };
  // All replicas log their starts and stops to one file of this machine.
  const db = {
    image: "lab:latest",
    command: [
      "sh",
      "-c",
      "trap 'echo stop >> /log/events; exit' TERM; echo start >> /log/events; touch /tmp/up; sleep 9999 & wait",
    ],
    healthcheck: { test: ["CMD", "test", "-e", "/tmp/up"], interval: "1s", start_period: "60s" },
    volumes: ["data:/data", "wal:/wal", `${join(lab.dir, "log")}:/log`],
    deploy: {
      replicas: 2,
      labels: { ...labels, "shoal.stateful": "true", "shoal.backup.stop": "true" },
    },
  };
  const edge = {
    image: "lab:latest",
    volumes: ["cache:/cache"],
    deploy: { mode: "global", labels },
  };
  const web = { image: "lab:latest", volumes: ["files:/files"], deploy: { replicas: 2, labels } };
  const volumes = { data: {}, wal: { name: "app_wal-{{.Task.Slot}}" }, cache: {}, files: {} };
  return { services: { db, edge, web }, volumes, secrets: { key: { file: "./key" } } };
}

describeLab(
  "backups of replicas",
  { hosts: 2, agents: true, isFullOnly: true, tools: ["restic"] },
  (made) => {
    beforeAll(async () => {
      lab = made();
      const first = lab.host(1);
      for (const name of ["repository", "log"]) mkdirSync(join(lab.dir, name));
      await shoal(`api-certs ${join(lab.dir, "api")} --host ${first.address} --client admin`);
      await shoal(`api-certs ${join(lab.dir, "api")} --client dev --role deployer --stack app`);
      const server = join(lab.dir, `api/server-${first.address}`);
      await first.killAgent();
      await first.startAgent([
        `--api-listen=tcp://0.0.0.0:${PORT}`,
        `--tlscacert=${server}/ca.pem`,
        `--tlscert=${server}/cert.pem`,
        `--tlskey=${server}/key.pem`,
      ]);
      await Promise.all([importResticImage(lab, lab.hosts), formSwarm(lab, "worker")]);
      writeFileSync(join(lab.dir, "key"), "password");
      writeFileSync(join(lab.dir, "app.yaml"), JSON.stringify(stackFile()));
      await shoal(`stack deploy --resolve-image never -c ${join(lab.dir, "app.yaml")} app`);
      for (const slot of [1, 2])
        await inSlot(slot, `echo data-${slot} > /data/f; echo wal-${slot} | tee /wal/f`);
    });

    test("slots stop one at a time, and each has its own retention", async () => {
      writeFileSync(join(lab.dir, "log/events"), "");
      await asDeployer("volume backup app_db");
      expect(await Bun.file(join(lab.dir, "log/events")).text()).toBe("stop\nstart\nstop\nstart\n");
      const listing = await asDeployer("volume snapshots app_db");
      expect(listing.match(/app_data, app_wal-\d/g)).toEqual([
        "app_data, app_wal-1",
        "app_data, app_wal-2",
      ]);
    });

    test("a restore of one volume leaves the others alone, and needs an admin if the service has host access", async () => {
      await inSlot(2, "echo new | tee /data/f /wal/f");
      expect(await asDeployer("volume restore app_wal-2").catch(reasonOf)).toContain(
        "with host access",
      );
      await shoal("volume restore app_wal-2");
      expect(await inSlot(2, "cat /data/f /wal/f")).toBe("new\nwal-2");
    });

    test("a restore of the service gives each slot its own data", async () => {
      await shoal("volume restore app_db");
      for (const slot of [1, 2])
        expect(await inSlot(slot, "cat /data/f /wal/f")).toBe(`data-${slot}\nwal-${slot}`);
    });

    test("a global service has snapshots for each hostname", async () => {
      expect(await asDeployer("volume backup app_edge --slot h2")).toContain(
        "app_edge.h2: saved snapshot",
      );
      expect(await asDeployer("volume restore app_edge --slot h2")).toContain(
        "into app_cache on h2",
      );
      expect(await asDeployer("cluster-backup run").catch(reasonOf)).toContain("admin");
    });

    test("a replica that a drain has put on another's copy leaves that alone, or is named", async () => {
      const docker = (line: string) => lab.host(1).docker(...line.split(" "));
      const slotsOn = async (host: string) => {
        const filter = `-f desired-state=running -f node=${host}`;
        const list = await docker(
          `service ps app_web ${filter} --format {{.Name}}{{.CurrentState}}`,
        );
        return [...list.matchAll(/app_web\.(\d)Running/g)].map(([, slot]) => slot ?? "").sort();
      };
      const waitForSlots = (host: string, count: number) =>
        waitFor(`${count} replicas on ${host}`, async () => {
          const slots = await slotsOn(host);
          return slots.length === count && slots;
        });
      const [owner] = await waitForSlots("h1", 1);
      const [guest] = await waitForSlots("h2", 1);
      await shoal("volume backup app_web");
      await docker("node update --availability drain h2");
      await waitForSlots("h1", 2);
      await docker("node update --availability active h2");
      await waitFor("the deletion of the copy that was left behind", () =>
        shoal("volume rm app_files --node h2 --force"),
      );

      expect(await shoal(`volume restore app_web --slot ${guest}`).catch(reasonOf)).toContain(
        "holds the data of another slot",
      );
      expect(await shoal(`volume restore app_web --slot ${owner}`)).toContain(
        `into app_files on h1, also for app_web.${guest}`,
      );
      expect(await shoal(`volume restore app_web --slot ${guest} --node h2`)).not.toContain("also");
      expect(await waitForSlots("h2", 1)).toEqual([guest ?? ""]);
      expect(await waitForSlots("h1", 1)).toEqual([owner ?? ""]);

      // A backup after the failover saves the shared copy as slot 1, and must not hide whose data that is.
      await docker("node update --availability drain h2");
      await waitForSlots("h1", 2);
      await docker("node update --availability active h2");
      const saved = await shoal("volume backup app_web").catch(reasonOf);
      expect(saved).toContain("app_web.1: saved snapshot");
      expect(saved).toContain(`old snapshots were kept, because slot ${guest} uses other data`);
      expect(await shoal("volume restore app_web").catch(reasonOf)).toContain(
        `slot ${guest} uses a copy that holds the data of another slot`,
      );
      await shoal(`volume restore app_web --slot ${guest} --node h2`);
      expect(await waitForSlots("h2", 1)).toEqual([guest ?? ""]);
      expect(await waitForSlots("h1", 1)).toEqual([owner ?? ""]);
    });
  },
);
