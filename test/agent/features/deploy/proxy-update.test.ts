/** Updates of the ingress proxy's own service. */
import { expect, test } from "bun:test";
import { enableActions } from "../../../../agent/features/ingress/routes/changes.ts";
import type { IngressRequest } from "../../../../agent/features/ingress/routes/settings.ts";
import { assessHealth } from "../../../../agent/features/monitoring/health/model.ts";
import { buildOverview } from "../../../../agent/features/monitoring/health/overview.ts";
import { PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import { isReady } from "../../../../core/placement/route-health.ts";
import { createScenario, service } from "./scenario.ts";

function start() {
  const s = createScenario();
  s.deploy([service("web", "listens:80")]);
  s.settle();
  const enable = (request: IngressRequest) => {
    const tools = { ...s.tools(), newServiceId: "proxy", auth: undefined };
    s.apply(enableActions(s.view, request, { ...tools, resolveImage: (spec) => spec }));
    s.run(40);
    const ready = s.view.tasksByService("proxy").filter((task) => isReady(s.view, task));
    return ready.map(({ spec }) => spec.ContainerSpec.Image).sort();
  };
  expect(enable({ Image: "good" })).toEqual(["good", "good"]);
  return { s, enable };
}

test.each(["missing", "crash:1"])("no retry with the image %s stops a working proxy", (Image) => {
  const { enable } = start();
  for (const request of [{ Image }, { Image }, { AccessLog: false }, { Restart: true }])
    expect(enable(request)).toContain("good");
  expect(enable({ Image: "good" })).toEqual(["good", "good"]);
});

test("the alert for a paused update names a command that is allowed", () => {
  const { s, enable } = start();
  enable({ Image: "missing" });
  s.run(120);
  const { firing } = assessHealth({ overview: buildOverview(s.view, s.nowMs()) }, s.nowMs());
  const remedies = [...firing.values()].map(({ alert }) => alert.remedy).join();
  expect(remedies).toContain("shoal ingress enable --image");
  expect(remedies).not.toContain(`rollback ${PROXY_SERVICE_NAME}`);
});
