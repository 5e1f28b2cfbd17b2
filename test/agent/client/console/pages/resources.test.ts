/** Tests the volume, backup, secret, config, route and network pages in a real browser, over TLS with real roles. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { Browser, Page } from "playwright-core";
import { type ClusterApi, createClusterApi } from "../../../../../agent/client/api-client.ts";
import { type Console, startConsole } from "../../../../../agent/client/console/serve.ts";
import { assert } from "../../../../../core/assert.ts";
import type { Operation } from "../../../../../core/objects/operation.ts";
import { volumeId } from "../../../../../core/objects/volume.ts";
import type { JobRequest } from "../../../../../net/rpc/backup-schemas.ts";
import {
  type AuthzCluster,
  backupLabels,
  FOREIGN,
  labelsOf,
  startAuthzCluster,
} from "../../../api/authz-cluster.ts";
import { makeTask, NODE_ID } from "../../../api/fake-ports.ts";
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
    await dialog().getByRole("checkbox", { name: "create the repository again" }).check();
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
    expect(await dialog().locator(".notice").innerText()).toMatch(
      /Its node was removed, and this record is the only trace of the data\.$/,
    );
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
      directoryUrl: "https://127.0.0.1:1/dir",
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

  describe("a volume with the name of another backed-up service", () => {
    let snapshots: { id: string; atMs: number; tags: string[] }[];
    const snapshot = (letter: string, atMs: number, ...tags: string[]) => ({
      id: letter.repeat(64),
      atMs,
      tags: ["slot=1", "volume=loner_web", ...tags],
    });
    const open = async (button: string) => {
      await visit(page, "volumes");
      await visit(page, "volume/loner_web");
      await press(button);
    };

    beforeAll(async () => {
      const { cluster } = authz;
      const id = await authz.applying(() =>
        cluster.createService({
          Name: "db",
          Labels: {
            ...backupLabels("loner"),
            "shoal.backup.dump": "dump",
            "shoal.backup.load": "load",
          },
          container: { Mounts: [{ Type: "volume", Source: "loner_web", Target: "/data" }] },
        }),
      );
      cluster.ports.put("task", makeTask(cluster.service(id), "db_task"));
      const copy = { nodeId: NODE_ID, name: "loner_web", hostname: "alpha" };
      const meta = { id: volumeId(copy), version: 1, createdAtMs: 1, updatedAtMs: 1 };
      rows().put("volume", { ...meta, ...copy, users: [{ serviceName: "db", slot: 1 }] });
      const { callLeader } = cluster.ports;
      cluster.ports.callLeader = async (method, params, options) => {
        const { job } = params as Partial<JobRequest>;
        if (job?.type !== "list" || !job.tags.includes("service=db"))
          return callLeader(method, params, options);
        const listed = snapshots.map((it) => ({ ...it, tags: [...job.tags, ...it.tags] }));
        return { nodes: [{ nodeId: NODE_ID, result: { snapshots: listed } }] } as never;
      };
      await page.setViewportSize({ width: 1280, height: 800 });
    });

    test("is backed up with its own service", async () => {
      snapshots = [];
      await open("Back up now");
      await dialog().getByRole("heading", { name: "Back up loner_web?" }).waitFor();
      await confirm("Back up");
      expect(running("backup").details).toMatchObject({ serviceName: "db" });
      change("backup", { state: "done" });
    });

    test("gets its latest snapshot only if that is still the confirmed one", async () => {
      snapshots = [snapshot("b", 1, "kind=files")];
      await open("Restore latest");
      await dialog().getByText("those of snapshot bbbbbbbb").waitFor();
      snapshots.push(snapshot("c", 2, "kind=files"), snapshot("d", 3, "kind=files", "incomplete"));
      await dialog().getByLabel("Type loner_web to confirm").fill("loner_web");
      await press("Restore", dialog());
      await dialog().getByText("Check the new plan").waitFor();
      await dialog().getByText("those of snapshot cccccccc").waitFor();
      await confirm("Restore");
      expect(running("restore").details).toMatchObject({
        serviceName: "db",
        pending: [{ snapshotId: "c".repeat(64), volumes: ["loner_web"] }],
      });
      change("restore", { state: "done" });
    });

    test("warns of an incomplete snapshot", async () => {
      snapshots = [snapshot("d", 3, "kind=files", "incomplete")];
      await open("Restore");
      expect(await dialog().innerText()).toContain("This snapshot is incomplete");
      await press("Cancel", dialog());
    });

    test("is replaced by a dump", async () => {
      snapshots = [snapshot("e", 4, "kind=dump")];
      await open("Restore");
      expect(await dialog().getByLabel("Name of the new volume").inputValue()).toBe(
        "loner_web_eeeeeeee",
      );
      await dialog().getByLabel("Destination").selectOption("in-place");
      await dialog().getByText("are deleted, and the dump eeeeeeee is then loaded").waitFor();
      await confirm("Restore", "loner_web");
      expect(running("restore").details).toMatchObject({ pending: [{ isDump: true }] });
      change("restore", { state: "done" });
    });
  });

  test("the cluster state's card shows its alerts, which link to it, and no cancelled run", async () => {
    const Repository = "s3:https://s3.invalid/state";
    const subject = { type: "cluster", id: "cluster", name: "cluster" };
    const base = { severity: "warning", subject, reason: "a reason", consequences: [] };
    const alerts = [
      { ...base, id: "backup/cluster", kind: "backup-overdue", title: "It is overdue" },
      {
        ...base,
        id: `repository//${Repository}`,
        kind: "repository-check",
        title: "Its check failed",
      },
    ];
    const run = { version: 1, createdAtMs: 1, title: "back up", locks: [], fenced: [] };
    const failed = { ...run, details: { kind: "cluster-backup" }, state: "failed" } as const;
    rows().put("operation", { ...failed, id: "failed", updatedAtMs: 1, message: "no space" });
    rows().put("operation", {
      ...failed,
      id: "cancelled",
      createdAtMs: 2,
      updatedAtMs: 2,
      message: "stopped",
      isCancelled: true,
    });
    const api = createClusterApi(authz.targetOf("all"));
    const user = await connect({
      ...api,
      json: async (path, options) => {
        if (path === "/shoal/v1/cluster-backup")
          return { Repository, Timezone: "UTC", Keep: { last: 1 } };
        const body = await api.json(path, options);
        return path === "/shoal/v1/alerts" ? { ...(body as object), alerts } : body;
      },
    });
    await visit(user.page, "alerts");
    const links = user.page.getByRole("link", { name: "Open backups" });
    await links.nth(1).waitFor();
    await links.first().click();
    const card = user.page.locator(".card").filter({ hasText: "Cluster state" }).first();
    await card.getByText("no space").waitFor();
    expect(await card.innerText()).toMatch(/It is overdue[^]*Its check failed/);
    expect(await accessibilityViolations(user.page)).toEqual([]);
    await user.page.close();
  });

  test("the risk of a removal names no service outside the user's stacks", async () => {
    const copy = rows().volumesByName("shop_data")[0];
    assert(copy !== undefined, "The volume is missing");
    const bank = authz.cluster.service(rows().serviceByName("bank_web")?.id ?? "");
    const { ContainerSpec } = bank.spec.TaskTemplate;
    const Mounts = [{ Type: "volume", Source: "shop_data", Target: "/data" }];
    const TaskTemplate = { ...bank.spec.TaskTemplate, ContainerSpec: { ...ContainerSpec, Mounts } };
    rows().put("service", { ...bank, spec: { ...bank.spec, TaskTemplate } });
    rows().put("volume", { ...copy, users: [{ serviceName: "bank_web", slot: 1 }] });
    const list = async (user: string) =>
      (await authz.call(user, "GET", "/shoal/v1/volumes?name=shop_data")).text;
    expect(await list("all")).toContain("it holds the data of service bank_web");
    expect(await list("look-shop")).not.toMatch(FOREIGN);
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
