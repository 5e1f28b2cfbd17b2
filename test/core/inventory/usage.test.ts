import { expect, test } from "bun:test";
import { assert } from "../../../core/assert.ts";
import { currentUsers, removalObstacle, volumeStatus } from "../../../core/inventory/usage.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import { aState, aTask, START_MS } from "../../fixtures/cluster.ts";
import { aHost, aVolumeService, record } from "./fixture.ts";

const STALE = { stale: { reason: "incomplete" } } as const;
const user = (serviceName: string) => ({ serviceName, slot: 1 });

function setUp(over: Partial<Volume>, objects: Parameters<typeof aState>[0]) {
  const cluster = aState({ nodes: [aHost("h1", { id: "n1" })], ...objects });
  cluster.apply([record("n1", "data", over)], START_MS);
  const volume = cluster.view.volume("n1.data");
  assert(volume, "the record exists");
  return { view: cluster.view, volume };
}

test.each<[string, Partial<Volume>, number | undefined, string]>([
  ["its service exists", { users: [user("web")] }, 0, "in-use"],
  ["a container mounts it", {}, 1, "in-use"],
  ["its service was removed", { users: [user("gone")] }, 0, "orphan"],
  ["its service mounts another volume now", { users: [user("other")] }, 0, "orphan"],
  ["its node did not respond", {}, undefined, "unknown"],
  [
    "its only existing user has left",
    { users: [{ ...user("web"), hasLeft: true }, user("gone")] },
    0,
    "left-behind",
  ],
  ["it is stale", { users: [user("web")], ...STALE }, 0, "stale"],
])("the status of a copy if %s", (_title, over, containerCount, expected) => {
  const services = [aVolumeService("web", ["data"]), aVolumeService("other", ["logs"])];
  const { view, volume } = setUp(over, { services });
  expect<string>(volumeStatus(volume, currentUsers(view, volume), containerCount)).toBe(expected);
});

test("a task prevents the deletion until it has ended, even of a stale copy", () => {
  const web = aVolumeService("web", ["data"]);
  const obstacleWith = (state: "assigned" | "shutdown") => {
    const tasks = [aTask(web, { nodeId: "n1", state })];
    const { view, volume } = setUp(STALE, { services: [web], tasks });
    return removalObstacle(view, volume, START_MS);
  };
  expect(obstacleWith("assigned")).toHaveProperty("task");
  expect(obstacleWith("shutdown")).toBeUndefined();
});

test("a pinned slot prevents the deletion, unless the copy is stale or the node was removed", () => {
  const services = [aVolumeService("db", ["data"], "n1")];
  const obstacleOf = ({ view, volume }: ReturnType<typeof setUp>) =>
    removalObstacle(view, volume, START_MS);
  expect(obstacleOf(setUp({}, { services }))).toMatchObject({ slot: 1 });
  expect(obstacleOf(setUp(STALE, { services }))).toBeUndefined();
  expect(obstacleOf(setUp({}, { services, nodes: [] }))).toBeUndefined();
});
