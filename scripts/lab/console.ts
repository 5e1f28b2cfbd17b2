/** Runs `shoal ui` and Chromium as a user would, operates the console, and visits all of its pages. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Browser, Locator, Page } from "playwright-core";
import {
  accessibilityViolations,
  openPage,
  overflows,
  startBrowser,
  visit,
} from "../../test/agent/client/console/browser.ts";
import { HANG_MS, waitFor } from "./command.ts";
import type { Lab } from "./lab.ts";

export const LAYOUTS = {
  light: { colorScheme: "light", width: 1_280, height: 800 },
  dark: { colorScheme: "dark", width: 1_280, height: 800 },
  narrow: { colorScheme: "light", width: 390, height: 800 },
} as const;
export type Layout = keyof typeof LAYOUTS;

export type OpenConsole = {
  page: Page;
  /** The browser's script errors, policy violations and failed requests so far. */
  problems: string[];
  close(): Promise<void>;
} & AsyncDisposable;

/** Starts Chromium in the network namespace of the lab's client, from which no route leaves the lab. */
export function startLabBrowser(lab: Lab): Promise<Browser> {
  const words = lab.client.enter(["chromium"]).map((word) => Bun.$.escape(word));
  const path = join(lab.dir, "chromium");
  writeFileSync(path, `#!/bin/sh\nexec ${words.join(" ")} "$@"\n`, { mode: 0o755 });
  return startBrowser(path);
}

/** Runs `command`, a `shoal ui` command line, and opens its link. @throws {Error} if it exits without a link. */
export async function openConsole(browser: Browser, command: string[]): Promise<OpenConsole> {
  // The kernel stops the console if this process is killed.
  const tied = ["setpriv", "--pdeathsig", "TERM", ...command];
  const child = Bun.spawn(tied, { stdin: "ignore", stdout: "pipe", stderr: "pipe" });
  const stderr = new Response(child.stderr).text();
  const stop = async () => {
    child.kill();
    await child.exited;
  };
  try {
    const reader = child.stdout.pipeThrough(new TextDecoderStream()).getReader();
    let output = "";
    while (!output.includes("\n")) {
      const { value } = await reader.read();
      if (value === undefined) throw new Error(`shoal ui failed: ${(await stderr).trim()}`);
      output += value;
    }
    const { page, problems } = await openPage(browser, output.split("\n")[0] ?? "");
    page.setDefaultTimeout(HANG_MS);
    // Chromium's own message names neither the request nor the reason.
    page.on("response", (response) => {
      if (response.status() < 400) return;
      const path = new URL(response.url()).pathname.split("/").slice(2).join("/");
      response.text().then(
        (body) => problems.push(`${path}: ${body}`),
        () => problems.push(path),
      );
    });
    const close = async () => {
      await Promise.all([page.context().close(), stop()]);
    };
    return { page, problems, close, [Symbol.asyncDispose]: close };
  } catch (error) {
    await stop();
    throw error;
  }
}

/** Opens a page from the navigation, and then follows the links with the given names. */
export async function goTo(page: Page, section: string, ...links: string[]): Promise<void> {
  // The name of the alerts' entry ends with their number.
  const name = new RegExp(`^${section}`);
  await page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name }).click();
  await page.getByRole("heading", { level: 1, name }).waitFor();
  for (const link of links)
    await page.locator("main").getByRole("link", { name: link, exact: true }).first().click();
}

/** Clicks a button in `within`, fills in the dialog that it opens, submits it, and waits until it has closed. */
export async function act(
  within: Locator,
  button: string,
  fields: Record<string, string> = {},
): Promise<void> {
  await within.getByRole("button", { name: button, exact: true }).click();
  const dialog = within.page().getByRole("dialog");
  for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label).fill(value);
  await submit(dialog);
}

/** Submits a dialog. @throws {Error} with the dialog's text if the action fails. */
export async function submit(dialog: Locator): Promise<void> {
  await dialog.locator("button[type=submit]").click();
  const failed = dialog.filter({ has: dialog.page().locator(".notice.critical") });
  await waitFor(
    "the dialog to close",
    async () => (await dialog.count()) === 0 || (await failed.count()) > 0,
  );
  const [text] = await failed.allInnerTexts();
  if (text !== undefined) throw new Error(`The action failed: ${text}`);
}

/** Returns the table rows that contain `text`. */
export function rows(page: Page, text: string | RegExp): Locator {
  return page.locator("main tbody tr").filter({ hasText: text });
}

export async function setLayout(page: Page, layout: Layout): Promise<void> {
  const { colorScheme, width, height } = LAYOUTS[layout];
  await page.emulateMedia({ colorScheme });
  await page.setViewportSize({ width, height });
}

/**
 * Follows the console's links from the overview, and yields each address, such as `service/ID/logs`, while its page is
 * open. New pages and tabs are therefore found without a list. Of each kind of object, such as services, it visits the
 * first `objectsPerKind`, starting with those in `preferred`.
 */
export async function* everyPage(
  page: Page,
  objectsPerKind: number,
  preferred: readonly string[] = [],
): AsyncGenerator<string> {
  const addresses = new Set([""]);
  const skipped = new Set<string>();
  const objects = new Map<string, Set<string>>();
  for (const address of addresses) {
    await visit(page, address);
    const links = await page.evaluate<string[]>(
      `[...document.querySelectorAll('a[href^="#"]')].map((link) => link.hash.slice(1))`,
    );
    // The first tab has two addresses, and this page is one of them.
    const ownTab = await page.evaluate<string | undefined>(
      `document.querySelector("nav.tabs [aria-current]")?.hash.slice(1)`,
    );
    if (ownTab !== undefined && ownTab !== address) {
      skipped.add(ownTab);
      addresses.delete(ownTab);
    }
    const tabs = await page.evaluate<string[]>(
      `[...document.querySelectorAll("nav.tabs a")].map((link) => link.hash.slice(1))`,
    );
    for (const tab of tabs) if (!skipped.has(tab)) addresses.add(tab);
    for (const link of [...preferred, ...links]) {
      const [kind = "", id] = link.split("/");
      const ids = objects.get(kind) ?? new Set();
      if (id !== undefined && ids.size < objectsPerKind) objects.set(kind, ids.add(id));
      if (!skipped.has(link) && (id === undefined || ids.has(id))) addresses.add(link);
    }
    yield address;
  }
}

/** Returns the open page's accessibility violations and layout faults, and takes the browser's errors. */
export async function pageFaults({ page, problems }: OpenConsole): Promise<string[]> {
  return [
    ...(await accessibilityViolations(page)),
    ...((await overflows(page)) ? ["the page is wider than the window"] : []),
    ...((await page.locator("h1").innerText()) === "Page not found" ? ["broken link"] : []),
    ...problems.splice(0),
  ];
}
