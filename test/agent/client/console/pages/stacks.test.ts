/** Tests the stack pages and the stack editor in a browser. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { Browser, Page } from "playwright-core";
import { type ClusterApi, createClusterApi } from "../../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import type { StackRevision } from "../../../../../core/objects/stack.ts";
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

const COMPOSE = `services:
  web:
    image: web:\${TAG}
    environment: { GREETING: "\${GREETING}" }
    secrets: [key, password]
    configs: [site]
    deploy: { replicas: 2 }
  db: { image: db }
secrets:
  key: { file: ./key }
  password: { environment: PASSWORD }
configs:
  site: { file: ./site.conf }
`;

describe.skipIf(browserObstacle() !== undefined)("the stack pages", () => {
  let cluster: FakeCluster;
  let api: ClusterApi;
  let shown: Console;
  let browser: Browser;
  let page: Page;
  let problems: string[];
  const received: Promise<string>[] = [];
  beforeAll(async () => {
    cluster = startFakeCluster();
    api = createClusterApi({ type: "unix", path: cluster.socket });
    shown = await startConsole({ api, port: 0, isReadOnly: false });
    browser = await startBrowser();
    ({ page, problems } = await openPage(browser, shown.link()));
    page.on("response", (response) => {
      if (response.url().includes("/stacks")) received.push(response.text().catch(() => ""));
    });
  });
  afterEach(async () => {
    expect(problems.splice(0).filter((text) => !text.includes("Failed to load"))).toEqual([]);
    expect((await Promise.all(received.splice(0))).join()).not.toMatch(/hush|aHVza/);
  });
  afterAll(async () => {
    await browser.close();
    await shown.stop();
    await cluster.stop();
  });

  const deploy = async (name: string, Env: Record<string, string> = {}, more = {}) => {
    const response = await cluster.call("PUT", `/shoal/v1/stacks/${name}`, {
      Files: [{ Name: "compose.yaml", Text: COMPOSE }],
      Env: { TAG: "1", GREETING: "hello", PASSWORD: "hush-password", ...Env },
      Contents: { "./key": btoa("hush-key"), "./site.conf": btoa("listen 80\r\nroot /www\r\n") },
      ResolveImage: "never",
      ...more,
    });
    expect(response).toMatchObject({ status: 200 });
  };
  const reviseCurrent = (name: string, change: (revision: StackRevision) => StackRevision) => {
    const stack = cluster.ports.rows.stackByName(name)!;
    const revisions = [...stack.revisions.slice(0, -1), change(stack.revisions.at(-1)!)];
    cluster.ports.rows.put("stack", { ...stack, revisions });
  };
  const container = (name: string) =>
    cluster.ports.rows.serviceByName(name)?.spec.TaskTemplate.ContainerSpec;
  const click = (name: string | RegExp) => page.getByRole("button", { name, exact: true }).click();
  const dialog = () => page.getByRole("dialog");
  const confirm = async (name: string | RegExp) => {
    await dialog().getByRole("button", { name, exact: true }).click();
    await dialog().waitFor({ state: "detached" });
  };
  const upload = async (button: string, name: string, buffer: Buffer) => {
    const chooser = page.waitForEvent("filechooser");
    await click(button);
    await (await chooser).setFiles({ name, mimeType: "text/plain", buffer });
  };
  const editor = (name: string) => page.getByRole("textbox", { name, exact: true });

  test("edits a variable and a config of a stack with secrets, and rolls back", async () => {
    await deploy("shop");
    const secrets = container("shop_web")?.Secrets;
    await visit(page, "stacks");
    await page.getByRole("link", { name: "shop", exact: true }).click();
    await page.getByRole("link", { name: "Edit", exact: true }).click();
    await click("Review changes");
    await dialog().getByText("No changes").waitFor();
    await confirm("Close");

    await page.getByLabel("Value of GREETING").fill("<b>hi</b>");
    await page
      .getByRole("row", { name: "site.conf" })
      .getByRole("button", { name: "Edit" })
      .click();
    await editor("./site.conf").getByText("listen 80").waitFor();
    await page.keyboard.press("End");
    await page.keyboard.type("80");
    expect(await accessibilityViolations(page)).toEqual([]);
    await click("Review changes");
    await dialog().getByRole("row", { name: 'Env GREETING "hello" "<b>hi</b>"' }).waitFor();
    expect(await dialog().locator(".diff :is(.removed, .added)").allTextContents()).toEqual([
      "1-listen 80",
      "1+listen 8080",
    ]);
    expect(await dialog().innerText()).not.toContain("shop_db");
    expect(await accessibilityViolations(page)).toEqual([]);
    await confirm("Deploy revision 2");
    await page.getByText("Deploying revision 2", { exact: true }).waitFor();
    expect(container("shop_web")).toMatchObject({ Env: ["GREETING=<b>hi</b>"], Secrets: secrets });
    const config = cluster.ports.rows.config(
      String(container("shop_web")?.Configs?.[0]?.["ConfigID"]),
    );
    expect(atob(config?.spec.Data ?? "")).toBe("listen 8080\r\nroot /www\r\n");

    await visit(page, "stack/shop/revisions");
    await click("Changes");
    await dialog().getByText("listen 8080").waitFor();
    await confirm("Close");
    await click("Roll back");
    await dialog().getByRole("row", { name: 'Env GREETING "<b>hi</b>" "hello"' }).waitFor();
    await confirm("Roll back");
    await page.getByText("Rollback to revision 1").waitFor();
    expect(container("shop_web")?.Env).toEqual(["GREETING=hello"]);
  });

  test("deploys uploaded files, after listing their problems", async () => {
    await visit(page, "deploy");
    await page.getByLabel("Stack name").fill("shop");
    await editor("compose.yaml").fill("services:\n  a:\n    imagine: x\n    ports: [x]\n");
    await click("Review changes");
    await page.getByText("Stack shop exists").waitFor();
    await page.getByLabel("Stack name").fill("wiki");
    await click("Review changes");
    await click("compose.yaml:4");
    await page.locator(".cm-activeLineGutter", { hasText: "4" }).waitFor();
    expect(await page.locator(".cm-problem").allTextContents()).toContain("    imagine: x");

    const text = `\ufeffservices: {a: {image: "a:\${TAG}", secrets: [k]}}\r\nsecrets: {k: {file: k.bin}}`;
    await upload("Upload", "wiki.yml", Buffer.from(text, "utf16le"));
    await editor("wiki.yml").getByText("k.bin").waitFor();
    await click("Review changes");
    await click("Add k.bin");
    await upload("Upload a file", "other-name", Buffer.from([0xff, 0, 1]));
    await confirm("Use this file");
    await click("Review changes");
    await page.getByText("The variable TAG is not set").waitFor();
    await upload("Upload .env", ".env", Buffer.from('export TAG="7"\r\n'));
    await page.getByLabel("Value of TAG").waitFor();
    await click("Review changes");
    await dialog().getByText("Added: 3 bytes").waitFor();
    await confirm("Deploy revision 1");
    await page.getByRole("heading", { name: "wiki" }).waitFor();
    expect(container("wiki_a")?.Image).toBe("a:7");
  });

  test("keeps unsaved edits, and does not overwrite another deployment", async () => {
    await deploy("blog");
    await visit(page, "deploy/blog");
    await page.getByLabel("Value of GREETING").fill("mine");
    await visit(page, "stacks");
    const leave = `!dispatchEvent(new Event("beforeunload", { cancelable: true }))`;
    expect(await page.evaluate<boolean>(leave)).toBe(true);
    await visit(page, "deploy/blog");
    expect(await page.getByLabel("Value of GREETING").inputValue()).toBe("mine");
    await click("Review changes");
    await dialog().waitFor();
    await deploy("blog", { TAG: "2" });
    await click("Deploy revision 2");
    await dialog().getByText("your edit was not deployed").waitFor();
    await confirm("Cancel");
    await click("Review changes");
    await page.getByText("Revision 2 was deployed while you were editing").waitFor();
    await click("Keep my edits");
    await click("Review changes");
    await confirm("Deploy revision 3");
    expect(container("blog_web")).toMatchObject({ Image: "web:2", Env: ["GREETING=mine"] });
    expect(await page.evaluate<boolean>(leave)).toBe(false);
  });

  test("says what is missing for a stack from an older version or another client", async () => {
    await deploy("old");
    reviseCurrent("old", ({ sealedInputs: _inputs, ...revision }) => revision);
    await visit(page, "deploy/old");
    await page.getByText("The variables and referenced files are not stored").waitFor();
    await click("Review changes");
    await page.getByRole("button", { name: "Add PASSWORD" }).waitFor();
    await page.getByRole("button", { name: "Add ./key" }).waitFor();

    const Labels = { "com.docker.stack.namespace": "legacy" };
    await cluster.createService({ Name: "legacy_web", Labels });
    await visit(page, "stack/legacy");
    await page.getByText("This stack has no revisions").waitFor();
    await page.getByRole("link", { name: "Edit", exact: true }).click();
    await page.getByText("The cluster does not have the files of legacy").waitFor();
  });

  test("promotes a canary, shows a failure, and removes the stack", async () => {
    await deploy("news");
    reviseCurrent("news", ({ supervision: _supervision, ...rest }) => ({
      ...rest,
      outcome: "converged",
    }));
    const web = () => cluster.ports.rows.serviceByName("news_web");
    for (const slot of [1, 2]) cluster.addTask(web()!.id, { id: `news${slot}`, slot });
    await deploy("news", { TAG: "2" }, { Canary: 1 });
    reviseCurrent("news", (revision) => ({ ...revision, outcome: "canary" }));
    expect(web()?.canary).toBeDefined();
    await visit(page, "stack/news");
    await page.getByRole("button", { name: "Roll back to revision 1" }).waitFor();
    await click("Promote");
    await confirm("Promote");
    expect(web()?.canary).toBeUndefined();

    const failure = { message: "news_web exited with 3", service: "news_web" };
    reviseCurrent("news", (revision) => ({ ...revision, outcome: "failed", failure }));
    await page.getByRole("alert").getByText(failure.message).waitFor();
    await click("Remove");
    await dialog().getByText("Volumes and their data are kept").waitFor();
    await page.getByLabel("Type news to confirm").fill("news");
    await confirm("Remove");
    await page.getByRole("heading", { name: "Stacks" }).waitFor();
    await waitFor(
      "the stack is removed",
      () => cluster.ports.rows.stackByName("news") === undefined,
    );
  });

  test("fits a narrow screen, and shows a viewer neither files nor actions", async () => {
    await deploy("docs");
    await page.setViewportSize({ width: 390, height: 800 });
    await page.emulateMedia({ colorScheme: "dark" });
    for (const address of ["stacks", "stack/docs/revisions", "stack/docs/files", "deploy/docs"]) {
      await visit(page, address);
      expect([address, await overflows(page)]).toEqual([address, false]);
    }
    expect(await accessibilityViolations(page)).toEqual([]);

    const call: ClusterApi["call"] = async (path, options) =>
      path === "/shoal/v1/access"
        ? Response.json({ name: "vera", access: "look" })
        : api.call(path, options);
    const viewer = await startConsole({ api: { ...api, call }, port: 0, isReadOnly: false });
    try {
      await page.goto(viewer.link());
      await visit(page, "stack/docs/files");
      await page.getByRole("link", { name: "docs_web" }).waitFor();
      expect(await page.locator(".tabs a").allTextContents()).toEqual([
        "Overview",
        "Logs",
        "Events",
      ]);
      expect(await page.locator(".page-head .actions > *").count()).toBe(0);
      await visit(page, "deploy/docs");
      await page.getByText("You cannot deploy stacks").waitFor();
      await page.goto("about:blank");
    } finally {
      await viewer.stop();
    }
  });
});
