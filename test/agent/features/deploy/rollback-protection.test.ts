/** A stack's rollback after a user has protected a route whose requests return to another service. */
import { expect, test } from "bun:test";
import { mergeSettings } from "../../../../agent/features/ingress/routes/settings.ts";
import { withChanges } from "../../../../agent/specs/stacks/last-ran.ts";
import { planPromotion } from "../../../../agent/specs/stacks/plan-promotion.ts";
import { restoring } from "../../../../agent/specs/stacks/plan-recovery.ts";
import { undoneProtections } from "../../../../agent/specs/stacks/restored-labels.ts";
import { ruleWarnings } from "../../../../agent/specs/validate/routes.ts";
import { rollbackAction, updateAction } from "../../../../agent/specs/validate/service-change.ts";
import { routeName } from "../../../../core/ingress/labels.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { aCluster } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

/** Each service's route labels, such as `host=a.test x.path=/x`. */
type Layout = Record<string, string>;

const update = { Parallelism: 1, Order: "start-first", FailureAction: "rollback" } as const;
const labelsOf = (text: string) =>
  Object.fromEntries(
    text.split(" ").map((it) => `shoal.ingress.${it}`.split("=") as [string, string]),
  );
const specsOf = (layout: Layout, image: string) =>
  Object.entries(layout).map(([name, text]) =>
    service(name, image, { labels: labelsOf(text), update }),
  );
const SITE = "host=a.test";
const API = "host=a.test path=/api";
const CLOSED = `${SITE} allow=::1`;

function start(specs: ServiceSpec[]) {
  const s = createScenario({ ...aCluster(), ingress: mergeSettings({}) });
  s.deploy(specs);
  s.settle();
  return s;
}

function addLabels(s: ReturnType<typeof start>, added: Layout): void {
  for (const [name, text] of Object.entries(added)) {
    const live = s.live(name);
    const spec = { ...live.spec, Labels: { ...live.spec.Labels, ...labelsOf(text) } };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
  }
  s.run(1);
}

function served(s: ReturnType<typeof start>): string[] {
  s.run(100);
  const routes = s.view
    .services()
    .flatMap(({ spec, routing }) =>
      (routing?.routes ?? []).map(
        (it) => `${spec.Name} ${routeName(it)} ${it.rules?.allow?.join() ?? "open"}`,
      ),
    );
  return routes.sort();
}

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
  [
    "a merged path that a user has added again",
    { web: SITE, api: API },
    { web: SITE },
    { web: "y.host=a.test y.path=/api y.allow=::2" },
    ["api a.test/api ::2", "web a.test open"],
  ],
  [
    "a rename, and names a changed list",
    { web: CLOSED },
    { site: CLOSED },
    { site: "allow=::2" },
    ["web a.test ::2"],
  ],
])("a rollback keeps a user's protection through %s", (_title, first, second, added, routes) => {
  const s = start(specsOf(first, "listens:80"));
  s.deploy(specsOf(second, "checked:80"));
  s.settle();
  s.run(70);
  addLabels(s, added);
  expect(s.rollBack().warnings.join()).toContain(
    "keeps protections that the restored revision lacks",
  );
  expect(served(s)).toEqual(routes);
});

test.each(["web", "site"])("a rollback during a rename keeps a list that was set on %s", (name) => {
  const routes = { web: `${SITE} x.host=a.test x.path=/x x.allow=::1` };
  const s = start(specsOf(routes, "listens:80"));
  s.deploy(specsOf({ site: routes.web }, "slow:9999"));
  s.run(10);
  addLabels(s, { [name]: "allow=::2" });
  s.rollBack();
  expect(served(s)).toEqual(["web a.test ::2", "web a.test/x ::1"]);
});

test.each(["web", "site"])(
  "during a rename, a list that is narrowed on %s applies at once",
  (name) => {
    const wide = `${SITE} allow=::1,::2`;
    const s = start(specsOf({ web: wide }, "listens:80"));
    s.deploy(specsOf({ site: wide }, "slow:9999"));
    s.run(10);
    addLabels(s, { [name]: "allow=::2" });
    addLabels(s, { site: "tls=off" });
    expect(s.live("web").routing?.routes.map(({ rules }) => rules?.allow)).toEqual([["::2"]]);
    s.rollBack();
    expect(served(s)).toEqual(["web a.test ::2"]);
  },
);

test("a rollback names the protections of the files that it ends", () => {
  const s = start(specsOf({ web: SITE }, "listens:80"));
  s.deploy(specsOf({ web: `${SITE} x.host=a.test x.path=/x x.allow=::1` }, "checked:80"));
  s.settle();
  expect(s.rollBack().warnings.join()).toContain(
    "admits other clients or passwords to a.test/x than",
  );
  expect(served(s)).toEqual(["web a.test open"]);
});

