import { expect, test } from "bun:test";
import { neededReferences, usersOf } from "../../../../agent/specs/images/needed-images.ts";
import type { ClusterBackup } from "../../../../core/objects/backup.ts";
import { aCluster, aService, aState, aTask } from "../../../fixtures/cluster.ts";

const ID = "a".repeat(64);
const STORED = `shoal.internal/amd64/app:latest@sha256:${ID}`;

test.each([
  ["running", true],
  ["shutdown", false],
] as const)(
  "the image of a %s task whose spec its service has lost is needed: %p",
  (state, isNeeded) => {
    const { view } = aState({
      services: [aService("web", { image: "web:3" })],
      tasks: [aTask(aService("web", { image: STORED }), { state })],
    });
    expect(neededReferences(view).has(STORED)).toBe(isNeeded);
    expect(usersOf(view).get(ID)).toEqual(isNeeded ? new Set(["service web"]) : undefined);
  },
);

test("engines and the store keep the image of a service's backups", () => {
  const labels = {
    "shoal.backup.repository": "/backups",
    "shoal.backup.password-secret": "password",
    "shoal.backup.image": STORED,
  };
  const { view } = aState({ services: [aService("db", { image: "db:1", labels })] });
  expect(neededReferences(view)).toContain(STORED);
  expect(usersOf(view).get(ID)).toEqual(new Set(["service db"]));
});

test("engines and the store keep the image of the cluster backup", () => {
  const backup = { image: STORED } as ClusterBackup;
  const { view } = aState({ cluster: { ...aCluster(), backup } });
  expect(neededReferences(view)).toContain(STORED);
  expect(usersOf(view).has(ID)).toBe(true);
});
