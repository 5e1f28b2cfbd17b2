import { expect, test } from "bun:test";
import { backupProblem, readBackupPolicy } from "../../../core/objects/backup-labels.ts";
import { aBackedUpService, policyOf } from "../../fixtures/backups.ts";

const serviceWith = (settings: Record<string, string>) =>
  aBackedUpService({
    labels: Object.fromEntries(
      Object.entries(settings).map(([name, value]) => [`shoal.backup.${name}`, value]),
    ),
  });

test("a policy has defaults, and keeps all snapshots unless told otherwise", () => {
  expect(policyOf(serviceWith({}))).toMatchObject({
    keep: {},
    timezone: "UTC",
    timeoutMs: 21_600_000,
    shouldStop: false,
  });
  const s3 = {
    repository: "s3:http://[fd00::1]:9000/bucket/a.b/",
    "credentials-secret": "s3",
    keep: "last=2, daily=7",
  };
  expect(policyOf(serviceWith(s3))).toMatchObject({
    repository: "s3:http://[fd00::1]:9000/bucket/a.b",
    keep: { last: 2, daily: 7 },
  });
});

test.each([
  [{ repository: "backups" }, "is not a repository"],
  [{ repository: "/" }, "is not a repository"],
  [{ repository: "/a/../etc" }, "is not a repository"],
  [{ repository: "rclone:remote:path" }, "is not a repository"],
  [{ repository: "s3:https://host.invalid" }, "is not a repository"],
  [{ repository: "s3:host.invalid/bucket" }, "credentials-secret is missing"],
  [{ "credentials-secret": "s3" }, "applies only to S3"],
  [{ "password-secret": "" }, "password-secret is missing"],
  [{ schedule: "daily" }, "has 1 fields"],
  [{ schedule: "0 0 30 2 *" }, "never matches"],
  [{ schedule: "@daily", timezone: "Mars" }, "is not a time zone"],
  [{ timezone: "UTC" }, "applies only to a schedule"],
  [{ keep: "" }, "is not valid"],
  [{ keep: "last=0" }, "is not valid"],
  [{ keep: "last=1,last=2" }, "is not valid"],
  [{ keep: "days=7" }, "is not valid"],
  [{ image: "--privileged" }, "is not an image"],
  [{ image: "a/../../containers/x" }, "is not an image"],
  [{ timeout: "6" }, "from 1s to 168h"],
  [{ stop: "yes" }, "use true or false"],
  [{ dump: " " }, "use a shell command"],
  [{ dump: "pg_dump", stop: "true" }, "cannot be combined"],
])("%j is refused", (settings, message) => {
  expect(backupProblem(serviceWith(settings).spec)).toContain(message);
});

test("an address with credentials is refused without repeating them", () => {
  const problem = backupProblem(
    serviceWith({ repository: "s3:https://me:hunter2@host.invalid/b" }).spec,
  );
  expect(problem).toContain("without credentials");
  expect(problem).not.toContain("hunter2");
});

test("labels that would have no effect are refused", () => {
  expect(readBackupPolicy({ "shoal.backup.schedule": "@daily" })).toContain("needs a repository");
  expect(backupProblem(aBackedUpService({ job: "global" }).spec)).toContain("of a job");
  const { spec } = serviceWith({});
  spec.TaskTemplate.ContainerSpec.Mounts = [
    { Type: "volume", Source: "data", Target: "/d", ReadOnly: true },
  ];
  expect(backupProblem(spec)).toContain("nothing to back up");
});

test("a stack cannot back up a whole volume of which it was given one directory", () => {
  const { spec } = aBackedUpService({ labels: { "com.docker.stack.namespace": "shop" } });
  spec.TaskTemplate.ContainerSpec.Mounts = [
    { Type: "volume", Source: "shared", Target: "/d", VolumeOptions: { Subpath: "shop" } },
  ];
  expect(backupProblem(spec)).toContain("only a subpath of volume shared");
});