test("a rollback ends the files' list after a user has set the image back", () => {
  const s = start(specsOf({ web: SITE }, "listens:80"));
  const { TaskTemplate } = s.live("web").spec;
  s.deploy(specsOf({ web: CLOSED }, "checked:80"));
  s.settle();
  const live = s.live("web");
  const options = { version: live.version, nowMs: s.nowMs() };
  s.apply([updateAction(s.view, live, { ...live.spec, TaskTemplate }, options)]);
  s.run(60);
  s.rollBack();
  expect(served(s)).toEqual(["web a.test open"]);
});

test.each([
  ["site", "web"],
  ["web", "site"],
])("during a rename, a list on %s gives way to a later one on %s", (first, second) => {
  const s = start(specsOf({ web: CLOSED }, "listens:80"));
  s.deploy(specsOf({ site: CLOSED }, "slow:9999"));
  s.run(10);
  addLabels(s, { [first]: "allow=::2" });
  addLabels(s, { [second]: "allow=::3" });
  expect(s.live("web").routing?.routes.map(({ rules }) => rules?.allow)).toEqual([["::3"]]);
  s.rollBack();
  expect(served(s)).toEqual(["web a.test ::3"]);
});

test("a rollback during a rename keeps the lists of both services, but not that of the files", () => {
  const site = `${SITE} y.host=b.test z.host=c.test`;
  const s = start(specsOf({ web: site }, "listens:80"));
  s.deploy(specsOf({ site: `${site} z.allow=::1` }, "slow:9999"));
  s.run(10);
  addLabels(s, { site: "allow=::2", web: "y.allow=::3" });
  s.rollBack();
  expect(served(s)).toEqual(["web a.test ::2", "web b.test ::3", "web c.test open"]);
});

test.each([
  ["checked:80", "a.test"],
  ["checked:80", "b.test"],
  ["slow:9999", "a.test"],
  ["slow:9999", "b.test"],
])("a rollback from %s keeps the list of a path renamed with its service, on %s", (image, host) => {
  const s = start(specsOf({ web: `${SITE} x.host=a.test x.path=/x x.allow=::1` }, "listens:80"));
  s.deploy(specsOf({ site: `host=${host} x.host=${host} x.path=/y x.allow=::1` }, image));
  s.run(20);
  addLabels(s, { site: "x.allow=::2" });
  s.rollBack();
  expect(served(s).filter((it) => !it.includes("/y"))).toEqual([
    "web a.test open",
    "web a.test/x ::2",
  ]);
});

test.each([
  ["listens:80", "listens:80"],
  ["s-web", "s-site"],
])("a rollback keeps the list of a service renamed with its hostname, from %s", (first, second) => {
  const s = start(specsOf({ s_web: SITE }, first));
  s.deploy(specsOf({ s_site: "host=b.test" }, second));
  s.run(20);
  addLabels(s, { s_site: "allow=::2" });
  s.rollBack();
  expect(served(s)).toEqual(["s_web a.test ::2"]);
});

test.each(["web", "site"])("a deployment as %s warns that it ends a user's list", (name) => {
  const s = start(specsOf({ web: `${CLOSED},::2` }, "listens:80"));
  addLabels(s, { web: "allow=::1" });
  const { warnings } = s.deploy(specsOf({ [name]: `${CLOSED},::2` }, "checked:80"));
  expect(warnings.join()).toContain("that another command has set on a.test:");
});

test("former tasks keep the protections of a canary that another replaces", () => {
  const site = `${SITE} x.host=a.test x.path=/x`;
  const deploy = (text: string, image: string, canaryTasks?: number) => {
    s.deploy([service("web", image, { labels: labelsOf(text), replicas: 2 })], {}, { canaryTasks });
    return served(s);
  };
  const s = createScenario({ ...aCluster(), ingress: mergeSettings({}) });
  deploy(`${site} x.allow=::1,::2`, "listens:80");
  const closed = ["web a.test open", "web a.test/x ::1", "web a.test/y ::3"];
  expect(
    deploy(`${site} x.allow=::1 y.host=a.test y.path=/y y.allow=::3`, "checked:80", 1),
  ).toEqual(closed);
  expect(deploy(SITE, "both:80-81", 1)).toEqual(closed);
  expect(deploy(SITE, "both:80-81")).toEqual(["web a.test open"]);
});

