/** Temporary directories and namespaces for benchmarks, which are cleaned up even after a failure or an interrupt. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { commandRunner, type RunCommand } from "../../net/mesh/backends/backend.ts";

const SIGNALS = ["SIGINT", "SIGTERM"] as const;

/** Registers a cleanup function. Cleanups run in reverse order. */
export type OnEnd = (stop: () => Promise<unknown>) => void;

async function withEnds<T>(measure: (onEnd: OnEnd) => Promise<T>): Promise<T> {
  const stops: (() => Promise<unknown>)[] = [];
  const stopAll = async () => {
    for (const stop of stops.splice(0).reverse()) await stop();
  };
  let isInterrupted = false;
  const onSignal = () => {
    isInterrupted = true;
    void stopAll().finally(() => process.exit(130));
  };
  for (const signal of SIGNALS) process.once(signal, onSignal);
  try {
    return await measure((stop) => stops.push(stop));
  } catch (error) {
    // After an interrupt, failures are caused by the cleanup. Wait for the process to exit instead of reporting them.
    if (isInterrupted) await new Promise(() => undefined);
    throw error;
  } finally {
    for (const signal of SIGNALS) process.off(signal, onSignal);
    await stopAll();
  }
}

/** Runs a measurement in a temporary directory. */
export function inWorkDir<T>(measure: (dir: string, onEnd: OnEnd) => Promise<T>): Promise<T> {
  return withEnds((onEnd) => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-bench-"));
    onEnd(async () => rmSync(dir, { recursive: true, force: true }));
    return measure(dir, onEnd);
  });
}

/** Runs a measurement in a new network namespace with loopback up. `run` executes commands inside it. */
export function inNamespace<T>(
  measure: (path: string, run: RunCommand, onEnd: OnEnd) => Promise<T>,
): Promise<T> {
  const name = `shbench${process.pid}`;
  const root = commandRunner();
  return withEnds(async (onEnd) => {
    const made = await root(["ip", "netns", "add", name]);
    if (made.code !== 0) throw new Error(`Cannot make a network namespace: ${made.stderr}`);
    onEnd(() => root(["ip", "netns", "del", name]));
    const path = `/run/netns/${name}`;
    const run = commandRunner(["nsenter", `--net=${path}`]);
    await run(["ip", "link", "set", "lo", "up"]);
    return measure(path, run, onEnd);
  });
}
