import { expect, test } from "bun:test";
import { listWritingTasks, requireNoTwin } from "../../../../agent/platform/engine/volume-users.ts";
import { TASK_ID_LABEL, TASK_NAME_LABEL } from "../../../../agent/platform/host/engine-labels.ts";

test("only a task's own container with a writable mount counts as a writer", async () => {
  const container = (id: string, name: string, RW: boolean) => ({
    Names: [`/${name}`],
    Labels: { [TASK_ID_LABEL]: id, [TASK_NAME_LABEL]: `db.1.${id}` },
    Mounts: [{ Name: "data", RW }],
  });
  const list = [
    container("writer", "db.1.writer", true),
    container("reader", "db.1.reader", false),
    container("committed", "debug", true),
  ];
  expect(await listWritingTasks({ getJson: async () => list }, "cluster")).toEqual(["writer"]);
});

test.each([
  ["pg:17", "data", true],
  ["docker.io/library/pg:16", "data", true],
  ["0123456789ab", "data", true],
  ["mysql:8", "data", false],
  ["pg:17", "own", false],
])("a standalone %s with its files in %s is a twin: %p", async (Image, files, isTwin) => {
  const container = (image: string, Name: string) => ({
    Names: ["/db"],
    Labels: {},
    Image: image,
    Command: "serve",
    Mounts: [
      { Name, Destination: "/data", RW: true },
      { Name: "archive", Destination: "/archive", RW: true },
    ],
  });
  const getJson = async (path: string) => [
    path.includes("filters") ? container("pg:17", "data") : container(Image, files),
  ];
  const result = await requireNoTwin({ getJson }, "id", "app_db", []).catch(String);
  expect(result?.includes("a standalone container runs the same service") ?? false).toBe(isTwin);
});
