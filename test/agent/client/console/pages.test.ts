/** Tests the console's pages in a real browser, in the light and dark colour schemes. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Browser, BrowserContextOptions, Page } from "playwright-core";
import { startApiProxy } from "../../../../agent/api/proxy/listener.ts";
import { type ClusterApi, createClusterApi } from "../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../agent/client/console/serve.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { browserObstacle, openPage, startBrowser } from "./browser.ts";
import { startFakeExec } from "./fake-exec.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "./fake-cluster.ts";

const obstacle = browserObstacle();
const PAGES = [
  "",
  "hosts",
  "host/node12",
  "services",
  "stack/shop",
  "task/webtask2",
  "managers",
  "events",
  "network",
  "deploy",
];
/**
 * Browser script that returns the background's lightness (0 to 1) and the texts whose contrast ratio is below 4.5 (WCAG
 * 2.2 §1.4.3).
 */
const READ_COLOURS = `(() => {
  const pen = document.createElement("canvas").getContext("2d", { willReadFrequently: true });
  const partsOf = (colour) => {
    pen.clearRect(0, 0, 1, 1);
    pen.fillStyle = colour;
    pen.fillRect(0, 0, 1, 1);
    return [...pen.getImageData(0, 0, 1, 1).data];
  };
  const lightOf = (colour) => {
    const [red, green, blue] = partsOf(colour).map((part) => {
      const share = part / 255;
      return share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4;
    });
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const groundOf = (element) => {
    const { backgroundColor } = getComputedStyle(element);
    return partsOf(backgroundColor)[3] > 0 ? backgroundColor : groundOf(element.parentElement);
  };
  const faint = [...document.body.querySelectorAll("*")].flatMap((element) => {
    const text = [...element.childNodes].filter(({ nodeType }) => nodeType === 3).map(({ data }) => data).join("").trim();
    if (text === "" || !element.checkVisibility()) return [];
    const [one, other] = [lightOf(getComputedStyle(element).color), lightOf(groundOf(element))].sort((a, b) => a - b);
    const contrast = (other + 0.05) / (one + 0.05);
    return contrast < 4.5 ? [text + ": " + contrast.toFixed(1)] : [];
  });
  return { ground: lightOf(groundOf(document.body)), faint };
})()`;

