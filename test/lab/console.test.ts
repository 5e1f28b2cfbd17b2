/** `shoal ui` in a real browser on one host, showing services that run on another host. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import { DEFAULT_BINARY } from "../../scripts/lab/lab.ts";
import { browserObstacle, openPage, startBrowser } from "../agent/client/console/browser.ts";
import { fullTest } from "../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "./lab.ts";

const obstacle = browserObstacle();
const words = (text: string) => text.split(" ");
let lab: Lab;
let browser: Browser | undefined;
let page: Page;
let problems: string[] = [];
/** The time before the first change, in Unix seconds. */
let beforeS = 0;
let served: Bun.Subprocess<"ignore", "pipe", "inherit"> | undefined;
const dir = mkdtempSync(join(tmpdir(), "shoal-browser-"));

/** Starts `shoal ui` and a browser in h2's network namespace, like a user logged in to that host. */
async function openConsole(): Promise<void> {
  const host = lab.host(2);
  served = Bun.spawn(host.enter([DEFAULT_BINARY, "ui"]), {
    stdin: "ignore",
    stdout: "pipe",
    stderr: "inherit",
  });
  let said = "";
  const reader = served.stdout.pipeThrough(new TextDecoderStream()).getReader();
  while (!said.includes("\n")) said += (await reader.read()).value ?? "";
  reader.releaseLock();
  const quoted = host.enter(["chromium"]).map((word) => `'${word.replaceAll("'", "'\\''")}'`);
  const command = join(dir, "chromium");
  writeFileSync(command, `#!/bin/sh\nexec ${quoted.join(" ")} "$@"\n`);
  chmodSync(command, 0o755);
  browser = await startBrowser(command);
  ({ page, problems } = await openPage(browser, said.split("\n")[0] ?? ""));
}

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
      await openConsole();
    });
    afterAll(async () => {
      await browser?.close();
      served?.kill();
      await served?.exited;
      rmSync(dir, { recursive: true, force: true });
    });

    test("reports a service that fails on another host, with its last log lines", async () => {
      const need = page.locator(".needs > li").filter({ hasText: "orders" });
      await need.getByText("no database").first().waitFor({ timeout: 120_000 });
      expect(await need.innerText()).toContain("on h3: task: non-zero exit (3)");
    });

    test("opens a shell in a task on another host", async () => {
      await page.keyboard.press("3");
      await page.getByRole("link", { name: "web" }).click();
      await page.getByRole("link", { name: "web.1" }).click();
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
      await page.getByRole("link", { name: "web", exact: true }).click();
      await page.getByLabel("Tasks").fill("3");
      await page.getByRole("button", { name: "Scale" }).click();
      await page.getByRole("button", { name: "Scale" }).click();
      await page.getByText("3 of 3").first().waitFor({ timeout: 120_000 });
      await page.getByLabel("Image").fill("lab:2");
      await page.getByRole("button", { name: "Update" }).click();
      await page.getByRole("button", { name: "Update" }).click();
      const image = () =>
        lab.host(1).docker(...words("service ls --filter name=web --format {{.Image}}"));
      await waitFor("the new image", async () => (await image()).trim() === "lab:2");
      for (let step = 0; step < 2; step++) {
        await page.getByRole("button", { name: "Roll back" }).click();
      }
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
      await page.keyboard.press("3");
      await page.getByRole("link", { name: "Deploy a stack" }).click();
      await page.getByLabel("Name", { exact: true }).fill("echo");
      const command = "nc -ll -p 80 -e cat";
      await page
        .getByLabel("Compose file")
        .fill(`services: {cat: {image: "lab:latest", command: "${command}", ports: ["8080:80"]}}`);
      await page.getByRole("button", { name: "Preview changes" }).click();
      await page.getByText("create service echo_cat").waitFor();
      await page.getByRole("button", { name: "Deploy" }).click();
      await page.getByRole("button", { name: "Deploy" }).click();
      await page.getByRole("heading", { name: "Stack echo" }).waitFor();
      await page.getByText("1 of 1").waitFor({ timeout: 120_000 });
    });

    test("shows a connection's entry host and the task that serves it", async () => {
      const command = lab.client.enter(["busybox", "nc", lab.host(2).address, "8080"]);
      const talk = Bun.spawn(command, { stdin: "pipe", stdout: "pipe", stderr: "ignore" });
      await talk.stdin.write("hello\n");
      await talk.stdin.flush();
      const { value } = await talk.stdout.getReader().read();
      expect(new TextDecoder().decode(value)).toBe("hello\n");
      await page.keyboard.press("6");
      await page.getByText("h2 → echo_cat.1 1").waitFor();
      await page
        .getByText(/^\d+ of \d+ free$/)
        .first()
        .waitFor();
      const output = join(lab.dir, "cluster.backup");
      await lab.host(1).run([DEFAULT_BINARY, "backup", "--output", output]);
      await page.keyboard.press("4");
      await page.getByText(/^(?:now|\d+ s|\d+ min) ago$/).waitFor();
      await page
        .getByText(/GB free/)
        .nth(1)
        .waitFor();
      talk.kill();
      await talk.exited;
      expect(problems).toEqual([]);
    });

    test("shows current and past resource usage of a remote task and its host", async () => {
      await page.keyboard.press("3");
      await page.getByRole("link", { name: "busy" }).click();
      await page.getByRole("link", { name: "busy.1" }).click();
      const figure = (name: string) => page.locator("figure").filter({ hasText: name });
      await figure("Memory").getByText("of 64 MiB").waitFor();
      // The task is limited to 0.1 CPU, and the figure is a percentage of all the host's CPUs.
      const share = async () => Number.parseFloat(await figure("CPU").locator("b").innerText());
      await waitFor("the task's use", async () => (await share()) > 0);
      expect(await share()).toBeLessThan(20);
      await page.getByRole("link", { name: "h3" }).click();
      await figure("Disk").getByText("% full").waitFor();
      await page.getByText(/% CPU/).first().waitFor();
      await figure("Network").locator("path.line").waitFor({ state: "attached", timeout: 200_000 });
      await page.keyboard.press("2");
      await page.getByRole("link", { name: /^h3: .* CPU \d/ }).waitFor();
      expect(problems).toEqual([]);
    });

    fullTest("shows a host that has died", async () => {
      await page.keyboard.press("Escape");
      await page.keyboard.press("1");
      await lab.host(3).cutOff();
      const beganMs = performance.now();
      await page.getByText(/h3 is (?:disconnected|down)/).waitFor({ timeout: 120_000 });
      console.log(
        `A dead host is on the first page after ${Math.round(performance.now() - beganMs)} ms`,
      );
      await lab.host(3).reconnect();
    });
  },
);
