import { expect, test } from "bun:test";
import { listWritingTasks } from "../../../../agent/platform/engine/volume-users.ts";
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
