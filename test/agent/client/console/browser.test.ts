/** Tests the console in a real browser against an in-memory cluster. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { Browser } from "playwright-core";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../agent/client/console/serve.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { makeNode } from "../../api/fake-ports.ts";
import { browserObstacle, openPage, startBrowser } from "./browser.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "./fake-cluster.ts";

const obstacle = browserObstacle();
const EVIL = '<img src=x onerror="document.title=`taken`">';

describe.skipIf(obstacle !== undefined)(
  `the console in a browser (${obstacle ?? "chromium"})`,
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

    test("navigates from an alert to the failed task's log with the keyboard", async () => {
      cluster.log.splice(0, 9, "connecting", "Error: no database");
      const { page, problems } = await openPage(browser, shown.link());
      const first = page.locator(".needs > li").first();
      expect(await first.locator(".head").innerText()).toContain("orders is not running");
      await first.getByText("Error: no database").waitFor();
      await first.getByRole("link", { name: "Failed task" }).focus();
      await page.keyboard.press("Enter");
      await page.getByRole("heading", { name: "orders." }).waitFor();
      await page.keyboard.press("2");
      await page.getByRole("link", { name: "edge-7: down, 0 tasks" }).waitFor();
      await page.keyboard.press("3");
      await page.getByLabel("Search services").waitFor();
      await page.keyboard.press("/");
      await page.keyboard.type("web");
      await page.getByRole("link", { name: "orders" }).waitFor({ state: "detached" });
      expect(problems).toEqual([]);
    });

    test("scales a service after confirmation, and rolls it back", async () => {
      const { page } = await openPage(browser, shown.link());
      await page.keyboard.press("3");
      await page.getByRole("link", { name: "web" }).click();
      await page.getByLabel("Tasks").fill("8");
      await page.getByRole("button", { name: "Scale" }).click();
      await page.getByText("Scale from 6 to 8 tasks?").waitFor();
      expect(cluster.ports.rows.serviceByName("web")?.spec.Mode.Replicated?.Replicas).toBe(6);
      await page.getByRole("button", { name: "Scale" }).click();
      await page.getByText("6 of 8").first().waitFor();
      await page.getByRole("button", { name: "Roll back" }).click();
      await page.getByRole("button", { name: "Roll back" }).click();
      await page.getByText("6 of 6").first().waitFor();
    });

    test("previews a stack rollback and applies it", async () => {
      const deploy = (image: string) =>
        cluster.call("PUT", "/shoal/v1/stacks/blog", {
          Files: [{ Name: "compose.yaml", Text: `services: { page: { image: "${image}" } }` }],
          ResolveImage: "never",
        });
      expect((await deploy("page:1")).status).toBe(200);
      expect((await deploy("page:2")).status).toBe(200);
      const { page } = await openPage(browser, shown.link());
      await page.keyboard.press("3");
      await page.getByRole("link", { name: "Stack blog" }).click();
      await page.getByRole("button", { name: "Preview changes" }).click();
      await page.getByText(/"page:2" → "page:1"/).waitFor();
      for (let step = 0; step < 2; step++) {
        await page.getByRole("button", { name: "Roll back to revision 1" }).click();
      }
      await page.getByText("as revision 1").waitFor();
      const service = cluster.ports.rows.serviceByName("blog_page");
      expect(service?.spec.TaskTemplate.ContainerSpec.Image).toBe("page:1");
    });

    test("previews a Compose file and deploys it", async () => {
      const { page, problems } = await openPage(browser, shown.link());
      await page.keyboard.press("3");
      await page.getByRole("link", { name: "Deploy a stack" }).click();
      await page.getByLabel("Name", { exact: true }).fill("wiki");
      await page.getByLabel("Compose file").fill("services: {app: {image: 'wiki:${TAG}'}}");
      await page.getByText("Variables").click();
      await page.getByLabel("Variables, one NAME=value").fill("TAG=7");
      await page.getByRole("button", { name: "Preview changes" }).click();
      await page.getByText("create service wiki_app").waitFor();
      expect(cluster.ports.rows.stackByName("wiki")).toBeUndefined();
      await page.getByRole("button", { name: "Deploy" }).click();
      await page.getByRole("button", { name: "Deploy" }).click();
      await page.getByRole("heading", { name: "Stack wiki" }).waitFor();
      const image = () =>
        cluster.ports.rows.serviceByName("wiki_app")?.spec.TaskTemplate.ContainerSpec.Image;
      expect(image()).toBe("wiki:7");
      // Editing starts from the stored file, and each preview uses the current text.
      await page.getByRole("link", { name: "Edit Compose file" }).click();
      const file = page.getByLabel("Compose file");
      expect(await file.inputValue()).toContain("wiki:${TAG}");
      await file.fill("services: {app: {image: 'wiki:8'}}");
      await page.getByRole("button", { name: "Preview changes" }).click();
      await page.getByText(/"wiki:7" → "wiki:8"/).waitFor();
      expect(problems).toEqual([]);
      await file.fill("services: {app: {imagine: 1}}");
      await page.getByRole("button", { name: "Preview changes" }).click();
      await page.getByRole("alert").getByText("imagine").waitFor();
      expect(image()).toBe("wiki:7");
    });

    test("shows changes since a time with their authors, and each manager's status", async () => {
      const { page } = await openPage(browser, shown.link());
      await page.keyboard.press("5");
      await page.getByText("Changes only").click();
      await page.getByRole("link", { name: "service web" }).waitFor();
      await page.getByText("by alice").waitFor();
      expect(await page.getByText("state ready → down").count()).toBe(0);
      await page.getByLabel("Since").fill("soon");
      await page.keyboard.press("Enter");
      await page.getByText('Invalid value "soon" for since').waitFor();
      await page.keyboard.press("Escape");
      await page.keyboard.press("4");
      await page.getByText("1 manager can fail without losing quorum.").waitFor();
      await page.getByText("40.0 GB free").waitFor();
      await page
        .getByText("it runs an older shoal version that does not report its status")
        .waitFor();
    });

    test("shows hosts and services at a selected time, and returns to the present", async () => {
      const { page, problems } = await openPage(browser, shown.link());
      await page.keyboard.press("5");
      const line = page.getByRole("slider", { name: "Time" });
      await page.getByLabel("Time range").selectOption("2 hours");
      await line.focus();
      expect(await line.inputValue()).toBe("240");
      // Move to before web's image changed and edge-7 went down. A busy machine may drop a key press.
      const label = page.getByText(/^Showing/);
      const isFarEnough = async () => / [5-9] min ago$/.test((await label.textContent()) ?? "");
      for (let keys = 0; keys === 0 || (keys < 60 && !(await isFarEnough())); keys++) {
        await page.keyboard.press("ArrowLeft");
      }
      await page.getByText("state ready → down").waitFor({ state: "detached" });
      await line.blur();
      await page.keyboard.press("3");
      await page.getByText("now nginx:1.27").waitFor();
      await page.getByRole("link", { name: "web", exact: true }).click();
      await page.getByText("nginx:1.26 (now nginx:1.27)").waitFor();
      await page.getByRole("button", { name: "Roll back to nginx:1.26" }).click();
      await page.getByText("to the image it had then").waitFor();
      await page.getByRole("button", { name: "Cancel" }).click();
      await page.keyboard.press("2");
      await page.getByRole("link", { name: "edge-7, ready, now down" }).click();
      await page.getByText("ready (now down)").waitFor();
      await page.getByText("state ready → down").waitFor();
      await page.keyboard.press("4");
      await page.getByText("has no history").waitFor();
      await page.getByRole("button", { name: "Back to now" }).click();
      await page.getByText("without losing quorum").waitFor();
      expect(await page.getByText("Showing").count()).toBe(0);
      expect(problems).toEqual([]);
    });

    test("warns about interruptions, local data and quorum before an action", async () => {
      const create = async (Name: string, Labels: Record<string, string>) => {
        const Mounts = [{ Type: "volume", Source: `${Name}_data`, Target: "/data" }];
        const container = { Image: "db:1", Mounts };
        const Mode = { Replicated: { Replicas: 1 } };
        const id = await cluster.createService({ Name, container, Mode, Labels });
        cluster.addTask(id, { id: `${Name}1`, slot: 1, node: "node3" });
      };
      await create("notes", {});
      await create("bank", { "shoal.stateful": "true" });
      const { page, problems } = await openPage(browser, shown.link());
      await page.evaluate('location.hash = "host/node3"');
      await page.getByRole("button", { name: "Drain" }).click();
      await page.getByText("without the data in their local volumes: notes notes_data.").waitFor();
      await page.getByText("stop until it is reactivated: bank bank_data.").waitFor();
      await page.getByRole("button", { name: "Cancel" }).click();
      await page.getByRole("button", { name: "Demote to worker" }).click();
      await page.getByText("2 managers are left. Losing one more would lose quorum.").waitFor();
      expect(problems).toEqual([]);
    });

    test("escapes user-supplied text", async () => {
      const service = cluster.service(cluster.ports.rows.serviceByName("web")?.id ?? "");
      const spec = { ...service.spec, Name: EVIL, Labels: { "com.docker.stack.namespace": EVIL } };
      cluster.ports.put("service", { ...service, id: "evil", spec });
      cluster.addTask("evil", { id: "evil1", slot: 1, state: "failed", err: EVIL, agoMs: 1_000 });
      cluster.ports.put(
        "node",
        makeNode("node31", EVIL, {
          spec: { Labels: { [EVIL]: EVIL }, Role: "worker", Availability: "active" },
        }),
      );
      cluster.log.splice(0, 9, `${EVIL} \u001b[2J\u001b]0;taken\u0007`);
      const { page, problems } = await openPage(browser, shown.link());
      await page.getByText(EVIL).first().waitFor();
      for (const at of ["", "hosts", "host/node31", "services", "service/evil", "task/evil1"]) {
        await page.evaluate(`location.hash = ${JSON.stringify(at)}`);
        await page.getByText(EVIL).first().waitFor({ state: "attached" });
        expect(await page.locator("img").count()).toBe(0);
        expect(await page.title()).not.toContain("taken");
      }
      expect(problems).toEqual([]);
    });

    test("shows connections by host and task, and the network doctor's report", async () => {
      const service = cluster.service(cluster.ports.rows.serviceByName("web")?.id ?? "");
      cluster.ports.put("service", {
        ...service,
        endpoint: {
          specVersion: service.specVersion,
          mode: "vip",
          ports: [{ PublishedPort: 8080, TargetPort: 80, Protocol: "tcp", PublishMode: "ingress" }],
          virtualIps: [],
        },
      });
      const { page, problems } = await openPage(browser, shown.link());
      await page.keyboard.press("6");
      const row = page.locator("li").filter({ hasText: "8080/tcp" });
      await row.getByText("24 connections").waitFor();
      await row.getByText("edge-2 → web.1 12, web.2 9").waitFor();
      await page.getByText("edge-7 (it has no session with the leader)").waitFor();
      await page.getByText("253 of 253 free").first().waitFor();
      await page.getByRole("button", { name: "Check the network" }).click();
      await page.getByText("no problems found").waitFor();
      expect(problems).toEqual([]);
    });

    test("cannot be framed, and rejects a used link", async () => {
      const link = shown.link();
      const { page, problems } = await openPage(browser, link);
      const base = link.replace(/\?.*/, "");
      const other = Bun.serve({
        port: 0,
        hostname: "127.0.0.1",
        fetch: () =>
          new Response(`<h1>Prizes</h1><iframe src="${base}"></iframe>`, {
            headers: { "content-type": "text/html" },
          }),
      });
      // The same page, so the browser has the session cookie.
      await page.goto(`http://127.0.0.1:${other.port}/`);
      await waitFor("the browser to refuse", () =>
        problems.some((text) => text.includes("frame-ancestors")),
      );
      expect(await page.frames()[1]?.locator("#console").count()).toBe(0);
      await other.stop(true);
      const again = await page.goto(link);
      expect(again?.status()).toBe(403);
    });

    test("fits a phone screen", async () => {
      const { page } = await openPage(browser, shown.link(), {
        viewport: { width: 360, height: 740 },
      });
      for (const at of [
        "",
        "hosts",
        "services",
        "managers",
        "events",
        "deploy",
        "network",
        "host/node12",
        "task/orders1x1",
      ]) {
        await page.evaluate(`location.hash = ${JSON.stringify(at)}`);
        await page.waitForFunction("document.querySelector('h1')");
        const width = await page.evaluate(
          "Math.max(document.documentElement.scrollWidth, document.querySelector('nav').scrollWidth)",
        );
        expect(`${at}: ${String(width)}`).toBe(`${at}: 360`);
      }
    });
  },
);
