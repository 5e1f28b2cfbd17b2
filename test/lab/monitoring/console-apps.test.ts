/**
 * An operator's work in the console, against the real application of scripts/lab/demo.ts. Each action is verified in
 * the application's responses. h1 is the manager and h2 and h3 are workers. The tests build on each other.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import type { HealthReport } from "../../../agent/features/monitoring/health/alert.ts";
import {
  act,
  everyPage,
  goTo,
  type Layout,
  openConsole,
  type OpenConsole,
  pageFaults,
  rows,
  setLayout,
  startLabBrowser,
  submit,
} from "../../../scripts/lab/console.ts";
import {
  DEMO_TOOLS,
  deployGuestbook,
  formDemoCluster,
  type Guestbook,
} from "../../../scripts/lab/demo.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { browserObstacle, visit } from "../../agent/client/console/browser.ts";
import { fullTest } from "../../fixtures/full.ts";
import { listenWithTls, tlsFlags } from "../support/api-listener.ts";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const obstacle = browserObstacle();
const POLL = { intervalMs: 300 };
let lab: Lab;
let guestbook: Guestbook;
let credentials: Awaited<ReturnType<typeof listenWithTls>>;
let browser: Browser;
let admin: OpenConsole;
let page: Page;

const docker = (line: string) => lab.host(1).docker(...line.split(" "));
const addressOf = async (service: string) =>
  `service/${await docker(`service inspect -f {{.ID}} ${service}`)}`;
const main = () => page.locator("main");
const untilResponse = (text: string) =>
  waitFor(`the response "${text}"`, async () => (await guestbook.read()) === text, POLL);
const untilDeployed = (revision: number) =>
  rows(page, `${revision} (current)`).getByText("Succeeded").waitFor();

/** Opens the console on the lab's client, over TLS, as a new user with the flags of `shoal api-certs`. */
async function logIn(user: string, ...flags: string[]): Promise<OpenConsole> {
  const env = await credentials(user, ...flags);
  return openConsole(browser, lab.client.enter(["env", ...env, DEFAULT_BINARY, "ui"]));
}

/** Visits every page that the user can reach, with `service` as its example. Returns their faults, buttons and text. */
async function tour(ui: OpenConsole, service: string, layouts: Layout[] = []) {
  const found = { faults: [] as string[], buttons: new Set<string>(), text: "" };
  for await (const address of everyPage(ui.page, 1, [await addressOf(service)])) {
    for (const layout of layouts) {
      await setLayout(ui.page, layout);
      found.faults.push(...(await pageFaults(ui)).map((one) => `#${address} ${layout}: ${one}`));
    }
    found.faults.push(...ui.problems.splice(0).map((one) => `#${address}: ${one}`));
    for (const name of await ui.page.locator("main .button").allInnerTexts())
      found.buttons.add(name);
    found.text += await ui.page.locator("main").innerText();
  }
  return found;
}

const OPERATOR_ACTIONS = ["Scale", "Restart", "Run now", "Roll back"];
const DEPLOYER_ACTIONS = ["Edit", "Edit environment", "Remove", "Back up now", "Restore"];
const offered = (buttons: Set<string>) =>
  [...OPERATOR_ACTIONS, ...DEPLOYER_ACTIONS, "Drain"].filter((name) => buttons.has(name));

