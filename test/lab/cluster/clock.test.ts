/**
 * A host whose clock is wrong by a day or by years keeps its containers, rejoins by itself, and is reported as having
 * the wrong time. Only the agents' clocks are faked.
 */
import { beforeAll, expect, test } from "bun:test";
import { findFaketime } from "../../../scripts/lab/host.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const DAY_MS = 86_400_000;
const RIGHT = "+0";
/** The clock offset to 1970, where a host without an RTC battery starts. */
const EPOCH = `-${Math.floor(Date.now() / DAY_MS)}d`;

let lab: Lab;
const docker = (line: string) => lab.host(1).docker(...line.split(" "));
const infoOf = async (host: number) => {
  const { stdout, stderr } = await lab.host(host).tryRun(["docker", "info"]);
  return stdout + stderr;
};
const containersOf = async (host: number) =>
  (await lab.host(host).engine("ps", "-q", "--no-trunc")).split("\n").sort();
const stateOf = (host: number) =>
  docker(`node inspect h${host} --format {{.Status.State}}:{{.Status.Message}}`);
const restart = async (host: number, clock: string) => {
  await lab.host(host).killAgent();
  lab.host(host).setClock(clock);
  await lab.host(host).startAgent();
};

describeLab(
  "hosts whose clocks are wrong",
  {
    hosts: 3,
    agents: true,
    ...(findFaketime() ? {} : { obstacle: "needs libfaketime: run scripts/setup.sh" }),
  },
  (made) => {
    beforeAll(async () => {
      lab = made();
      await formSwarm(lab, "manager", "worker");
      await docker("service create -d --no-resolve-image --name web --replicas 3 lab:latest");
      await waitFor("all tasks", async () =>
        (await docker("service ls --format {{.Replicas}}")).startsWith("3/3"),
      );
    });

    test.each([
      ["+800d", "800 days ahead"],
      ["-1d", "1 day behind"],
      [EPOCH, "days behind"],
    ])(
      "a worker that starts with clock offset %s rejoins and is reported as %s",
      async (clock, words) => {
        const before = await containersOf(3);
        await restart(3, clock);
        await waitFor("the node", async () => (await stateOf(3)).startsWith("ready:its clock is"));
        expect(await stateOf(3)).toContain(`${words}: synchronize it`);
        expect(await infoOf(3)).toMatch(
          new RegExp(`Error: This host's clock is .*${words}, compared with the cluster's time`),
        );
        expect(await containersOf(3)).toEqual(before);
      },
    );

    test("correcting the clock clears the warning without a restart", async () => {
      lab.host(3).setClock(RIGHT);
      await waitFor("the node", async () => (await stateOf(3)) === "ready:");
      expect(await infoOf(3)).not.toContain("clock");
    });

    test("a manager that starts two years ahead uses the cluster's time", async () => {
      await docker("node promote h3");
      await waitFor("three managers", async () =>
        (await docker("node ls --format {{.ManagerStatus}}"))
          .split("\n")
          .every((one) => one !== "" && one !== "Unreachable"),
      );
      await restart(3, "+800d");
      await waitFor("the manager", async () =>
        (await docker("node inspect h3 --format {{.ManagerStatus.Reachability}}")).startsWith(
          "reachable",
        ),
      );
      await waitFor("its time", async () => (await infoOf(3)).includes("800 days ahead"));
      await lab.host(3).docker("config", "create", "late", "/etc/hostname");
      const [config] = JSON.parse(await docker("config inspect late")) as { CreatedAt: string }[];
      expect(Math.abs(Date.parse(config?.CreatedAt ?? "") - Date.now())).toBeLessThan(DAY_MS);
    });
  },
);