describe.skipIf(obstacle !== undefined)(`pages (${obstacle ?? "chromium"})`, () => {
  let cluster: FakeCluster;
  let api: ClusterApi;
  let shown: Console;
  let browser: Browser;
  beforeAll(async () => {
    cluster = startFakeCluster();
    await fillCluster(cluster);
    api = createClusterApi({ type: "unix", path: cluster.socket });
    shown = await startConsole({ api, port: 0, isReadOnly: false });
    browser = await startBrowser();
  });
  afterAll(async () => {
    await browser.close();
    await shown.stop();
    await cluster.stop();
  });
  const openAt = async (at: string, options?: BrowserContextOptions): Promise<Page> => {
    const { page } = await openPage(browser, shown.link(), options);
    await goTo(page, at);
    return page;
  };
  const goTo = (page: Page, at: string) => page.evaluate(`location.hash = ${JSON.stringify(at)}`);

  test("drains and promotes a host after confirmation", async () => {
    const page = await openAt("host/node12");
    const specOf = () => cluster.ports.rows.node("node12")?.spec;
    await page.getByRole("button", { name: "Drain" }).click();
    await page.getByText("1 task will move to other hosts.").waitFor();
    expect(specOf()?.Availability).toBe("active");
    await page.getByRole("button", { name: "Drain" }).click();
    await page.getByRole("button", { name: "Activate" }).click();
    expect(specOf()?.Availability).toBe("drain");
    await page.getByText("New tasks can be scheduled on this host.").waitFor();
    await page.getByRole("button", { name: "Activate" }).click();
    await page.getByRole("button", { name: "Drain" }).waitFor();
    expect(specOf()?.Availability).toBe("active");

    await page.getByRole("button", { name: "Promote to manager" }).click();
    await page.getByText("The node gets a Raft vote and a copy of the cluster's state.").waitFor();
    expect(specOf()?.Role).toBe("worker");
    await page.getByRole("button", { name: "Promote to manager" }).click();
    await waitFor("the role", () => specOf()?.Role === "manager");
  });

  test("hosts are grouped by a label", async () => {
    const page = await openAt("hosts");
    await page.getByLabel("Grouped by").selectOption("site");
    await page.getByRole("heading", { name: "without site" }).waitFor();
    const groups = await page.locator("section > div").all();
    const texts = groups.map(async (group) => [
      await group.getByRole("heading").innerText(),
      await group.getByRole("link").count(),
    ]);
    expect(await Promise.all(texts)).toEqual([
      ["north", 15],
      ["south", 14],
      ["without site", 1],
    ]);
  });

  test("searches a log", async () => {
    cluster.log.splice(0, 9, "order 17 came", "order 18 came", "order 17 is paid");
    const page = await openAt("task/webtask1");
    const log = page.getByLabel("Log", { exact: true });
    await log.getByText("order 18").waitFor();
    await page.getByLabel("Search the log").fill("order 17");
    await log.getByText("order 18").waitFor({ state: "detached" });
    expect(await log.getByText("order 17").count()).toBe(2);
    await page.getByLabel("Search the log").fill("order 19");
    await log.getByText("No matching lines").waitFor();
  });

  test("a task's page shows only events that concern the task", async () => {
    const page = await openAt("task/webtask2");
    await page.getByText("failed: task: non-zero exit (1)").waitFor();
    await page.getByText("Image nginx:1.26 → nginx:1.27").waitFor();
    expect(await page.getByText("state ready → down").count()).toBe(0);
    await goTo(page, "task/webtask1");
    await page.getByRole("heading", { name: "web.1" }).waitFor();
    await page.getByText("Image nginx:1.26 → nginx:1.27").waitFor();
    await page.getByText("2 tasks moved to edge-4, edge-5: edge-7 is down").waitFor();
    expect(await page.getByText("failed: task: non-zero exit (1)").count()).toBe(0);
  });

  test("a shell accepts input and shows its exit code", async () => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-pages-"));
    const socketPath = join(dir, "docker.sock");
    const engineSocket = join(dir, "exec.sock");
    const exec = await startFakeExec(engineSocket);
    const front = await startApiProxy({
      socketPath,
      innerSocketPath: cluster.socket,
      engineSocket,
    });
    const whole = await startConsole({
      api: createClusterApi({ type: "unix", path: socketPath }),
      port: 0,
      isReadOnly: false,
    });
    const { page, problems } = await openPage(browser, whole.link());
    await goTo(page, "task/webtask1");
    await page.getByRole("button", { name: "Open a shell" }).click();
    await page.locator(".xterm").getByText("welcome").first().waitFor();
    await page.keyboard.type("exit 4\n");
    await page.getByText("The shell exited with code 4").waitFor();
    expect(exec.sizes[0]).toMatch(/^h=\d+&w=\d+$/);
    expect(problems).toEqual([]);
    await page.close();
    await whole.stop();
    await front.close();
    exec.server.close();
    rmSync(dir, { recursive: true });
  });

  test("shows an update batch by batch, with the error of a failed batch", async () => {
    const id = await cluster.createService({
      Name: "cart",
      container: { Image: "cart:2" },
      Mode: { Replicated: { Replicas: 5 } },
    });
    const service = cluster.service(id);
    const startedAtMs = Date.now() - 60_000;
    cluster.ports.put("service", {
      ...service,
      updateStatus: { state: "updating", startedAtMs, message: "update in progress" },
    });
    const add = (slot: number, createdAtMs: number, wish: object, of = service.specVersion) => {
      const taskId = `cart${slot}at${createdAtMs}`;
      cluster.addTask(id, { id: taskId, slot, ...wish });
      const task = cluster.ports.rows.task(taskId);
      if (task) cluster.ports.put("task", { ...task, createdAtMs, specVersion: of });
    };
    const failed = { state: "failed", err: "no database" };
    add(1, startedAtMs, {});
    add(2, startedAtMs, failed);
    add(2, startedAtMs + 9_000, {});
    add(3, startedAtMs + 20_000, failed);
    add(4, startedAtMs + 20_000, { state: "preparing" });
    add(5, startedAtMs - 90_000, {}, 0);
    const page = await openAt(`service/${id}`);
    const batches = page.locator(".batches > li");
    await batches.nth(1).waitFor();
    const texts = (await batches.allInnerTexts()).map((text) => text.split("\n").slice(1));
    expect(texts.map((lines) => lines.map((line) => line.trim()))).toEqual([
      ["cart.3 failed: no database", "cart.4 preparing"],
      ["cart.1 running", "cart.2 running; the previous task stopped: no database"],
    ]);
  });

  test.each(["light", "dark"] as const)(
    "text has enough contrast in the %s scheme",
    async (colorScheme) => {
      const page = await openAt("", { colorScheme });
      for (const at of PAGES) {
        await goTo(page, at);
        await page.waitForFunction("document.querySelector('h1')");
        const { ground, faint } = await page.evaluate<{ ground: number; faint: string[] }>(
          READ_COLOURS,
        );
        expect(ground > 0.5).toBe(colorScheme === "light");
        expect({ at, faint }).toEqual({ at, faint: [] });
      }
    },
  );

  test("a hidden tab causes no requests to the console or the cluster", async () => {
    let asked = 0;
    const counted: ClusterApi = {
      ...api,
      call: (...args) => {
        asked++;
        return api.call(...args);
      },
      json: (...args) => {
        asked++;
        return api.json(...args);
      },
    };
    const alone = await startConsole({ api: counted, port: 0, isReadOnly: false });
    const page = await (await browser.newContext()).newPage();
    const requests: string[] = [];
    page.on("request", (request) => void requests.push(request.url()));
    await page.clock.install();
    await page.goto(alone.link());
    await goTo(page, "host/node12");
    await page.getByText("Resource usage").waitFor();
    const turn = (isHidden: boolean) =>
      page.evaluate(
        `Object.defineProperty(document, "hidden", { configurable: true, value: ${isHidden} });
         document.dispatchEvent(new Event("visibilitychange"))`,
      );
    const periodic = () => requests.filter((url) => /use\/|journal/.test(url)).length;
    const before = periodic();
    await page.clock.runFor(10_000);
    await waitFor("what a page that is seen asks again", () => periodic() > before);
    await turn(true);
    await waitFor("the console's last question", async () => {
      const last = asked;
      await Bun.sleep(2_500);
      return asked === last;
    });
    requests.length = 0;
    await page.clock.runFor(60_000);
    expect(requests).toEqual([]);
    await turn(false);
    await waitFor("the next ones", () => requests.some((url) => url.endsWith("/events")));
    await page.close();
    await alone.stop();
  });
});
