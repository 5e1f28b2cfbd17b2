import { expect, test } from "bun:test";
import { removalRisk } from "../../../core/inventory/usage.ts";
import { distrustActions } from "../../../core/operations/outdated-state.ts";
import { aBackupCluster } from "../../fixtures/backup-cluster.ts";

test("a restore in an outdated state is cancelled, and its copy needs force to be deleted", async () => {
  const { view, apply, hooks, backUp, restore, setAvailability, setState } = aBackupCluster(
    { labels: { "shoal.stateful": "true" } },
    1,
  );
  await backUp();
  setState("n1", "down");
  setAvailability("n2", "active");
  const risk = () => removalRisk(view, view.volume("n2.data") ?? expect.unreachable());
  const seen: unknown[] = [];
  hooks.onJob = ({ type }) => {
    if (type !== "restore") return;
    seen.push(risk());
    apply(distrustActions(view, "of a test"));
    seen.push(
      risk(),
      view.operations().flatMap(({ cancelReason }) => cancelReason ?? []),
    );
  };
  await restore({ isLostOnly: true });
  expect(seen).toEqual([undefined, expect.stringContaining("--force"), ["of a test"]]);
});