test("an abandoned protected route does not bring its port to the next canary", () => {
  const s = createScenario({ ...aCluster(), ingress: mergeSettings({}) });
  const versions = [
    [SITE, "listens:80"],
    [`${SITE} x.host=a.test x.path=/x x.port=81 x.allow=::1`, "both:80-81", 1],
    [SITE, "checked:80", 1],
  ] as const;
  for (const [text, image, canaryTasks] of versions) {
    s.deploy([service("web", image, { labels: labelsOf(text), replicas: 2 })], {}, { canaryTasks });
    s.run(100);
  }
  expect(served(s)).toEqual(["web a.test open", "web a.test/x ::1"]);
  expect(s.live("web").routing?.routes.map(({ port }) => port)).toEqual([80, 80]);
});

test("the retry of an update that has rolled back blames no other command", () => {
  const s = start(specsOf({ web: CLOSED }, "listens:80"));
  s.deploy(specsOf({ web: SITE }, "missing"));
  s.settle();
  s.run(60);
  expect(s.deploy(specsOf({ web: SITE }, "checked:80")).warnings).toEqual([]);
});

test("a deployment warns that it ends a user's list on a hostname of a failed revision", () => {
  const s = start(specsOf({ web: SITE }, "listens:80"));
  const next = (image: string) => [
    service("web", image, { labels: labelsOf(`${SITE} y.host=b.test`) }),
  ];
  s.deploy(next("missing"));
  s.settle();
  addLabels(s, { web: "y.allow=::1" });
  expect(s.deploy(next("checked:80")).warnings.join()).toContain(
    "another command has set on b.test:",
  );
});

test("during a rename, a list must be widened on both services", () => {
  const s = start(specsOf({ web: CLOSED }, "listens:80"));
  s.deploy(specsOf({ site: CLOSED }, "slow:9999"));
  addLabels(s, { web: "allow=::1,::2" });
  expect(s.live("web").routing?.routes.map(({ rules }) => rules?.allow)).toEqual([["::1"]]);
  addLabels(s, { site: "allow=::1,::2" });
  expect(s.live("web").routing?.routes.map(({ rules }) => rules?.allow)).toEqual([["::1", "::2"]]);
});

test("a deployment warns that it ends a user's list that a rollback has brought back", () => {
  const files = specsOf({ web: SITE }, "listens:80");
  const s = start(files);
  addLabels(s, { web: "allow=::1" });
  s.deploy(specsOf({ web: SITE }, "checked:80"));
  s.settle();
  s.rollBack(restoring(withChanges(s.stack().revisions[0] ?? expect.unreachable()).revision));
  expect(served(s)).toEqual(["web a.test ::1"]);
  expect(s.deploy(files).warnings.join()).toContain("that another command has set on a.test:");
});

test("a promotion fails after a user has rolled the canary's service back", () => {
  const s = start([service("web", "listens:80", { replicas: 2 })]);
  const promote = () => planPromotion(s.view, s.stack(), s.nowMs());
  expect(promote().services).toEqual([]);
  s.deploy([service("web", "checked:80", { replicas: 2 })], {}, { canaryTasks: 1 });
  s.run(60);
  const web = s.live("web");
  s.apply([rollbackAction(s.view, web, { version: web.version, nowMs: s.nowMs() })]);
  s.run(60);
  expect(promote).toThrow("service web was rolled back from revision 2");
});

test("a deployment does not warn of a list that a user has only widened", () => {
  const s = start(specsOf({ web: CLOSED }, "listens:80"));
  addLabels(s, { web: "allow=::1,::2" });
  expect(s.deploy(specsOf({ web: `${CLOSED},::2,::3` }, "listens:80")).warnings).toEqual([]);
});

test("a promotion fails after the rollback of a canary that repeats a converged revision", () => {
  const s = start([service("web", "listens:80", { replicas: 2 })]);
  for (const canaryTasks of [undefined, 1]) {
    s.deploy([service("web", "checked:80", { replicas: 2 })], {}, { canaryTasks });
    s.run(60);
    const web = s.live("web");
    s.apply([rollbackAction(s.view, web, { version: web.version, nowMs: s.nowMs() })]);
    s.run(60);
  }
  expect(() => planPromotion(s.view, s.stack(), s.nowMs())).toThrow("was rolled back");
});

test("a promotion can be repeated after it has converged, whatever users have done since", () => {
  const s = start([service("web", "listens:80", { replicas: 2 })]);
  s.deploy([service("web", "checked:80", { replicas: 2 })], {}, { canaryTasks: 1 });
  s.run(60);
  s.apply(planPromotion(s.view, s.stack(), s.nowMs()).actions);
  s.settle();
  const web = s.live("web");
  s.apply([rollbackAction(s.view, web, { version: web.version, nowMs: s.nowMs() })]);
  s.run(60);
  expect(planPromotion(s.view, s.stack(), s.nowMs()).actions).toEqual([]);
});

