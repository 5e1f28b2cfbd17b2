/** A stack's rollback after a user has protected a route whose requests return to another service. */
import { expect, test } from "bun:test";
import { mergeSettings } from "../../../../agent/features/ingress/routes/settings.ts";
import { updateAction } from "../../../../agent/specs/validate/service-change.ts";
import { routeName } from "../../../../core/ingress/labels.ts";
import { aCluster } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

/** Each service's route labels, such as `host=a.test x.path=/x`. */
type Layout = Record<string, string>;

const labelsOf = (text: string) =>
  Object.fromEntries(
    text.split(" ").map((it) => `shoal.ingress.${it}`.split("=") as [string, string]),
  );
const specsOf = (layout: Layout, image: string) =>
  Object.entries(layout).map(([name, text]) => service(name, image, { labels: labelsOf(text) }));
const SITE = "host=a.test";
const API = "host=a.test path=/api";

test.each<[title: string, first: Layout, second: Layout, added: Layout, routes: string[]]>([
  ["a rename", { web: SITE }, { site: SITE }, { site: "allow=::2" }, ["web a.test ::2"]],
  [
    "a split",
    { web: SITE },
    { web: SITE, api: API },
    { api: "allow=::2" },
    ["web a.test open", "web a.test/api ::2"],
  ],
  [
    "a merge",
    { web: SITE, api: API },
    { web: `${SITE} y.host=a.test y.path=/api` },
    { web: "y.allow=::2" },
    ["api a.test/api ::2", "web a.test open"],
  ],
  [
    "a merge into the route above",
    { web: SITE, api: API },
    { web: SITE },
    { web: "allow=::2" },
    ["api a.test/api ::2", "web a.test ::2"],
  ],
  [
    "a path that a user has given to another service",
    { web: SITE, api: "host=b.test" },
    { web: SITE, api: "host=b.test" },
    { api: "y.host=a.test y.path=/api y.allow=::2" },
    ["api a.test/api ::2", "api b.test open", "web a.test open"],
  ],
  [
    "a public hostname that has moved away",
    { web: `${SITE} y.host=b.test` },
    { web: "y.host=b.test", front: SITE },
    { web: "y.allow=::2" },
    ["web a.test open", "web b.test ::2"],
  ],
])("a rollback keeps a user's protection through %s", (_title, first, second, added, routes) => {
  const s = createScenario({ ...aCluster(), ingress: mergeSettings({}) });
  s.deploy(specsOf(first, "listens:80"));
  s.settle();
  s.deploy(specsOf(second, "checked:80"));
  s.settle();
  s.run(70);
  for (const [name, text] of Object.entries(added)) {
    const live = s.live(name);
    const spec = { ...live.spec, Labels: { ...live.spec.Labels, ...labelsOf(text) } };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
  }
  s.run(1);
  expect(s.rollBack().warnings.join()).toContain(
    "keeps protections that the restored revision lacks",
  );
  s.run(100);
  const served = s.view
    .services()
    .flatMap(({ spec, routing }) =>
      (routing?.routes ?? []).map(
        (it) => `${spec.Name} ${routeName(it)} ${it.rules?.allow?.join() ?? "open"}`,
      ),
    );
  expect(served.sort()).toEqual(routes);
});
