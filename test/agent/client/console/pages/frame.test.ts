/** Tests what all pages share: navigation, the overview, the disconnected state and the security properties. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { Browser } from "playwright-core";
import { type ClusterApi, createClusterApi } from "../../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";
import { makeNode } from "../../../api/fake-ports.ts";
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
const MARKUP = '<img src=x onerror="document.title=`taken`">';

describe.skipIf(obstacle !== undefined)(`the console's frame (${obstacle ?? "chromium"})`, () => {
  let cluster: FakeCluster;
  let shown: Console;
  let browser: Browser;
  let requestCount = 0;
  let isUnreachable = false;
  beforeAll(async () => {
    cluster = startFakeCluster();
    cluster.ports.nowMs = Date.now;
    await fillCluster(cluster);
    const real = createClusterApi({ type: "unix", path: cluster.socket });
    const observed =
      <T>(send: (...args: Parameters<ClusterApi["call"]>) => Promise<T>) =>
      async (...args: Parameters<ClusterApi["call"]>) => {
        requestCount++;
        if (isUnreachable) throw new ClusterError("unavailable", "connection refused");
        return send(...args);
      };
    const api = {
      ...real,
      call: observed((...args) => real.call(...args)),
      json: observed((...args) => real.json(...args)),
    };
    shown = await startConsole({ api, port: 0, isReadOnly: false, name: "production" });
    browser = await startBrowser();
  });
  afterEach(async () => {
    isUnreachable = false;
    for (const context of browser.contexts()) await context.close();
  });
  afterAll(async () => {
    await browser.close();
    await shown.stop();
    await cluster.stop();
  });

  test("the overview names the cluster and the user, and shows capacity and where tasks run", async () => {
    const { page, problems } = await openPage(browser, shown.link());
    expect(await page.locator("header").innerText()).toMatch(/^production\n.*root\nRole: admin$/s);
    await page.getByRole("link", { name: "Nodes 28 of 30 ready 1 down, 1 drained" }).waitFor();
    await page.getByText(/of \d+ CPUs used/).waitFor();
    await page
      .locator(".tile", { hasText: "edge-10" })
      .getByRole("link", { name: "web.1" })
      .waitFor();
    expect(await accessibilityViolations(page)).toEqual([]);
    await page.emulateMedia({ colorScheme: "dark" });
    await page.setViewportSize({ width: 360, height: 740 });
    expect(await accessibilityViolations(page)).toEqual([]);
    expect(await overflows(page)).toBe(false);
    await page.getByRole("button", { name: "Menu" }).click();
    await page.getByRole("link", { name: "Secrets" }).click();
    await page.getByRole("heading", { name: "Secrets", level: 1 }).waitFor();
    expect(await page.getByRole("link", { name: "Configs" }).count()).toBe(0);
    expect(problems).toEqual([]);
  });

  test("a dead node comes first, and its tasks are unknown", async () => {
    const id = await cluster.createService({
      Name: "ledger",
      Mode: { Replicated: { Replicas: 1 } },
    });
    cluster.addTask(id, { id: "ledger1", slot: 1, node: "node7" });
    const { page } = await openPage(browser, shown.link());
    await page.getByRole("link", { name: "ledger.1 (unknown)" }).waitFor();
    const first = page.getByRole("article").first();
    expect(await first.getByRole("heading").innerText()).toContain("edge-7");
    await first.getByRole("link", { name: "ledger" }).click();
    await page.getByRole("heading", { name: "ledger", level: 1 }).waitFor();
  });

  test("the keyboard leads from an alert to the failed task, and through the pages", async () => {
    cluster.log.splice(0, 9, "connecting", "Error: no database");
    const orders = cluster.ports.rows.serviceByName("orders")?.id ?? "";
    cluster.addTask(orders, {
      id: "orders1x3",
      slot: 1,
      node: "node12",
      state: "failed",
      agoMs: 0,
    });
    const { page, problems } = await openPage(browser, shown.link());
    await page.keyboard.press("1");
    const alert = page.getByRole("article", { name: "orders" });
    await page.getByRole("heading", { name: "Alerts", level: 1 }).waitFor();
    const details = alert.getByRole("button", { name: "Details" });
    if ((await details.getAttribute("aria-expanded")) === "false") await details.press("Enter");
    await alert.getByText("Error: no database").waitFor();
    expect(await accessibilityViolations(page)).toEqual([]);
    await alert.getByRole("link", { name: "Open failed task" }).press("Enter");
    await page.getByRole("heading", { name: "orders.", level: 1 }).waitFor();
    await page.keyboard.press("3");
    await page.getByLabel("Filter services").waitFor();
    await page.keyboard.press("/");
    await page.keyboard.type("WEB");
    await page.getByRole("link", { name: "orders" }).waitFor({ state: "detached" });
    await page.getByRole("link", { name: "web", exact: true }).waitFor();
    expect(problems).toEqual([]);
  });

  test("a wrong address has no page", async () => {
    const { page, problems } = await openPage(browser, shown.link());
    for (const address of ["nowhere", "%E0%A4", "constructor"]) {
      await visit(page, address);
      expect(await page.locator("h1").innerText()).toBe("Page not found");
    }
    expect(problems).toEqual([]);
  });

  test("nothing is shown as healthy while the cluster is unreachable", async () => {
    const { page } = await openPage(browser, shown.link());
    await page.locator(".badge.healthy").first().waitFor();
    isUnreachable = true;
    await page.getByRole("alert").getByText("connection refused").waitFor();
    expect(await page.locator("main .healthy").count()).toBe(0);
    expect(await page.title()).toContain("disconnected");
    await page.reload();
    await page.getByRole("alert").getByText("connection refused").waitFor();
    isUnreachable = false;
    await page.locator(".badge.healthy").first().waitFor();
    expect(await page.getByText("Disconnected.").count()).toBe(0);
  });

  test("a hidden tab causes no requests to the console or the cluster", async () => {
    const page = await (await browser.newContext()).newPage();
    const requests: string[] = [];
    page.on("request", (request) => void requests.push(request.url()));
    page.on("websocket", (socket) => void requests.push(socket.url()));
    await page.clock.install();
    await page.goto(shown.link());
    await page.getByText("CPUs used").waitFor();
    const setHidden = (isHidden: boolean) =>
      page.evaluate(
        `Object.defineProperty(document, "hidden", { configurable: true, value: ${isHidden} });
         document.dispatchEvent(new Event("visibilitychange"))`,
      );
    requests.length = 0;
    await page.clock.runFor(10_000);
    await waitFor("a visible page to poll", () => requests.some((url) => url.endsWith("/use")));
    await setHidden(true);
    await waitFor("the console's last request", async () => {
      const before = requestCount;
      await Bun.sleep(2_500);
      return requestCount === before;
    });
    requests.length = 0;
    await page.clock.runFor(60_000);
    expect(requests).toEqual([]);
    await setHidden(false);
    await waitFor("updates to resume", () => requests.some((url) => url.endsWith("/events")));
  });

  test("the console cannot be framed, and rejects a used link", async () => {
    const link = shown.link();
    const { page, problems } = await openPage(browser, link);
    const html = `<h1>Prizes</h1><iframe src="${link.replace(/\?.*/, "")}"></iframe>`;
    const other = Bun.serve({
      port: 0,
      hostname: "127.0.0.1",
      fetch: () => new Response(html, { headers: { "content-type": "text/html" } }),
    });
    // The same page, so the browser has the session cookie.
    await page.goto(`http://127.0.0.1:${other.port}/`);
    await waitFor("the browser to refuse", () =>
      problems.some((text) => text.includes("frame-ancestors")),
    );
    expect(await page.frames()[1]?.locator("#console").count()).toBe(0);
    await other.stop(true);
    expect((await page.goto(link))?.status()).toBe(403);
  });

  test("users' text stays text", async () => {
    const service = cluster.service(cluster.ports.rows.serviceByName("web")?.id ?? "");
    const spec = {
      ...service.spec,
      Name: MARKUP,
      Labels: { "com.docker.stack.namespace": MARKUP },
    };
    cluster.ports.put("service", { ...service, id: "markup", spec });
    cluster.addTask("markup", { id: "markup1", slot: 1, state: "failed", err: MARKUP });
    const nodeSpec = {
      Labels: { [MARKUP]: MARKUP },
      Role: "worker",
      Availability: "active",
    } as const;
    cluster.ports.put("node", makeNode("node31", MARKUP, { spec: nodeSpec }));
    cluster.log.splice(0, 9, `${MARKUP} \u001b[2J\u001b]0;taken\u0007`);
    const { page } = await openPage(browser, shown.link());
    const addresses = [
      "",
      "nodes",
      "node/node31",
      "stacks",
      "services",
      "service/markup/configuration",
      "service/markup/logs",
      "task/markup1",
    ];
    for (const address of addresses) {
      await visit(page, address);
      await page.getByText(MARKUP).first().waitFor({ state: "attached" });
      expect(await page.locator("img").count()).toBe(0);
      expect(await page.title()).not.toContain("taken");
    }
  });
});
