/** Starts Debian's Chromium from PATH for the console tests. */
import axe from "axe-core";
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";

/** The same engine without the browser's own interface, which Chromium renders anew for every context. */
const HEADLESS_SHELL = "chromium-headless-shell";

/** Returns the reason why no browser can be started, or undefined. */
export function browserObstacle(): string | undefined {
  const missing = ["chromium", HEADLESS_SHELL].find((name) => Bun.which(name) === null);
  return missing && `needs ${missing}: run scripts/setup.sh`;
}

/** Launches `command` with its background network traffic disabled. */
export function startBrowser(command = HEADLESS_SHELL): Promise<Browser> {
  return chromium.launch({
    executablePath: Bun.which(command) ?? command,
    args: [
      "--disable-gpu",
      "--disable-quic",
      "--no-first-run",
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
    ],
  });
}

/** Opens a page in a new context, and collects its policy violations and script errors. */
export async function openPage(
  browser: Browser,
  link: string,
  options: BrowserContextOptions = {},
): Promise<{ page: Page; problems: string[] }> {
  const context = await browser.newContext(options);
  const page = await context.newPage();
  const problems: string[] = [];
  page.on("console", (message) => {
    if (message.type() === "error") problems.push(message.text());
  });
  page.on("pageerror", (error) => void problems.push(String(error)));
  await page.goto(link);
  await page.waitForSelector("h1");
  return { page, problems };
}

/** Opens the page at `address`, such as `service/ID/logs`, and waits until nothing on it is loading. */
export async function visit(page: Page, address: string): Promise<void> {
  await page.evaluate(`new Promise((resolve) => {
    location.hash = ${JSON.stringify(address)};
    requestAnimationFrame(() => requestAnimationFrame(resolve));
  })`);
  await page.locator("main .loading").first().waitFor({ state: "detached" });
}

/** Runs axe-core on the page, and returns its serious and critical violations. */
export async function accessibilityViolations(page: Page): Promise<string[]> {
  // The debugger evaluates the script, because the Content-Security-Policy rejects a script element.
  if (await page.evaluate("!window.axe")) await page.evaluate(`(() => { ${axe.source} })(); 0`);
  const { violations } = await page.evaluate<axe.AxeResults>(
    `axe.run({ resultTypes: ["violations"], preload: false })`,
  );
  return violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .map(
      ({ id, nodes }) =>
        `${id}: ${nodes
          .slice(0, 3)
          .map(({ html }) => html.slice(0, 200))
          .join(" | ")}`,
    );
}

/** Returns true if the page is wider than the window. */
export function overflows(page: Page): Promise<boolean> {
  return page.evaluate("document.documentElement.scrollWidth > innerWidth");
}
