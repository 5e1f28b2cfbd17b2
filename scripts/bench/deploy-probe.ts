/**
 * `deploy-probe.ts VERSION URL...` polls each URL until it responds with the sample project's version, and prints the
 * time at which the last one did. It runs in a lab's network namespace, and its caller sets the timeout.
 */
import { setTimeout as sleep } from "node:timers/promises";

const POLL_MS = 25;
const REQUEST_TIMEOUT_MS = 1_000;
const [version, ...urls] = process.argv.slice(2);

async function servesVersion(url: string): Promise<boolean> {
  try {
    const response = await fetch(url, {
      keepalive: false,
      signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    return (await response.text()).startsWith(`${version}@`);
  } catch {
    // No task listens during a stop-first update.
    return false;
  }
}

for (const url of urls) while (!(await servesVersion(url))) await sleep(POLL_MS);
console.log(Date.now());
