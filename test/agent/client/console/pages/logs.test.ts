/** Tests the log viewer in Chromium. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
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
import { type FakeCluster, startFakeCluster } from "../fake-cluster.ts";
import { type LiveLog, useLiveLog } from "../live-log.ts";
import { type Relay, startRelay } from "../relay.ts";

describe.skipIf(browserObstacle() !== undefined)("the log viewer", () => {
  let cluster: FakeCluster;
  let relay: Relay;
  let log: LiveLog;
  let shown: Console;
  let browser: Browser;
  let page: Page;
  let problems: string[];
  beforeAll(async () => {
    cluster = startFakeCluster();
    relay = startRelay(cluster.socket);
    log = useLiveLog(cluster);
    const api = createClusterApi({ type: "unix", path: relay.socket });
    shown = await startConsole({ api, port: 0, isReadOnly: true });
    browser = await startBrowser();
    ({ page, problems } = await openPage(browser, shown.link(), { timezoneId: "Asia/Tokyo" }));
  });
  afterEach(() => expect(problems.filter((text) => !/status of 50[0-9]/.test(text))).toEqual([]));
  afterAll(async () => {
    await browser.close();
    await shown.stop();
    relay.stop();
    await cluster.stop();
  });

  /** Opens the log of a new service, whose tasks have the IDs NAME1 and NAME2. */
  async function openLog(name: string): Promise<void> {
    const id = await cluster.createService({ Name: name });
    for (const slot of [1, 2]) cluster.addTask(id, { id: `${name}${slot}`, slot });
    await visit(page, `service/${id}/logs`);
    await page.locator(".log").getByText("Live").waitFor();
  }
  const lines = () => page.getByRole("log").locator("> div").allTextContents();
  const endsWith = (text: string) =>
    waitFor(`the line "${text}"`, async () => (await lines()).at(-1)?.endsWith(text));
  const distanceFromEnd = () =>
    page.evaluate<number>(
      `(({ scrollHeight, scrollTop, clientHeight }) => scrollHeight - scrollTop - clientHeight)(document.querySelector(".log-lines"))`,
    );

  test("a stack's page follows the logs of all its services", async () => {
    for (const Name of ["mall_web", "mall_db"]) {
      const id = await cluster.createService({
        Name,
        Labels: { "com.docker.stack.namespace": "mall" },
      });
      cluster.addTask(id, { id: Name.slice(5), slot: 1 });
    }
    log.write("db", "ready", 0);
    await visit(page, "stack/mall/logs");
    await endsWith("ready");
    log.write("web", "GET /", 1);
    await endsWith("GET /");
    expect((await lines()).map((it) => it.split(" ")[2])).toEqual([
      "mall_db.1.db",
      "mall_web.1.web",
    ]);
  });

  test("sorts by local time, searches, filters by task and downloads", async () => {
    log.write("shop1", "FATAL: <b>no</b> (db)", 1_000);
    log.write("shop1", "done", 3_000);
    log.write("shop2", "not fatal", 2_000);
    await openLog("shop");
    await endsWith("done");
    expect(await lines()).toEqual([
      "2026-12-23 21:00:01.000 shop.1.shop1 FATAL: <b>no</b> (db)",
      "2026-12-23 21:00:02.000 shop.2.shop2 not fatal",
      "2026-12-23 21:00:03.000 shop.1.shop1 done",
    ]);
    await page.getByText("Local time (Asia/Tokyo)").waitFor();

    await page.getByLabel("Search the log").fill("Fatal");
    await page.getByText("2 of 3 lines").waitFor();
    expect(await page.locator("mark").allTextContents()).toEqual(["FATAL", "fatal"]);
    expect(await accessibilityViolations(page)).toEqual([]);
    await page.getByRole("combobox", { name: "Task" }).selectOption("shop2");
    await page.getByText("1 of 3 lines").waitFor();
    const saved = page.waitForEvent("download");
    await page.getByRole("button", { name: "Download" }).click();
    expect((await saved).suggestedFilename()).toBe("shop.log");
    expect(await Bun.file(await (await saved).path()).text()).toBe(
      "2026-12-23T21:00:02.000+09:00 shop.2.shop2 not fatal\n",
    );
    await page.getByLabel("Search the log").fill("(d");
    await page.getByText("No matching lines").waitFor();
  });

  test("reconnects with a notice, and catches up after the tab was hidden", async () => {
    const setHidden = (isHidden: boolean) =>
      page.evaluate(`Object.defineProperty(document, "hidden", { configurable: true, value: ${isHidden} });
        document.dispatchEvent(new Event("visibilitychange"))`);
    log.write("api1", "before");
    await openLog("api");
    await endsWith("before");
    relay.set("down");
    await page.getByText("Reconnecting to the log").waitFor();
    await page.locator(".disconnected").waitFor();
    await endsWith("before");
    log.write("api2", "during");
    relay.set("up");
    await endsWith("during");
    await page.getByText("Reconnecting to the log").waitFor({ state: "detached" });
    await page.getByText("Disconnected").first().waitFor({ state: "detached" });

    await setHidden(true);
    await waitFor("the streams to close", () => log.openStreams() === 0);
    log.write("api1", "hidden");
    await setHidden(false);
    await endsWith("hidden");
    expect((await lines()).map((line) => line.split(" ").at(-1))).toEqual([
      "before",
      "during",
      "hidden",
    ]);
  });

  test("pauses while the user reads further up, and keeps a bounded number of lines", async () => {
    for (let number = 1; number <= 100; number++) log.write("busy1", `line ${number}`);
    await openLog("busy");
    await endsWith("line 100");
    expect(await distanceFromEnd()).toBeLessThan(2);
    await page.getByRole("log").hover();
    await page.mouse.wheel(0, -300);
    await page.getByText("Paused").waitFor();
    for (let number = 101; number <= 5_200; number++) log.write("busy1", `line ${number}`);
    log.write("busy2", "long ".repeat(100));
    await page.getByText("older lines were dropped").waitFor();
    expect(await lines()).toHaveLength(100);
    await page.getByRole("button", { name: "Show new lines" }).click();
    await page.locator(".log-lines > :last-child", { hasText: "long" }).waitFor();
    expect(await page.locator(".log-lines > div").count()).toBe(5_000);
    expect(await distanceFromEnd()).toBeLessThan(2);

    await page.getByLabel("Search the log").fill("long");
    await page.setViewportSize({ width: 390, height: 800 });
    const isWide = () =>
      page.evaluate(
        `((box) => box.scrollWidth > box.clientWidth)(document.querySelector(".log-lines"))`,
      );
    expect(await isWide()).toBe(false);
    await page.getByLabel("Wrap").uncheck();
    expect([await isWide(), await overflows(page)]).toEqual([true, false]);
  });

  test("seven tabs with open logs leave connections for other requests", async () => {
    log.write("wall1", "everywhere");
    await openLog("wall");
    // Tabs that a page opens share its process, which keeps this test cheap.
    await page.evaluate("for (let tabs = 1; tabs < 7; tabs++) window.open(location.href); 0");
    await waitFor("seven logs", () => log.openStreams() === 7);
    expect(await page.evaluate(`fetch("managers").then(({ ok }) => ok)`)).toBe(true);
  });
});