test("a rollback that narrows a list does not warn", () => {
  const s = start(specsOf({ web: CLOSED }, "listens:80"));
  s.deploy(specsOf({ web: `${CLOSED},::2` }, "checked:80"));
  s.settle();
  expect(s.rollBack().warnings).toEqual([]);
});

test("a rollback does not lock a site that another service has followed", () => {
  const s = start(specsOf({ web: SITE }, "listens:80"));
  s.deploy(specsOf({ admin: "host=b.test" }, "checked:80"));
  s.settle();
  addLabels(s, { admin: "allow=::2" });
  s.rollBack();
  expect(served(s)).toEqual(["web a.test open"]);
});

test.each(["web", "site"])(
  "during a rename, another change of %s brings back no address",
  (name) => {
    const s = start(specsOf({ web: CLOSED }, "listens:80"));
    s.deploy(specsOf({ site: CLOSED }, "slow:9999"));
    for (const added of [{ web: "allow=::2,::3" }, { site: "allow=::3" }, { [name]: "tls=off" }])
      addLabels(s, added);
    expect(s.live("web").routing?.routes.map(({ rules }) => rules?.allow)).toEqual([["::3"]]);
  },
);

test("an automatic rollback names the protections that it has undone", () => {
  const s = start(specsOf({ web: `${CLOSED},::2` }, "listens:80"));
  expect(undoneProtections(s.view, s.stack())).toEqual([]);
  s.deploy(specsOf({ web: CLOSED }, "missing"), { onFailure: "rollback" });
  s.settle();
  expect(undoneProtections(s.view, s.stack()).join()).toContain("passwords to a.test than");
});

test("a renamed service's change of a list warns of no open port", () => {
  const s = start(specsOf({ web: `${SITE} x.host=a.test x.path=/x x.allow=::1` }, "listens:80"));
  s.deploy(specsOf({ site: `${SITE} x.host=a.test x.path=/y x.allow=::1` }, "slow:9999"));
  s.run(20);
  expect(ruleWarnings(s.view, s.live("site").spec)).toEqual([]);
});

test("a rename's list applies at once after a failed deployment of it", () => {
  const s = start(specsOf({ web: `${SITE} allow=::1,::2` }, "listens:80"));
  s.deploy(specsOf({ web: CLOSED }, "missing"));
  s.settle();
  s.run(60);
  s.deploy(specsOf({ site: CLOSED }, "slow:9999"));
  addLabels(s, { site: "tls=off" });
  expect(s.live("web").routing?.routes.map(({ rules }) => rules?.allow)).toEqual([["::1"]]);
});

test("a rename's list replaces one that a user had set before", () => {
  const s = start(specsOf({ web: SITE }, "listens:80"));
  addLabels(s, { web: "allow=::1,::2" });
  s.deploy(specsOf({ site: CLOSED }, "slow:9999"));
  s.run(10);
  expect(s.live("web").routing?.routes.map(({ rules }) => rules?.allow)).toEqual([["::1"]]);
});

test("a rollback keeps the failed version's list if a user has set it again", () => {
  const s = start(specsOf({ web: SITE }, "listens:80"));
  s.deploy(specsOf({ web: CLOSED }, "missing"), { onFailure: "keep" });
  s.settle();
  s.run(60);
  addLabels(s, { web: "allow=::1" });
  s.rollBack();
  expect(served(s)).toEqual(["web a.test ::1"]);
});

test("a rollback opens the public path of a service that a user has removed", () => {
  const s = start(specsOf({ web: CLOSED, api: API }, "listens:80"));
  s.deploy(specsOf({ web: CLOSED, api: API }, "checked:80"));
  s.settle();
  s.apply([{ type: "remove", table: "service", id: s.live("api").id }]);
  s.rollBack();
  expect(served(s)).toEqual(["api a.test/api open", "web a.test ::1"]);
});

test("an automatic rollback opens a public path whose new service has failed to update", () => {
  const path = "y.host=a.test y.path=/y";
  const s = start(specsOf({ web: `${CLOSED} ${path}`, api: "host=b.test" }, "listens:80"));
  const failing = specsOf({ api: `host=b.test ${path}` }, "missing");
  s.deploy([...specsOf({ web: CLOSED }, "listens:80"), ...failing], { onFailure: "rollback" });
  s.settle();
  expect(served(s)).toEqual(["api b.test open", "web a.test ::1", "web a.test/y open"]);
});
