/** The advice for a slot that waits on a copy which has been replaced. */
import { expect, test } from "bun:test";
import type { Volume } from "../../../core/objects/volume.ts";
import { staleObstacle } from "../../../core/placement/volume-obstacles.ts";

const copy = { name: "data", hostname: "h1", stale: { reason: "replaced" } } as Volume;
const adviceFor = (serviceLabels: Record<string, string>) =>
  staleObstacle(copy, undefined, { serviceName: "db", serviceLabels, slot: 1 }).fix;

test("it offers a restore only of that slot, and only if its service has backups", () => {
  expect(adviceFor({})).not.toContain("restore");
  expect(adviceFor({ "shoal.backup.repository": "/srv/backups" })).toContain(
    '"shoal volume restore db --all --slot 1" if that node is gone for good',
  );
});
