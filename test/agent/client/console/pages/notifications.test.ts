/** Tests destinations and silences in the console, with a webhook receiver on loopback. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { Browser } from "playwright-core";
import { createClusterApi } from "../../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import { type SilenceInfo, SILENCES_PATH } from "../../../../../agent/specs/notifications.ts";
import {
  accessibilityViolations,
  browserObstacle,
  openPage,
  startBrowser,
  visit,
} from "../browser.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "../fake-cluster.ts";

const obstacle = browserObstacle();

describe.skipIf(obstacle !== undefined)(
  `the notifications page (${obstacle ?? "chromium"})`,
  () => {
    let cluster: FakeCluster;
    let shown: Console;
    let browser: Browser;
    beforeAll(async () => {
      cluster = startFakeCluster();
      await fillCluster(cluster);
      const api = createClusterApi({ type: "unix", path: cluster.socket });
      shown = await startConsole({ api, port: 0, isReadOnly: false });
      browser = await startBrowser();
    });
    afterAll(async () => {
      await browser.close();
      await shown.stop();
      await cluster.stop();
    });

    test("adds, tests and removes a destination, and never shows its URL again", async () => {
      const received: string[] = [];
      let status = 500;
      using receiver = Bun.serve({
        hostname: "127.0.0.1",
        port: 0,
        fetch: (request) => {
          received.push(`${new URL(request.url).pathname} ${request.headers.get("authorization")}`);
          return new Response("", { status });
        },
      });
      const { page } = await openPage(browser, shown.link());
      const dialog = page.getByRole("dialog");
      const add = async (path: string) => {
        await page.getByRole("button", { name: "Add destination" }).click();
        await dialog.getByLabel("Name").fill("ops");
        await dialog.getByLabel("URL").fill(`http://127.0.0.1:${receiver.port}${path}`);
        await dialog.getByLabel("Bearer token").fill("hush");
        await page.keyboard.press("Enter");
      };
      await visit(page, "notifications");
      await add("/private-hook");
      await page.getByRole("cell", { name: "ops" }).waitFor();
      expect(await page.content()).not.toMatch(/private-hook|hush/);

      await add("/other");
      await dialog.getByText('Destination "ops" already exists').waitFor();
      expect(await accessibilityViolations(page)).toEqual([]);
      await page.keyboard.press("Escape");

      await page.getByRole("button", { name: "Test", exact: true }).click();
      await dialog.getByRole("button", { name: "Test" }).click();
      await dialog.getByText(/could not deliver the test.*500/).waitFor();
      status = 200;
      await dialog.getByRole("button", { name: "Test" }).click();
      await page.getByText("ops accepted the test").waitFor();
      expect(received).toEqual(["/private-hook Bearer hush", "/private-hook Bearer hush"]);

      await page.getByRole("button", { name: "Remove" }).click();
      await dialog.getByRole("button", { name: "Remove" }).click();
      await page.getByText("No destinations").waitFor();
      await page.context().close();
    });

    test("silences an alert, which stays visible, and ends the silence", async () => {
      const { page, problems } = await openPage(browser, shown.link());
      const dialog = page.getByRole("dialog");
      await visit(page, "alerts");
      const alert = page.getByRole("article", { name: "edge-7" });
      await alert.getByRole("button", { name: "Silence" }).click();
      await dialog.getByLabel("Applies to").selectOption("All alerts of node edge-7");
      await dialog.getByLabel("Duration").selectOption("4 hours");
      await dialog.getByLabel("Comment").fill("new disk");
      await dialog.getByRole("button", { name: "Silence" }).click();
      await alert.getByText("Silenced until").waitFor();
      const [silence] = (await cluster.call("GET", SILENCES_PATH)).body as SilenceInfo[];
      expect(silence && (silence.endsAtMs - silence.createdAtMs) / 3_600_000).toBeCloseTo(4);

      await visit(page, "notifications");
      await page
        .getByRole("row", { name: /node edge-7 .*new disk/ })
        .getByRole("button", { name: "End" })
        .click();
      await dialog.getByRole("button", { name: "End" }).click();
      await page.getByText("No silences").waitFor();
      expect(problems).toEqual([]);
      await page.context().close();
    });
  },
);
