/** `shoal ui` in a real browser on one host, showing services that run on another host. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import {
  act,
  goTo,
  openConsole,
  type OpenConsole,
  rows,
  startLabBrowser,
  submit,
} from "../../../scripts/lab/console.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { browserObstacle } from "../../agent/client/console/browser.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const obstacle = browserObstacle();
const words = (text: string) => text.split(" ");
let lab: Lab;
let browser: Browser | undefined;
let ui: OpenConsole | undefined;
let page: Page;
let problems: string[] = [];
/** The time before the first change, in Unix seconds. */
let beforeS = 0;

const main = () => page.locator("main");
const tab = (name: string) =>
  page.getByRole("navigation", { name: "Tabs" }).getByRole("link", { name }).click();

describeLab(
  "the console",
  { hosts: 3, agents: true, ...(obstacle === undefined ? {} : { obstacle }) },
  (made) => {
    beforeAll(async () => {
      lab = made();
      await formSwarm(lab, "manager", "worker");
      const create = (name: string, ...args: string[]) =>
        lab
          .host(1)
          .docker(
            ...words("service create -d --no-resolve-image --constraint node.hostname==h3 --name"),
            name,
            ...args,
          );
      await create("web", "lab:latest");
      await create("orders", "lab:latest", "sh", "-c", "echo no database; sleep 2; exit 3");
      const limits = ["--limit-cpu", "0.1", "--limit-memory", "64M"];
      await create("busy", ...limits, "lab:latest", "sh", "-c", "while :; do :; done");
      browser = await startLabBrowser(lab);
      // The console uses the API of h2, a follower.
      const socket = lab.host(2).agentSocket();
      ui = await openConsole(browser, lab.client.enter([DEFAULT_BINARY, "ui", "--socket", socket]));
      ({ page, problems } = ui);
    });
    afterAll(async () => {
      await ui?.close();
      await browser?.close();
    });

    test("reports a service that fails on another host, with its last log lines", async () => {
      await page.keyboard.press("1");
      const alert = page.getByRole("article", { name: "orders is in a crash loop" });
      await alert.getByText("no database").first().waitFor();
      expect(await alert.innerText()).toMatch(/h3.*non-zero exit \(3\)/);
    });

    test("opens a shell in a task on another host", async () => {
      await goTo(page, "Services", "web", "Tasks", "web.1", "Shell");
      await page.getByRole("button", { name: "Open a shell" }).click();
      await page.locator(".xterm").waitFor();
      await page.keyboard.type("echo $((6*7)) > /tmp/answer; stty size; exit 4\n");
      await page.getByText("The shell exited with code 4").waitFor();
      const answer = await lab.host(2).docker(...words("exec web.1 cat /tmp/answer"));
      expect(answer.trim()).toBe("42");
      expect(problems).toEqual([]);
    });

    test("scales, updates and rolls back a service", async () => {
      beforeS = Math.floor(Date.now() / 1_000);
      await goTo(page, "Services", "web", "Tasks");
      await act(main(), "Scale", { Replicas: "3" });
      await rows(page, "Running").nth(2).waitFor();
      await act(main(), "Change image", { Image: "lab:2" });
      const image = () =>
        lab.host(1).docker(...words("service ls --filter name=web --format {{.Image}}"));
      await waitFor("the new image", async () => (await image()).trim() === "lab:2");
      await tab("History");
      await rows(page, "lab:2").first().waitFor();
      await act(main(), "Roll back");
      await waitFor("the old image", async () => (await image()).trim() === "lab:latest");
    });

    test("shows the same event history as shoal events", async () => {
      await page.getByText("Image lab:latest → lab:2").first().waitFor();
      const said = await lab.host(1).run([DEFAULT_BINARY, "events", "--since", "1h", "web"]);
      expect(said).toContain("Replicated.Replicas 1 → 3");
      expect(said).toContain("Image lab:latest → lab:2");
      const events = [DEFAULT_BINARY, "events", "--at"];
      const then = await lab.host(1).run([...events, String(beforeS), "web"]);
      expect(then).toMatch(/service +web +image lab:latest, replicas 1 +replicas 3/);
      const missing = await lab.host(1).run([...events, "2001-01-01"]);
      expect(missing).toContain("No data for that time");
    });

    test("previews and deploys a Compose file", async () => {
      await goTo(page, "Stacks", "Deploy a stack");
      await page.getByLabel("Stack name").fill("echo");
      const command = "nc -ll -p 80 -e cat";
      await page
        .locator(".cm-content")
        .fill(`services: {cat: {image: "lab:latest", command: "${command}", ports: ["8080:80"]}}`);
      await page.getByRole("button", { name: "Review changes" }).click();
      await page.getByRole("dialog").getByText("service echo_cat").waitFor();
      await submit(page.getByRole("dialog"));
      await page.getByRole("heading", { name: "echo", exact: true }).waitFor();
      await rows(page, "echo_cat").getByText("Running").waitFor();
    });

    test("shows a connection's entry host and the task that serves it", async () => {
      const command = lab.client.enter(["busybox", "nc", lab.host(2).address, "8080"]);
      // Host 2 refuses connections until it has learned of the task that has just been deployed.
      const talk = await waitFor("the echo", async () => {
        const child = Bun.spawn(command, { stdin: "pipe", stdout: "pipe", stderr: "ignore" });
        await child.stdin.write("hello\n");
        await child.stdin.flush();
        const { value } = await child.stdout.getReader().read();
        if (new TextDecoder().decode(value) === "hello\n") return child;
        child.kill();
        return undefined;
      });
      await page.keyboard.press("6");
      await page.getByText("h2 → echo_cat.1 (1)").waitFor();
      await page
        .getByText(/^\d+ of \d+ free$/)
        .first()
        .waitFor();
      const output = join(lab.dir, "cluster.backup");
      await lab.host(1).run([DEFAULT_BINARY, "backup", "--output", output]);
      await page.keyboard.press("4");
      await page
        .locator(".facts > div")
        .filter({ hasText: /Last cluster backup.*(?:now|ago)/ })
        .waitFor();
      await rows(page, /\d [GT]i?B/)
        .nth(1)
        .waitFor();
      talk.kill();
      await talk.exited;
      expect(problems).toEqual([]);
    });

    fullTest("shows current and past resource usage of a remote task and its host", async () => {
      await goTo(page, "Services", "busy", "Tasks", "busy.1");
      await page.getByRole("heading", { name: "busy.1" }).waitFor();
      await tab("Metrics");
      const figure = (name: string) => page.locator("figure").filter({ hasText: name });
      await figure("Memory").getByText("of 64 MiB").waitFor();
      // The task is limited to 0.1 CPU, and the chart shows a percentage of one CPU.
      const share = async () =>
        Number.parseFloat(await figure("CPU").locator(".chart-legend b").innerText());
      await waitFor("the task's use", async () => (await share()) > 0);
      expect(await share()).toBeLessThan(20);
      await goTo(page, "Nodes");
      await rows(page, "h3").filter({ hasText: /\d ?%/ }).getByRole("link", { name: "h3" }).click();
      await rows(page, /^Disk.*\d [GT]iB.*\d [MGT]iB/).waitFor();
      await tab("Tasks");
      await rows(page, /busy\.1.*\d ?%/).waitFor();
      await tab("Metrics");
      await figure("Network")
        .getByRole("img", { name: /Received and sent: \d/ })
        .waitFor();
      await figure("Network").locator("canvas").waitFor();
      expect(problems).toEqual([]);
    });

    fullTest("shows a dead node as the root cause, and its tasks as unknown", async () => {
      await goTo(page, "Nodes", "h3", "Tasks");
      await rows(page, "busy.1").getByText("Running").waitFor();
      await lab.host(3).cutOff();
      await rows(page, "busy.1").getByText("Unknown", { exact: true }).waitFor();
      expect(await rows(page, /./).getByText("Running", { exact: true }).count()).toBe(0);
      await goTo(page, "Alerts");
      const first = page.getByRole("article").first();
      await first.getByRole("heading", { name: /h3 is (?:disconnected|down)/ }).waitFor();
      await first.locator(".consequences").getByRole("link", { name: /busy/ }).waitFor();
      await lab.host(3).reconnect();
      await page.getByRole("article", { name: /^h3 is/ }).waitFor({ state: "detached" });
    });
  },
);
