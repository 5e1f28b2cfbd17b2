/** Tests the volume, backup, secret, config, route and network pages in a real browser, over TLS with real roles. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { Browser, Page } from "playwright-core";
import { type ClusterApi, createClusterApi } from "../../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import { assert } from "../../../../../core/assert.ts";
import type { Operation } from "../../../../../core/objects/operation.ts";
import {
  type AuthzCluster,
  FOREIGN,
  labelsOf,
  startAuthzCluster,
} from "../../../api/authz-cluster.ts";
import { NODE_ID } from "../../../api/fake-ports.ts";
import {
  accessibilityViolations,
  browserObstacle,
  openPage,
  overflows,
  startBrowser,
  visit,
} from "../browser.ts";

const obstacle = browserObstacle();
const MARKUP = '<img src=x onerror="document.title=`taken`">';
const PAGES = [
  "volumes",
  "volume/shop_data",
  "backups",
  "backups/shop_web",
  "secrets",
  "configs",
  "configs/shop_key",
  "routes",
  "routes/certificates",
  "routes/proxies",
  "network",
];

describe.skipIf(obstacle !== undefined)(`resource pages (${obstacle ?? "chromium"})`, () => {
  let authz: AuthzCluster;
  let browser: Browser;
  let page: Page;
  let problems: string[];
  const consoles: Console[] = [];

  const rows = () => authz.cluster.ports.rows;
  const connect = async (api: ClusterApi) => {
    const shown = await startConsole({ api, port: 0, isReadOnly: false });
    consoles.push(shown);
    return openPage(browser, shown.link(), { viewport: { width: 1280, height: 800 } });
  };
  const connectAs = (user: string) => connect(createClusterApi(authz.targetOf(user)));
  const dialog = () => page.getByRole("dialog");
  const row = (text: string) => page.getByRole("row").filter({ hasText: text });
  const press = (name: string, within = page.locator("main")) =>
    within.getByRole("button", { name, exact: true }).click();
  const confirm = (name: string, typed?: string) =>
    authz.applying(async () => {
      if (typed !== undefined) await dialog().getByLabel(`Type ${typed} to confirm`).fill(typed);
      await press(name, dialog());
      await dialog().waitFor({ state: "detached" });
    });
  const running = (kind: string) => {
    const found = rows()
      .operations()
      .find(({ details, state }) => details.kind === kind && state === "running");
    assert(found !== undefined, `No ${kind} is running`);
    return found;
  };
  const change = (kind: string, fields: Partial<Operation>) =>
    rows().put("operation", { ...running(kind), updatedAtMs: Date.now(), ...fields });
  const create = (path: string, body: object) =>
    authz.applying(() => authz.cluster.call("POST", path, body));

  beforeAll(async () => {
    authz = await startAuthzCluster();
    browser = await startBrowser();
    ({ page, problems } = await connectAs("all"));
  });
  afterEach(() => {
    // The browser logs every response with an error status, and some tests provoke those.
    expect(
      problems.splice(0).filter((text) => !text.startsWith("Failed to load resource")),
    ).toEqual([]);
  });
  afterAll(async () => {
    await browser.close();
    await Promise.all(consoles.map((shown) => shown.stop()));
    await authz.stop();
  });

  test("a restore says what stops and what is replaced, and is followed across a reload", async () => {
    await visit(page, "volume/shop_data");
    await press("Restore");
    await dialog()
      .getByText("These tasks stop until the restore has finished: shop_web.1.")
      .waitFor();
    expect(await dialog().innerText()).toContain(
      "All files in shop_data on alpha are replaced with those of snapshot aaaaaaaa",
    );
    expect(await dialog().getByRole("button", { name: "Restore" }).isDisabled()).toBe(true);
    expect(
      rows()
        .operations()
        .filter(({ details }) => details.kind === "restore"),
    ).toEqual([]);
    expect(await accessibilityViolations(page)).toEqual([]);
    await confirm("Restore", "shop_data");
    expect(running("restore").details).toMatchObject({
      pending: [{ snapshotId: "a".repeat(64), nodeId: NODE_ID, volumes: ["shop_data"] }],
    });

    change("restore", { message: "Writing", progress: { doneBytes: 1_024, totalBytes: 4_096 } });
    await page.reload();
    await page.getByText("1.0 KiB of 4.0 KiB", { exact: true }).waitFor();
    await press("Cancel operation");
    expect(await dialog().innerText()).toContain("marked as incomplete");
    await confirm("Stop the operation");
    expect(running("restore").isCancelled).toBe(true);
    change("restore", { state: "failed", message: MARKUP });
    const outcome = page.locator(".notice").filter({ hasText: "Cancelled: restore shop_web" });
    expect(await outcome.innerText()).toContain(MARKUP);
  });

  test("a restore into a new volume shows the cluster's objection to a name", async () => {
    await visit(page, "volume/shop_data");
    await press("Restore");
    await dialog().getByLabel("Destination").selectOption("new");
    await dialog().getByLabel("Name of the new volume").fill("bank_data");
    await press("Restore", dialog());
    await dialog().getByText("volume bank_data already exists").waitFor();
    await dialog().getByLabel("Name of the new volume").fill("shop_copy");
    await confirm("Restore");
    expect(running("restore").details).toMatchObject({ newVolume: "shop_copy" });
    change("restore", { state: "done" });
  });

  test("a failed backup shows its reason, and can be forced", async () => {
    await visit(page, "backups");
    await press("Back up now", row("bank_web"));
    await confirm("Back up");
    change("backup", { state: "failed", message: "the volume may be new and empty" });
    const service = page
      .getByRole("table", { name: "backups" })
      .getByRole("row")
      .filter({ hasText: "bank_web" });
    await service.getByText("Failed").waitFor();
    await press("Back up now", service);
    await dialog().getByText("the volume may be new and empty").waitFor();
    await dialog().getByRole("checkbox").check();
    await confirm("Back up");
    expect(running("backup").details).toMatchObject({ serviceName: "bank_web", isForced: true });
    change("backup", { state: "done", updatedAtMs: Date.now() + 1 });
    await service.getByText("Backed up").waitFor();
  });

  test("an unused copy can be removed, and one in use cannot", async () => {
    await visit(page, "volumes");
    expect(await row("bank_old").innerText()).toContain("Orphan, node removed");
    await visit(page, "volume/bank_data");
    await press("Remove");
    await dialog().getByLabel("Type bank_data to confirm").fill("bank_data");
    await press("Remove", dialog());
    await dialog().getByText("uses it; remove or move service bank_web").waitFor();
    await press("Cancel", dialog());
    await visit(page, "volume/bank_old");
    await press("Remove");
    expect(await dialog().innerText()).toContain("Only the record is deleted");
    await confirm("Remove", "bank_old");
    expect(running("removal").details).toMatchObject({ name: "bank_old", nodeId: "removed" });
  });

  test("a secret is created and removed, and its data is never sent to the browser", async () => {
    await visit(page, "secrets");
    await press("Remove", row("shop_password"));
    expect(await dialog().innerText()).toContain("These services use the secret: shop_web");
    await press("Close", dialog());
    await press("Create secret");
    await dialog().getByLabel("Name").fill("token");
    await dialog().getByLabel("Stack").selectOption("shop");
    await dialog().getByLabel("Data").fill("hunter2");

    await confirm("Create");
    const secret = rows().secretByName("token");
    expect(secret?.spec.Labels).toEqual(labelsOf("shop"));
    const listed = await page.evaluate<object[]>(
      `fetch("data?kind=secret").then((one) => one.json())`,
    );
    expect(listed).toContainEqual({
      id: secret?.id,
      name: "token",
      stack: "shop",
      createdAtMs: secret?.createdAtMs,
      users: [],
    });
    await press("Remove", row("token"));
    await confirm("Remove", "token");
    expect(rows().secretByName("token")).toBeUndefined();
  });

  test("a config keeps its bytes, and markup, binary and large data are shown safely", async () => {
    const binary = Buffer.from([0, 255, 13, 10, 128]);
    const text = `${MARKUP}\n\tgrüße 😀\n`;
    const upload = (buffer: Buffer) =>
      dialog()
        .locator("input[type=file]")
        .setInputFiles({ name: "file", mimeType: "text/plain", buffer });
    await visit(page, "configs");
    await press("Create config");
    await dialog().getByLabel("Name").fill("markup");
    await dialog().getByLabel("Data").fill(text);
    await confirm("Create");
    await press("Create config");
    await dialog().getByLabel("Name").fill("binary");
    await dialog().getByLabel("Source").selectOption("file");
    await upload(Buffer.alloc(1_024_000));
    await dialog().getByText("must have less than 1024000").waitFor();
    await upload(binary);
    await confirm("Create");
    await create("/configs/create", { Name: "large", Data: btoa("x".repeat(500_000)) });

    const content = page.getByRole("region", { name: "Content of the config" });
    await visit(page, "configs/markup");
    expect(await content.textContent()).toBe(text);
    await visit(page, "configs/large");
    await page.getByText("Only the first 100,000 characters are shown").waitFor();
    await visit(page, "configs/binary");
    await page.getByText("This config is not text").waitFor();
    const download = page.waitForEvent("download");
    await page.getByRole("link", { name: "Download" }).click();
    expect(await Bun.file(await (await download).path()).bytes()).toEqual(new Uint8Array(binary));
  });

  test("routes say how to enable ingress, and then show their certificates", async () => {
    await visit(page, "routes");
    await page.getByText("shoal ingress enable --acme-email").waitFor();
    expect(await row("https://shop.test/").innerText()).toContain("Not served");

    const { ports } = authz.cluster;
    await authz.applying(() =>
      authz.cluster.call("PUT", "/shoal/v1/ingress", {
        ACME: { Email: "ops@example.test", Directory: "https://127.0.0.1:1/dir" },
      }),
    );
    const nowMs = ports.nowMs();
    const issued = {
      chainPem: "",
      sealedKey: "",
      digest: "",
      issuer: "Example CA",
      notBeforeMs: nowMs,
      notAfterMs: nowMs + 90 * 86_400_000,
      storedAtMs: nowMs,
    };
    const meta = { version: 1, createdAtMs: 1, updatedAtMs: 1 };
    rows().put("certificate", {
      ...meta,
      id: "one",
      source: "acme",
      name: "shop.test",
      names: ["shop.test"],
      issued,
    });
    await page.reload();
    await row("https://shop.test/").getByText("Example CA").waitFor();
    // The fake leader does not report the proxies.
    expect(await row("https://shop.test/").innerText()).toMatch(/Unknown[^]*Valid/);
    await visit(page, "stack/shop");
    await page.getByRole("link", { name: "https://shop.test/" }).waitFor();
    await visit(page, "routes/certificates");
    await press("Renew", row("Example CA"));
    await confirm("Renew");
    expect(rows().certificates()).toMatchObject([{ isRenewalRequested: true }]);
    await press("Remove", row("Example CA"));
    expect(await dialog().innerText()).toContain("HTTPS for shop.test fails");
    await confirm("Remove", "shop.test");
    expect(rows().certificates()).toEqual([]);
  });

  test("the network page shows connections and findings, and removes an unused network", async () => {
    const { ports } = authz.cluster;
    const service = authz.cluster.service(rows().serviceByName("shop_web")?.id ?? "");
    const port = { TargetPort: 8080, Protocol: "tcp" } as const;
    ports.put("service", {
      ...service,
      endpoint: {
        specVersion: service.specVersion,
        mode: "vip",
        virtualIps: [],
        ports: [
          { ...port, PublishedPort: 8000, PublishMode: "ingress" },
          { ...port, PublishedPort: 9000, PublishMode: "host" },
        ],
      },
    });
    ports.connections = async () => [
      { nodeId: NODE_ID, ports: [{ port: 8000, protocol: "tcp", taskId: "shop_task", count: 12 }] },
      { nodeId: "node3", ports: [{ port: 8000, protocol: "tcp", taskId: "shop_task", count: 9 }] },
      { nodeId: "node2", ports: [], problem: "it has no session with the leader" },
    ];
    await visit(page, "network");
    await row("8000/tcp").getByRole("cell", { name: "21", exact: true }).waitFor();
    expect(await row("8000/tcp").innerText()).toContain(
      "alpha → shop_web.1 (12); gamma → shop_web.1 (9)",
    );
    expect(await row("9000/tcp").innerText()).toContain("Not counted");
    await page.getByText("beta (it has no session with the leader)").waitFor();
    expect(await row("net1").innerText()).toMatch(/In use[^]*\d+ of 253 free[^]*bank_web/);
    expect(await row("net1").getByRole("button").count()).toBe(0);
    await press("Remove", row("bank_net"));
    await confirm("Remove");
    expect(
      rows()
        .networks()
        .map(({ spec }) => spec.Name),
    ).not.toContain("bank_net");
    await press("Check the network");
    await row("open port 53").first().waitFor();
  });

  test.each(["volume/shop_data", "backups", "configs/shop_key", "routes", "network"])(
    "%s is accessible, and fits a narrow screen",
    async (address) => {
      await page.setViewportSize({ width: 390, height: 800 });
      await page.emulateMedia({ colorScheme: "dark" });
      await visit(page, address);
      expect(await overflows(page)).toBe(false);
      expect(await accessibilityViolations(page)).toEqual([]);
    },
  );

  test("a stack's viewer sees only that stack, no actions and no failed requests", async () => {
    const viewer = await connectAs("look-shop");
    const texts = new Map<string, string>();
    for (const address of PAGES) {
      await visit(viewer.page, address);
      texts.set(address, await viewer.page.locator("main").innerText());
      expect(
        await viewer.page
          .getByRole("button", { name: /Remove|Restore|Back up|Create|Cancel|Renew/ })
          .count(),
      ).toBe(0);
    }
    // A network of no stack is visible to every user.
    expect([...texts.values()].join().replaceAll("loner_net", "")).not.toMatch(FOREIGN);
    expect(texts.get("volume/shop_data")).toContain("aaaaaaaa");
    expect(texts.get("secrets")).toContain("listing secrets requires the deployer role");
    expect(texts.get("routes/certificates")).toContain("Only admins can list certificates");
    expect(viewer.problems).toEqual([]);
    await viewer.page.close();
  });

  test("a manager of version 0.2.0 is reported as too old", async () => {
    const api = createClusterApi(authz.targetOf("all"));
    const old = (path: string) =>
      path.replace(
        /^\/shoal\/v1\/(?=volumes|backups|operations|ingress|cluster-backup)/,
        "$&missing-",
      );
    const user = await connect({
      ...api,
      call: (path, options) => api.call(old(path), options),
      json: (path, options) => api.json(old(path), options),
    });
    for (const address of ["volumes", "volume/shop_data", "backups", "routes"]) {
      await visit(user.page, address);
      expect(await user.page.locator("main").innerText()).toMatch(
        /is too old .* Upgrade the cluster/,
      );
    }
    await user.page.close();
  });
});
