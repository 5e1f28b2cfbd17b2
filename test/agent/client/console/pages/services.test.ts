/** Tests the service, task and job pages in a real browser. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { Browser, Page } from "playwright-core";
import { startApiProxy } from "../../../../../agent/api/proxy/listener.ts";
import { type ClusterApi, createClusterApi } from "../../../../../agent/client/api-client.ts";
import { MASK } from "../../../../../agent/specs/mask-credentials.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import type { Task } from "../../../../../core/objects/task.ts";
import {
  accessibilityViolations,
  browserObstacle,
  openPage,
  overflows,
  startBrowser,
  visit,
} from "../browser.ts";
import { type FakeCluster, fillCluster, startFakeCluster, type TaskWish } from "../fake-cluster.ts";
import { startFakeExec } from "../fake-exec.ts";
import { DIGEST, type Front, startFront } from "../service-cluster.ts";

const obstacle = browserObstacle();
const MARKUP = '<img src=x onerror="document.title=`taken`">';
const ENV = [
  "PLAIN=old",
  "EQUALS=a=b c",
  "LINES=one\r\ntwo\n",
  "BARE",
  "EMPTY=",
  "DB_PASSWORD=hunter2",
  `HTML=${MARKUP}`,
];

describe.skipIf(obstacle !== undefined)(`service pages (${obstacle ?? "chromium"})`, () => {
  let cluster: FakeCluster;
  let front: Front;
  let shown: Console;
  let browser: Browser;
  let page: Page;
  let problems: string[];

  const idOf = (name: string) => cluster.ports.rows.serviceByName(name)?.id ?? "";
  const specOf = (name: string) => cluster.service(idOf(name)).spec;
  const addTask = (name: string, wish: TaskWish, fields: Partial<Task> = {}) => {
    cluster.addTask(idOf(name), wish);
    const task = cluster.ports.rows.task(wish.id);
    if (task) cluster.ports.put("task", { ...task, ...fields });
  };
  const setEnv = async (name: string, Env: string[]) => {
    const { version, spec } = structuredClone(cluster.service(idOf(name)));
    spec.TaskTemplate.ContainerSpec.Env = Env;
    await cluster.call("POST", `/services/${name}/update?version=${version}`, spec);
  };
  const open = (name: string, tab = "overview") => visit(page, `service/${idOf(name)}/${tab}`);
  /** Replaces the console, which reads its user only once. */
  const reopen = async (api: ClusterApi, address: string) => {
    const previous = shown;
    shown = await startConsole({ api, port: 0, isReadOnly: false });
    await page.goto(`${shown.link()}#${address}`);
    await previous.stop();
  };
  const dialog = () => page.getByRole("dialog");
  const press = (name: string) => page.getByRole("button", { name, exact: true }).first().click();
  const confirm = async (name: string) => {
    await dialog().getByRole("button", { name, exact: true }).click();
    await dialog().waitFor({ state: "detached" });
  };
  const rowsOf = async (name: string) => {
    const rows = page.getByRole("table", { name, exact: true }).locator("tbody tr");
    await rows.first().waitFor();
    return (await rows.allInnerTexts()).map((text) => text.replace(/\s+/g, " ").trim());
  };

  beforeAll(async () => {
    cluster = startFakeCluster();
    await fillCluster(cluster);
    const inStack = { "com.docker.stack.namespace": "shop" };
    await cluster.createService({
      Name: "api",
      Labels: { ...inStack, "shoal.stateful": "true" },
      container: {
        Env: ENV,
        Args: ["sh", "-c", "exec api --verbose"],
        Mounts: [{ Type: "volume", Source: "api_data", Target: "/data" }],
        Healthcheck: { Test: ["CMD-SHELL", "wget -q localhost"], Interval: 90e9 },
      },
      template: {
        Networks: [{ Target: "net1" }],
        Resources: { Limits: { MemoryBytes: 2 ** 28 } },
        Placement: { Constraints: ["node.labels.site==north"] },
      },
    });
    addTask("api", { id: "api1", slot: 1, node: "node2" });
    addTask("api", { id: "api2", slot: 2, node: "node7" });
    await cluster.createService({
      Name: "report",
      Mode: { ReplicatedJob: {} },
      Labels: { "shoal.schedule": "0 3 * * *", "shoal.schedule.timezone": "Europe/Berlin" },
    });
    for (const Name of ["cart", "spare"]) await cluster.createService({ Name });
    // The health model compares this clock with the times of the tasks.
    cluster.ports.nowMs = () => Date.now();
    cluster.log.splice(0, 9, "connecting", "Error: no database");
    front = startFront(cluster);
    shown = await startConsole({ api: front.api, port: 0, isReadOnly: false });
    browser = await startBrowser();
    ({ page, problems } = await openPage(browser, shown.link()));
  });
  afterEach(() => {
    // A rejected action is logged as a failed request.
    expect(problems.splice(0).filter((text) => !text.includes("Failed to load resource"))).toEqual(
      [],
    );
  });
  afterAll(async () => {
    await browser.close();
    await shown.stop();
    await front.stop();
    await cluster.stop();
  });

  test("leads from the list to a failing service's log and its ended tasks", async () => {
    await visit(page, "services");
    await page.getByLabel("Filter services").fill("ORDERS");
    await page.getByRole("link", { name: "web" }).waitFor({ state: "detached" });
    expect(await rowsOf("services")).toEqual([expect.stringContaining("shop 0 / 3")]);
    await page.getByRole("link", { name: "orders" }).click();
    const box = await page.getByText("Error: no database").boundingBox();
    expect(box?.y).toBeLessThan(page.viewportSize()?.height ?? 0);
    await page.getByRole("link", { name: "Tasks", exact: true }).click();
    const ended = await rowsOf("ended tasks");
    expect(ended).toHaveLength(6);
    expect(ended[0]).toMatch(/^orders\.\d Failed edge-12 .* 1 task: non-zero exit \(1\)$/);
    await page.getByRole("link", { name: "orders.2" }).first().click();
    await page.getByRole("heading", { name: "orders.2" }).waitFor();
    await page.getByText("Exit code").waitFor();
    await page.getByText("Error: no database").waitFor();
    await visit(page, "task/unknown");
    await page.getByRole("heading", { name: "Task not found" }).waitFor();
  });

  test("shows a task on a down node as unknown", async () => {
    await open("api");
    await page.getByText("pinned to its node, which holds api_data").waitFor();
    expect(await rowsOf("nodes")).toEqual(["edge-2 Running 1", "edge-7 Unknown 1"]);
    await open("api", "tasks");
    expect((await rowsOf("tasks"))[1]).toMatch(
      /^api\.2 Unknown edge-7 .*last known state is running/,
    );
  });

  test("shows the configuration, and hides credentials until they are revealed", async () => {
    await open("api", "configuration");
    expect(await rowsOf("variables")).toEqual([
      "PLAIN old",
      "EQUALS a=b c",
      "LINES one two",
      "BARE (no value)",
      "EMPTY (empty)",
      `DB_PASSWORD ${MASK}`,
      `HTML ${MARKUP}`,
    ]);
    await press("Show JSON");
    await page.getByLabel("Spec as JSON").waitFor();
    const text = await page.locator("main").innerText();
    for (const part of [
      "sh -c 'exec api --verbose'",
      "api_data",
      "net1",
      "256 MiB",
      "site==north",
      "90 s",
      "stop-first",
    ])
      expect(text).toContain(part);
    expect(await page.content()).not.toContain("hunter2");
    expect(await page.locator("main img").count()).toBe(0);
    await page.getByLabel("Reveal credentials").check();
    await page.getByLabel("Spec as JSON").getByText("hunter2").waitFor();
  });

  test("edits one variable and preserves the others exactly", async () => {
    await open("api", "history");
    await press("Edit environment");
    expect(await dialog().getByRole("link", { name: "edit the stack" }).getAttribute("href")).toBe(
      "#deploy/shop",
    );
    expect(await page.getByLabel("Value of DB_PASSWORD").inputValue()).toBe("");
    await page.getByLabel("Value of PLAIN").fill(" new = 1\nline ");
    await press("Add variable");
    await page.getByLabel("Name of variable 8").fill("PLAIN");
    await dialog().getByText("is used twice").waitFor();
    await page.getByLabel("Name of variable 8").fill("ADDED");
    await confirm("Save");
    expect(specOf("api").TaskTemplate.ContainerSpec.Env).toEqual([
      "PLAIN= new = 1\nline ",
      ...ENV.slice(1),
      "ADDED=",
    ]);
    expect(await rowsOf("changes")).toEqual(["Env.PLAIN old new = 1 line", 'Env.ADDED – ""']);
  });

  test("never overwrites variables that someone else has changed", async () => {
    await press("Edit environment");
    await page.getByLabel("Value of PLAIN").fill("mine");
    await setEnv("api", ["THEIRS=1"]);
    // The page may notice the change first, which disables the button.
    await dialog().getByRole("button", { name: "Save" }).click({ force: true });
    await dialog().getByText("Someone else has changed the environment").waitFor();
    expect(specOf("api").TaskTemplate.ContainerSpec.Env).toEqual(["THEIRS=1"]);
    expect(await page.getByLabel("Value of PLAIN").inputValue()).toBe("mine");
    await press("Discard my edits and reload");
    await page.getByLabel("Value of THEIRS").fill("2");
    await confirm("Save");
    expect(specOf("api").TaskTemplate.ContainerSpec.Env).toEqual(["THEIRS=2"]);
  });

  test("keeps the edits in a dialog while the console is disconnected", async () => {
    await press("Edit environment");
    await page.getByLabel("Value of THEIRS").fill("unsaved");
    front.missing = /\/picture$/;
    await page.locator(".disconnected").waitFor();
    front.missing = undefined;
    await page.locator(".disconnected").waitFor({ state: "detached" });
    expect(await dialog().count()).toBe(1);
    expect(await page.getByLabel("Value of THEIRS").inputValue()).toBe("unsaved");
    await press("Cancel");
  });

  test("asks before it gives a stateful service a second replica", async () => {
    const id = await cluster.createService({
      Name: "ledger",
      Labels: { "shoal.stateful": "true" },
      Mode: { Replicated: { Replicas: 1 } },
      container: { Mounts: [{ Type: "volume", Source: "ledger", Target: "/data" }] },
    });
    await open("ledger");
    await press("Scale");
    await dialog().getByLabel("Replicas").fill("2");
    await dialog().getByText("an empty ledger").waitFor();
    expect(await dialog().getByRole("button", { name: "Scale" }).isDisabled()).toBe(true);
    await dialog().getByLabel("The application supports that").check();
    await confirm("Scale");
    expect(specOf("ledger").Mode).toEqual({ Replicated: { Replicas: 2 } });
    await cluster.call("DELETE", `/services/${id}`);
  });

  test("scales, changes the image, and shows a completed rollback as a recovery", async () => {
    await open("web");
    await press("Scale");
    await dialog().getByLabel("Replicas").fill("1.5");
    await dialog().getByText("Enter a whole number").waitFor();
    await dialog().getByLabel("Replicas").fill("5");
    await confirm("Scale");
    expect(specOf("web").Mode).toEqual({ Replicated: { Replicas: 5 } });

    await press("Change image");
    await dialog().getByLabel("Image", { exact: true }).fill("registry.test/public/web:2");
    await confirm("Change image");
    expect(specOf("web").TaskTemplate.ContainerSpec.Image).toEndWith(`:2@${DIGEST}`);
    await press("Roll back");
    await dialog().getByText("nginx:1.27").waitFor();
    await confirm("Roll back");
    const service = cluster.service(idOf("web"));
    expect(service.spec.TaskTemplate.ContainerSpec.Image).toBe("nginx:1.27");
    const updateStatus = { state: "rollback_completed", startedAtMs: 0, message: "" } as const;
    cluster.ports.put("service", { ...service, updateStatus });
    await page.locator(".notice.healthy").getByText("Rollback completed").waitFor();
    expect(await page.locator("main :is(.critical, .warning)").count()).toBe(0);
  });

  test("shows an update batch by batch, with the errors of its tasks", async () => {
    const startedAtMs = Date.now() - 60_000;
    const updateStatus = { state: "updating", startedAtMs, message: "update in progress" } as const;
    cluster.ports.put("service", { ...cluster.service(idOf("cart")), updateStatus });
    const failed = { state: "failed", err: "no database" } as const;
    addTask("cart", { id: "cart1a", slot: 1, ...failed }, { createdAtMs: startedAtMs });
    addTask("cart", { id: "cart1b", slot: 1 }, { createdAtMs: startedAtMs + 9_000 });
    addTask("cart", { id: "cart2", slot: 2, ...failed }, { createdAtMs: startedAtMs + 20_000 });
    await open("cart");
    expect(await rowsOf("updated tasks")).toEqual([
      expect.stringMatching(/^cart\.2 Failed .* ago no database$/),
      expect.stringMatching(/^cart\.1 Running .* The previous task stopped: no database$/),
    ]);
  });

  test("removes a service only after its name is typed", async () => {
    await open("spare");
    await press("Remove");
    expect(await dialog().getByRole("button", { name: "Remove" }).isDisabled()).toBe(true);
    await page.getByLabel("Type spare to confirm").fill("spare");
    await confirm("Remove");
    await page.getByRole("heading", { name: "Services" }).waitFor();
    expect(idOf("spare")).toBe("");
  });

  test("runs a job, and lists its runs with the latest log", async () => {
    await visit(page, "jobs");
    expect(await rowsOf("jobs")).toEqual([
      expect.stringMatching(/^report .*0 3 \* \* \* Europe\/Berlin .*Never/),
    ]);
    const runNow = async (wish: TaskWish, jobIteration: number) => {
      await press("Run now");
      await confirm("Run now");
      expect(cluster.service(idOf("report")).jobStatus?.iteration).toBe(jobIteration);
      addTask("report", wish, { jobIteration, desiredState: "complete" });
    };
    await runNow({ id: "report1", slot: 1 }, 1);
    await runNow({ id: "report2", slot: 1, state: "complete" }, 2);
    await page.getByRole("link", { name: "report" }).click();
    await page.getByText("Error: no database").first().waitFor();
    expect(await rowsOf("runs")).toEqual([
      expect.stringContaining("Succeeded"),
      expect.stringContaining("Stopped"),
    ]);

    front.missing = /\/runs$/;
    await open("report", "tasks");
    await open("report");
    await page.getByText("does not record runs").waitFor();
    front.missing = undefined;
  });

  test("a task's page shows only the events that concern the task", async () => {
    await visit(page, "task/webtask2/events");
    await page.getByText("failed: task: non-zero exit (1)").waitFor();
    expect(await page.getByText("state ready → down").count()).toBe(0);
    await visit(page, "task/webtask1/events");
    await page.getByText("2 tasks moved to edge-4, edge-5: edge-7 is down").waitFor();
    expect(await page.getByText("failed: task: non-zero exit (1)").count()).toBe(0);
  });

  test("is accessible and fits a phone screen", async () => {
    await page.setViewportSize({ width: 390, height: 800 });
    await page.emulateMedia({ colorScheme: "dark" });
    const at = (name: string, tab: string) => `service/${idOf(name)}/${tab}`;
    for (const address of [
      at("search", "overview"),
      at("orders", "tasks"),
      at("api", "configuration"),
    ]) {
      await visit(page, address);
      const found = {
        violations: await accessibilityViolations(page),
        overflows: await overflows(page),
      };
      expect({ address, ...found }).toEqual({ address, violations: [], overflows: false });
    }
  });

  test("a task's shell accepts input and shows its exit code", async () => {
    const socketPath = `${cluster.socket}.proxy`;
    const engineSocket = `${cluster.socket}.exec`;
    const exec = await startFakeExec(engineSocket);
    const proxy = await startApiProxy({
      socketPath,
      innerSocketPath: cluster.socket,
      engineSocket,
    });
    try {
      await reopen(createClusterApi({ type: "unix", path: socketPath }), "task/webtask1/shell");
      await press("Open a shell");
      await page.locator(".xterm").getByText("welcome").first().waitFor();
      await page.keyboard.type("exit 4\n");
      await page.getByText("The shell exited with code 4").waitFor();
      expect(exec.sizes[0]).toMatch(/^h=\d+&w=\d+$/);
    } finally {
      await proxy.close();
      exec.server.close();
    }
  });

  test.each([
    ["look", []],
    ["run", ["Scale", "Restart", "Roll back"]],
  ] as const)(
    "a stack's user with the role %s sees only the allowed actions",
    async (access, labels) => {
      front.caller = { name: "erin", access, stacks: ["shop"] };
      await reopen(front.api, `service/${idOf("api")}/configuration`);
      await page.getByText("THEIRS").waitFor();
      expect(await page.locator(".page-head button").allInnerTexts()).toEqual([...labels]);
    },
  );
});