describeLab(
  "the console with a real application",
  { tools: DEMO_TOOLS, ...(obstacle === undefined ? {} : { obstacle }) },
  (made) => {
    beforeAll(async () => {
      lab = made();
      [credentials, browser] = await Promise.all([
        listenWithTls(lab.host(1), join(lab.dir, "api")),
        startLabBrowser(lab),
        lab.host(2).startAgent(),
        lab.host(3).startAgent(),
      ]);
      await formDemoCluster(lab, "worker", "worker");
      guestbook = await deployGuestbook(lab);
      // The console must not depend on the files of the first deployment.
      rmSync(guestbook.dir, { recursive: true });
      await guestbook.add("first");
      admin = await logIn("alice");
      page = admin.page;
    });
    afterAll(async () => {
      await admin?.close();
      await browser?.close();
    });

    test("changes a variable of a stack with file secrets, and replaces only the affected tasks", async () => {
      const untouched = () =>
        Promise.all([docker("service ps -q guestbook_db guestbook_cache"), docker("secret ls -q")]);
      const before = await untouched();
      await goTo(page, "Stacks", "guestbook", "Edit");
      await page.getByLabel("Value of GREETING").fill("Hello");
      expect(await page.content()).not.toContain("password-for-tests");
      await page.getByRole("button", { name: "Review changes" }).click();
      const dialog = page.getByRole("dialog");
      const changes = dialog.getByRole("table", { name: "changed variables" }).locator("tbody td");
      await changes.first().waitFor();
      expect(await changes.allInnerTexts()).toEqual(["GREETING", '"Welcome"', '"Hello"']);
      await submit(dialog);
      await page.getByRole("link", { name: "Revisions" }).click();
      await untilDeployed(2);
      expect(await guestbook.read()).toBe("Hello: first");
      expect(await untouched()).toEqual(before);
    });

    test("rolls the stack back", async () => {
      await act(rows(page, /^1/), "Roll back");
      await untilDeployed(3);
      expect(await guestbook.read()).toBe("Welcome: first");
    });

    test("explains a crash loop with the application's log, and rolls the service back", async () => {
      const flags = "--update-order stop-first --update-failure-action continue";
      await docker(`service update -d ${flags} --env-add PGDATABASE=missing guestbook_web`);
      await goTo(page, "Alerts");
      const alert = page.getByRole("article", { name: "guestbook_web is in a crash loop" });
      await alert.getByText('database "missing" does not exist').first().waitFor();
      expect(await page.getByRole("article").count()).toBe(1);
      expect(await guestbook.read().catch(String)).toContain("503");
      await act(alert, "Roll back");
      await untilResponse("Welcome: first");
    });

    test("runs a cron job now, and shows its result and its log", async () => {
      await goTo(page, "Jobs");
      await act(rows(page, "guestbook_digest"), "Run now");
      await page.getByRole("link", { name: "guestbook_digest" }).click();
      await page.getByRole("table", { name: "runs" }).getByText("Succeeded").waitFor();
      await page.getByText("INSERT 0 1").waitFor();
      expect(await guestbook.read()).toBe("Welcome: first, digest of 1");
    });

    fullTest("backs up PostgreSQL's volume, and restores it", async () => {
      await goTo(page, "Volumes", "guestbook_data");
      await page.getByText("No snapshots", { exact: true }).waitFor();
      await act(main(), "Back up now");
      const snapshots = page.getByRole("table", { name: "snapshots" });
      await snapshots.getByText("files", { exact: true }).waitFor();
      await untilResponse("Welcome: first, digest of 1");
      expect(await guestbook.add("spam")).toBe("Welcome: first, digest of 1, spam");
      await act(snapshots, "Restore", { "Type guestbook_data to confirm": "guestbook_data" });
      await snapshots.getByText("before-restore").waitFor();
      await untilResponse("Welcome: first, digest of 1");
    });

    test("shows no alert after finished jobs and completed rollbacks", async () => {
      await goTo(page, "Services");
      await rows(page, "guestbook_web").getByText("Rolled back").first().waitFor();
      await goTo(page, "Alerts");
      await page.getByText("No alerts", { exact: true }).waitFor();
      const report = JSON.parse(
        await lab.host(1).run(["shoal", "alerts", "--json"]),
      ) as HealthReport;
      expect(report).toMatchObject({ alerts: [], unknown: [] });
      expect(admin.problems).toEqual([]);
    });

    fullTest("a viewer can open every page, and is offered no action", async () => {
      await using viewer = await logIn("victor", "--role=viewer");
      expect(await viewer.page.locator(".user").innerText()).toMatch(/victor\s+Role: viewer/);
      const { faults, buttons, text } = await tour(viewer, "guestbook_web");
      expect(faults).toEqual([]);
      expect(offered(buttons)).toEqual([]);
      expect(text).toContain("guestbook_web");
    });

    fullTest("an operator scales a service, and is offered no edit", async () => {
      await using operator = await logIn("olga", "--role=operator");
      await goTo(operator.page, "Services", "guestbook_web", "Tasks");
      await act(operator.page.locator("main"), "Scale", { Replicas: "3" });
      await rows(operator.page, "guestbook_web.3").getByText("Running").waitFor();
      expect(await lab.host(1).run(["shoal", "events", "guestbook_web"])).toMatch(/2 → 3.*olga/);
      const { faults, buttons } = await tour(operator, "guestbook_web");
      expect(faults).toEqual([]);
      expect(offered(buttons)).toEqual(OPERATOR_ACTIONS);
    });

    fullTest("a user who is limited to a stack deploys it, and sees no other stack", async () => {
      await using scoped = await logIn("sam", "--role=deployer", "--stack=blog");
      await goTo(scoped.page, "Stacks", "Deploy a stack");
      await scoped.page.getByLabel("Stack name").fill("blog");
      await scoped.page.locator(".cm-content").fill('services: {web: {image: "lab:latest"}}');
      await scoped.page.getByRole("button", { name: "Review changes" }).click();
      await submit(scoped.page.getByRole("dialog"));
      await rows(scoped.page, "blog_web").getByText("Running").waitFor();
      const { faults, buttons, text } = await tour(scoped, "blog_web");
      expect(faults).toEqual([]);
      expect(offered(buttons)).not.toContain("Drain");
      expect(text).toContain("blog_web");
      expect(text).not.toContain("guestbook");
      await visit(scoped.page, await addressOf("guestbook_web"));
      expect(await scoped.page.locator("h1").innerText()).toBe("Service not found");
    });

    fullTest(
      "a log resumes after the agents restart, without a lost or repeated line",
      async () => {
        await goTo(page, "Services", "guestbook_web", "Logs");
        await page.getByLabel("Search the log").fill("get /STEP");
        const paths: string[] = [];
        // Several requests, so that each task logs one.
        const step = async (name: string) => {
          for (let index = 0; index < 3; index++) {
            paths.push(`/step-${name}-${index}`);
            await guestbook.read(paths.at(-1));
          }
        };
        const untilShown = async () => {
          const shown = async (): Promise<string[]> =>
            (await main().innerText()).match(/\/step-\w+-\d/g) ?? [];
          await waitFor("the log lines", async () => (await shown()).length >= paths.length, POLL);
          expect(await shown()).toEqual(paths);
        };
        await step("before");
        await untilShown();
        for (const host of lab.hosts.toReversed()) {
          await host.killAgent();
          await step(host.name);
          await host.startAgent(host.index === 1 ? tlsFlags(host, join(lab.dir, "api")) : []);
          await untilShown();
        }
        await step("after");
        await untilShown();
      },
    );

    fullTest("every page is accessible and fits the window, in each layout", async () => {
      await using owner = await logIn("amir");
      const { faults, buttons, text } = await tour(owner, "guestbook_web", ["narrow", "dark"]);
      expect(faults).toEqual([]);
      expect(offered(buttons)).toEqual([...OPERATOR_ACTIONS, ...DEPLOYER_ACTIONS, "Drain"]);
      expect(text).toContain("guestbook.example.test");
      expect(text).not.toContain("password-for-tests");
    });
  },
);
