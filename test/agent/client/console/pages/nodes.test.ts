/** Tests the node and manager pages and the charts in a real browser. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { Browser, Page } from "playwright-core";
import { type ClusterApi, createClusterApi } from "../../../../../agent/client/api-client.ts";
import type { NodeImpact } from "../../../../../agent/client/console/messages/nodes.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import { act } from "../../../../../agent/client/console/server/act.ts";
import { OWN_LEVEL } from "../../../../../core/store/levels.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";
import { makeNode, NODE_ID } from "../../../api/fake-ports.ts";
import {
  accessibilityViolations,
  browserObstacle,
  openPage,
  overflows,
  startBrowser,
  visit,
} from "../browser.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "../fake-cluster.ts";

const obstacle = browserObstacle();
const EVIL = '<img src=x onerror="document.title=`taken`">';
const MINUTE_MS = 60_000;

describe.skipIf(obstacle !== undefined)(`node pages (${obstacle ?? "chromium"})`, () => {
  let cluster: FakeCluster;
  let api: ClusterApi;
  let shown: Console;
  let browser: Browser;
  let page: Page;
  let problems: string[];
  const requests: string[] = [];
  const setLevel = (level: number) => {
    const object = cluster.ports.rows.cluster();
    if (object) cluster.ports.put("cluster", { ...object, level });
  };
  const specOf = (id: string) => cluster.ports.rows.node(id)?.spec;
  const dialog = () => page.getByRole("dialog");
  const open = (name: string) =>
    page.locator("main").getByRole("button", { name, exact: true }).click();
  const press = (name: string) => dialog().getByRole("button", { name, exact: true }).click();
  const row = (text: string) =>
    page.getByRole("row").filter({ has: page.getByText(text, { exact: true }) });
  const cells = (text: string) => row(text).getByRole("cell").allInnerTexts();

  beforeAll(async () => {
    cluster = startFakeCluster();
    await fillCluster(cluster);
    setLevel(OWN_LEVEL);
    const create = async (Name: string, set: Record<string, unknown>) => {
      const id = await cluster.createService({
        Name,
        Mode: { Replicated: { Replicas: 1 } },
        ...set,
      });
      cluster.addTask(id, { id: `${Name}1`, slot: 1, node: "node4" });
      return id;
    };
    const volume = (Source: string) => ({ Mounts: [{ Type: "volume", Source, Target: "/data" }] });
    await create("notes", { container: volume("notes_data") });
    await create("bank", { container: volume("bank_data"), Labels: { "shoal.stateful": "true" } });
    const Placement = { Constraints: ["node.hostname==edge-4"] };
    await create("gpu", {
      template: { Placement, Resources: { Reservations: { NanoCPUs: 25e7 } } },
    });
    const etcd = await create("etcd", { Labels: { "shoal.max-unavailable": "1" } });
    cluster.addTask(etcd, { id: "etcd2", slot: 2, node: "node7" });
    // An hour of samples with a gap in the middle.
    const past = [60, 58, 56, 54, 6, 4, 2].map((minutes) => ({
      atMs: Date.now() - minutes * MINUTE_MS,
      cpus: minutes === 60 ? 2 : 0.5,
      memoryBytes: 2 ** 30,
    }));
    const { use } = cluster.ports;
    cluster.ports.use = async (query) =>
      (await use(query)).map((node) => (node.past ? { ...node, past } : node));
    api = createClusterApi({ type: "unix", path: cluster.socket });
    shown = await startConsole({ api, port: 0, isReadOnly: false });
    browser = await startBrowser();
    ({ page, problems } = await openPage(browser, shown.link()));
    page.on("request", (request) => void requests.push(request.url()));
  });
  afterAll(async () => {
    await browser.close();
    await shown.stop();
    await cluster.stop();
  });

  test("lists nodes with their usage, filters by label and groups by label", async () => {
    await visit(page, "nodes");
    await row("edge-2").getByText("75 %").waitFor();
    expect((await cells("edge-2")).join("|")).toBe(
      "edge-2|Ready|Manager|Active|192.168.77.11|20.10.24|0|75 %|25 %|No data|site=north",
    );
    expect(await cells("edge-7")).toContain("Down");
    expect(await row("Leader").count()).toBe(1);
    const links = page.getByRole("table", { name: "nodes" }).getByRole("link");
    await page.getByLabel("Filter nodes").fill("SITE=south");
    await waitFor("the filter", async () => (await links.count()) === 14);
    await page.getByLabel("Filter nodes").fill("");
    await page.getByLabel("Group by label").selectOption("site");
    await row("15 of 15 ready").getByText("No data").nth(2).waitFor();
    await row("13 of 14 ready").getByText("site=south").waitFor();
    await row("without site").getByRole("button", { name: "Show" }).click();
    await waitFor("the group", async () => (await links.count()) === 1);
  });

  test("shows a node's capacity, with the used and reserved amounts", async () => {
    await visit(page, "node/node2");
    await row("CPU").getByText("1.5 CPUs").waitFor();
    expect(await cells("CPU")).toEqual(["CPU", "2 CPUs", "1.5 CPUs", "0 CPUs"]);
    await visit(page, "node/node4");
    await row("CPU").getByText("0.25 CPUs").waitFor();
  });

  test("a dead node shows its alert, and its tasks and usage are unknown", async () => {
    await visit(page, "node/node7");
    await page.locator(".alerts").getByText("edge-7 is down").first().waitFor();
    await visit(page, "node/node7/tasks");
    await row("etcd.2").getByText("Unknown", { exact: true }).waitFor();
    await visit(page, "node/node7/metrics");
    await page.getByText("Metrics unavailable").waitFor();
    await visit(page, "node/missing");
    await page.getByRole("heading", { name: "Node not found" }).waitFor();
  });

  test("charts load on demand, show values and gaps, resize, and open the history", async () => {
    expect(requests.filter((url) => url.endsWith("plot.js"))).toEqual([]);
    await page.evaluate(`{
      window.observed = new Set();
      const { observe, disconnect } = ResizeObserver.prototype;
      ResizeObserver.prototype.observe = function (target) { observed.add(this); observe.call(this, target); };
      ResizeObserver.prototype.disconnect = function () { observed.delete(this); disconnect.call(this); };
    }`);
    await visit(page, "node/node2/metrics");
    const chart = page.locator("figure", { hasText: "of 2 CPUs" });
    await chart.getByRole("img", { name: /75 % at .*, peak 100 % at/ }).waitFor();
    await chart.locator("canvas").waitFor();
    await page.locator("figure", { hasText: "Network" }).getByText("No samples yet").waitFor();
    const width = async () => (await chart.locator(".u-over").boundingBox())?.width ?? 0;
    const wide = await width();
    await page.setViewportSize({ width: 390, height: 800 });
    await waitFor("the chart to shrink", async () => (await width()) < wide - 50);
    const hover = async (share: number) =>
      chart.locator(".u-over").hover({ position: { x: share * (await width()), y: 40 } });
    await hover(0.5);
    await chart.getByText("no data").waitFor();
    await hover(0.07);
    await chart.getByText("25 %").waitFor();
    expect(await page.evaluate<number>("observed.size")).toBe(4);
    await page.mouse.down();
    await page.mouse.up();
    await page.getByRole("heading", { name: /^Showing .*, 5\d min ago$/ }).waitFor();
    expect(await page.evaluate<number>("observed.size")).toBe(0);
    await open("Back to now");
    await page.setViewportSize({ width: 1280, height: 800 });
    expect(problems).toEqual([]);
  });

  test("warns before a drain, and then pauses and activates the node", async () => {
    await visit(page, "node/node4");
    await open("Drain");
    const warning = (title: string, item: string) =>
      dialog().locator(".notice", { hasText: title }).getByText(item).waitFor();
    await warning("without the data in their local volumes", "notes (notes_data)");
    await warning("pinned to this node", "bank (bank_data)");
    await warning("will be interrupted", "gpu");
    await warning("cannot be replaced", "gpu.1 will not run on another node");
    await warning("shoal.max-unavailable", "etcd");
    expect(specOf("node4")?.Availability).toBe("active");
    await press("Drain");
    await open("Pause");
    await waitFor("the drain", () => specOf("node4")?.Availability === "drain");
    await press("Pause");
    await page.getByText("Paused", { exact: true }).waitFor();
    await open("Activate");
    await press("Activate");
    await waitFor("the activation", () => specOf("node4")?.Availability === "active");
    expect(specOf("node4")?.Labels).toEqual({ site: "north" });
  });

  test("finds the data on a node that is up or down, and says if an older cluster cannot", async () => {
    const impact = () =>
      page.evaluate<NodeImpact>(`fetch("nodes/node4/impact").then((response) => response.json())`);
    const slots = async () => (await impact()).slotsWithData.map((text) => text.split(" ")[0]);
    expect(await slots()).toContain("notes.1");
    const node = cluster.ports.rows.node("node4");
    if (!node) throw new Error("node4 is missing");
    cluster.ports.put("node", { ...node, status: { ...node.status, state: "down" } });
    expect(await slots()).toContain("notes.1");
    cluster.ports.put("node", node);
    setLevel(2);
    await open("Drain");
    await dialog().getByText("Not checked: whether other nodes can run the tasks").waitFor();
    expect(await dialog().getByRole("button", { name: "Drain" }).isEnabled()).toBe(true);
    await press("Cancel");
    setLevel(OWN_LEVEL);
  });

  test("states the quorum before a promotion or demotion", async () => {
    await visit(page, `node/${NODE_ID}`);
    await open("Demote");
    await dialog().getByText("2 managers, and will lose its quorum if one fails").waitFor();
    await dialog().getByText("The console is connected to this node").waitFor();
    await press("Cancel");
    await visit(page, "node/node12");
    await open("Promote");
    await dialog().getByText("4 managers, of which 1 can fail").waitFor();
    expect(specOf("node12")?.Role).toBe("worker");
    await press("Promote");
    await waitFor("the promotion", () => specOf("node12")?.Role === "manager");
  });

  test("edits labels without overwriting a concurrent change", async () => {
    await visit(page, "node/node5");
    await open("Edit labels");
    await dialog().getByLabel("Value of site").fill("west");
    const edit = { do: "node-labels", node: "node5", before: { site: "south" } };
    await act(api, { ...edit, labels: { site: "south", rack: "1" } });
    const stale = await act(api, { ...edit, labels: {} }).catch(String);
    expect(stale).toContain("someone else changed them");
    await press("Load current labels");
    await dialog().getByLabel("Value of rack").fill(EVIL);
    await press("Remove site");
    await press("Add label");
    await dialog().getByLabel("Name of label 2").fill("shoal.down-after");
    await dialog().getByLabel("Value of shoal.down-after").fill("soon");
    await press("Save");
    await dialog().getByRole("alert").getByText('"soon" is not a duration').waitFor();
    await dialog().getByLabel("Value of shoal.down-after").fill("5m");
    await press("Save");
    await page.locator("main").getByText(`rack=${EVIL}`).waitFor();
    expect(specOf("node5")?.Labels).toEqual({ rack: EVIL, "shoal.down-after": "5m" });
    expect(await page.locator("img").count()).toBe(0);
  });

  test("removes a node after its name is typed, and shows the cluster's refusal", async () => {
    await visit(page, "node/node20");
    await open("Remove");
    expect(await dialog().getByRole("button", { name: "Remove" }).isDisabled()).toBe(true);
    await dialog().getByLabel("Type edge-20 to confirm").fill("edge-20");
    await press("Remove");
    await dialog().getByRole("alert").getByText("is not down and can't be removed").waitFor();
    expect(specOf("node20")).toBeDefined();
    await dialog().getByLabel("Force the removal").check();
    await press("Remove");
    await page.getByRole("heading", { name: "Nodes" }).waitFor();
    expect(specOf("node20")).toBeUndefined();
  });

  test("shows each manager's status and the tolerated failures", async () => {
    await visit(page, "managers");
    const tolerated = page.locator(".facts > div", { hasText: "Tolerated failures" });
    await tolerated.getByText("1 manager").waitFor();
    await row("Leader").getByText("37 GiB").waitFor();
    await row("edge-2").getByText("Disk low").waitFor();
    await row("edge-3").getByText("older shoal version").waitFor();
    await page.getByText("None recorded").waitFor();
    const { raft } = cluster.ports;
    raft.members = raft.members.map((each) => ({ ...each, isReachable: each.nodeId !== "node3" }));
    await row("edge-3").getByText("Unreachable").waitFor();
    await tolerated.getByText("0 managers").waitFor();
  });

  test("the pages are accessible, and fit a phone", async () => {
    cluster.ports.put("node", makeNode("node31", EVIL));
    await page.setViewportSize({ width: 390, height: 800 });
    for (const at of ["nodes", "node/node31", "node/node2/metrics", "managers"]) {
      await visit(page, at);
      expect([at, await overflows(page), await accessibilityViolations(page)]).toEqual([
        at,
        false,
        [],
      ]);
    }
    expect(await page.title()).not.toContain("taken");
  });

  test.each([
    { name: "an operator", access: "run" },
    { name: "a stack-scoped deployer", access: "steer", stacks: ["shop"] },
  ])("$name gets no node actions", async (caller) => {
    const call: ClusterApi["call"] = async (path, options) =>
      path === "/shoal/v1/access" ? Response.json(caller) : api.call(path, options);
    const limited = await startConsole({ api: { ...api, call }, port: 0, isReadOnly: false });
    try {
      await page.goto(limited.link());
      await visit(page, "node/node4");
      await page.getByRole("heading", { name: "edge-4" }).waitFor();
      expect(await page.locator(".page-head button").count()).toBe(0);
    } finally {
      await limited.stop();
    }
  });
});
