/** Tests the event tables, the timeline and the history views in a real browser. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { Browser, Page } from "playwright-core";
import { createClusterApi } from "../../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";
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
const ZONE = "Asia/Kolkata";

describe.skipIf(obstacle !== undefined)(`event pages (${obstacle ?? "chromium"})`, () => {
  let cluster: FakeCluster;
  let shown: Console;
  let browser: Browser;
  let page: Page;
  const row = (text: string) => page.getByRole("row").filter({ hasText: text });
  const rowCount = (count: number) =>
    waitFor(`${count} rows`, async () => (await page.locator("tbody tr").count()) === count);
  const press = (name: string) => page.getByRole("button", { name, exact: true }).click();
  const since = async (text: string) => {
    await page.getByLabel("Since").fill(text);
    await page.keyboard.press("Enter");
  };

  beforeAll(async () => {
    cluster = startFakeCluster();
    await fillCluster(cluster);
    const api = createClusterApi({ type: "unix", path: cluster.socket });
    shown = await startConsole({ api, port: 0, isReadOnly: false });
    browser = await startBrowser();
    ({ page } = await openPage(browser, shown.link(), { timezoneId: ZONE }));
  });
  afterAll(async () => {
    await browser.close();
    await shown.stop();
    await cluster.stop();
  });

  test("lists events newest first, in local time, with links and users", async () => {
    await visit(page, "events");
    await rowCount(5);
    expect(await page.locator("tbody tr").first().innerText()).toContain("non-zero exit");
    const change = row("nginx:1.26 → nginx:1.27");
    expect((await change.getByRole("cell").allInnerTexts()).at(-1)).toBe("alice");
    const [iso, text] = await change
      .locator("time")
      .evaluate((time) => [time.getAttribute("datetime"), time.textContent]);
    expect(text).toEndWith(
      new Date(iso).toLocaleTimeString("en-GB", { timeZone: ZONE, timeStyle: "short" }),
    );
    expect(await row("ready → down").getByRole("link").getAttribute("href")).toBe("#node/node7");
  });

  test("filters by text, type, time and changes, and explains an invalid time", async () => {
    await page.getByLabel("Filter events").fill("ALICE");
    await rowCount(1);
    await page.getByLabel("Filter events").fill("");
    await page.getByLabel("Type").selectOption("task");
    await rowCount(2);
    await page.getByLabel("Type").selectOption("");
    await page.getByLabel("Changes only").check();
    await row("ready → down").waitFor({ state: "detached" });
    await rowCount(2);
    await page.getByLabel("Changes only").uncheck();
    await since("soon");
    await page.getByText('Invalid value "soon" for since').waitFor();
    await rowCount(0);
    const local = new Date(Date.now() - 1_800_000).toLocaleString("sv", { timeZone: ZONE });
    await since(local);
    await rowCount(4);
  });

  test("a task's events exclude other tasks and other nodes", async () => {
    await visit(page, "task/webtask2/events");
    await row("failed: task: non-zero exit (1)").waitFor();
    expect(await row("state ready → down").count()).toBe(0);
    await visit(page, "task/webtask1/events");
    await page.getByRole("heading", { name: "web.1" }).waitFor();
    await row("2 tasks moved to edge-4, edge-5").waitFor();
    expect(await row("failed: task: non-zero exit (1)").count()).toBe(0);
  });

  test("shows nodes and services at a selected time, and restores an image", async () => {
    await visit(page, "events");
    await rowCount(5);
    const slider = page.getByRole("slider", { name: "Time" });
    expect(await slider.inputValue()).toBe("240");
    // Ten minutes ago, before web's image changed and edge-7 went down.
    await slider.fill("220");
    await page.getByRole("heading", { name: /^Showing .*, 1\d min ago$/ }).waitFor();
    await rowCount(1);
    await page.setViewportSize({ width: 390, height: 800 });
    expect([await overflows(page), await accessibilityViolations(page)]).toEqual([false, []]);
    await visit(page, "nodes");
    await row("now down").getByText("Ready", { exact: true }).waitFor();
    await visit(page, "node/node7");
    await page.getByText("ready (now down)").waitFor();
    await row("state ready → down").waitFor();
    await visit(page, "stack/shop");
    await row("now nginx:1.27").waitFor();
    await visit(page, "services");
    await row("now nginx:1.27").getByRole("link", { name: "web" }).click();
    await page.getByText("nginx:1.26 (now nginx:1.27)").waitFor();
    expect([await overflows(page), await accessibilityViolations(page)]).toEqual([false, []]);
    await press("Restore image");
    await page.getByRole("dialog").getByRole("button", { name: "Restore image" }).click();
    await slider.waitFor({ state: "detached" });
    const { spec } = cluster.service(cluster.ports.rows.serviceByName("web")?.id ?? "");
    expect(spec.TaskTemplate.ContainerSpec.Image).toBe("nginx:1.26");
  });

  test("says when the event log does not reach back to the selected time", async () => {
    await visit(page, "events");
    await page.getByLabel("Time range").selectOption("7 days");
    await page.getByRole("slider", { name: "Time" }).fill("100");
    await page.getByText("No events in this period").waitFor();
    await visit(page, "nodes");
    await page.getByText("This manager's event log begins at").waitFor();
    await waitFor(
      "the slider",
      async () => (await page.getByRole("slider").inputValue()) === "100",
    );
    await press("Back to now");
    await page.getByRole("columnheader", { name: "Tasks" }).waitFor();
  });

  test("offers the revision that a stack had before the listed changes", async () => {
    const deploy = (image: string) =>
      cluster.call("PUT", "/shoal/v1/stacks/blog", {
        Files: [{ Name: "compose.yaml", Text: `services: { page: { image: "${image}" } }` }],
        ResolveImage: "never",
      });
    await deploy("page:1");
    // The fake clock advances by 1 ms for each change, so this time is between the two revisions.
    const startMs = cluster.ports.nowMs() - 0.5;
    await deploy("page:2");
    // An event is logged a moment after the time of its revision.
    const atMs = cluster.ports.nowMs() + 50;
    cluster.ports.readEventLog = async () => [
      { atMs, type: "stack", id: "blog", name: "blog", text: "revision 2" },
    ];
    await visit(page, "events");
    await page.getByLabel("Changes only").check();
    await since(String(startMs / 1_000));
    const stacks = page.getByRole("table", { name: "changed stacks" });
    await stacks.getByText("Revision 1", { exact: true }).waitFor();
    await stacks.getByRole("button", { name: /Roll back/ }).waitFor();
  });
});
