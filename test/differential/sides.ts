/**
 * The two clusters of a differential run: `stock` is dockerd's built-in Swarm mode, and `shoal` is the shoal agent on
 * the same dockerd version. Each has its own lab, with identical host names and addresses.
 */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { type CommandResult, HANG_MS, tryRun } from "../../scripts/lab/command.ts";
import { createLab, type Lab, type LabOptions } from "../../scripts/lab/lab.ts";
import { allowSwarm } from "../../scripts/lab/stock-swarm.ts";
import { mayContainShortId, idsIn, type KnownValues } from "./normalise.ts";

export type SideName = "stock" | "shoal";

export type Side = {
  name: SideName;
  lab: Lab;
  saved: Map<string, string>;
  ids: Set<string>;
  /** Runs a shell command with `docker` connected to host number `host`. */
  shell(line: string, cwd: string, host: number, timeoutMs: number): Promise<CommandResult>;
  request(
    host: number,
    method: string,
    path: string,
    body: string | undefined,
    headers: Record<string, string>,
    timeoutMs: number,
  ): Promise<HttpResponse>;
  engineVersion(): Promise<string>;
  /** Restarts the host's orchestrator: dockerd on the Swarm side, the agent on the shoal side. */
  restart(host: number): Promise<void>;
  /**
   * Returns the values to replace with placeholders. Fetches the cluster's IDs if the texts may contain truncated ones.
   */
  known(texts: Iterable<string>): Promise<KnownValues>;
};

export type HttpResponse = { status: number; headers: Headers; text: string };

const LAB_HOSTS = 2;

export async function makeSides(
  { binary, engine }: Pick<LabOptions, "binary" | "engine">,
  progress: (line: string) => void,
): Promise<Side[]> {
  const names: SideName[] = ["stock", "shoal"];
  const made = await Promise.allSettled(
    names.map(async (name) => {
      const lab = await createLab({
        hosts: LAB_HOSTS,
        agents: name === "shoal",
        ...(binary === undefined ? {} : { binary }),
        ...(engine === undefined ? {} : { engine }),
        onProgress: (line) => progress(`${name}: ${line}`),
      });
      if (name === "stock") await allowSwarm(lab);
      return makeSide(name, lab);
    }),
  );
  const sides = made.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []));
  const failure = made.find((result) => result.status === "rejected");
  if (failure) {
    await Promise.allSettled(sides.map((side) => side.lab.down()));
    throw failure.reason;
  }
  return sides;
}

function makeSide(name: SideName, lab: Lab): Side {
  const socket = (host: number) =>
    name === "stock" ? lab.host(host).engineSocket() : lab.host(host).agentSocket();
  const configDir = join(lab.dir, "docker-config");
  mkdirSync(configDir, { recursive: true });
  const side: Side = {
    name,
    lab,
    saved: new Map(),
    ids: new Set(),
    shell: (line, cwd, host, timeoutMs) =>
      tryRun(["sh", "-c", `cd ${cwd} && ${line}`], {
        timeoutMs,
        env: {
          DOCKER_HOST: `unix://${socket(host)}`,
          DOCKER_CONFIG: configDir,
          DOCKER_CLI_HINTS: "false",
          DOCKER_CONTEXT: "",
        },
      }),
    request: async (host, method, path, body, headers, timeoutMs) => {
      const answer = await fetch(`http://d${path}`, {
        unix: socket(host),
        method,
        headers: {
          ...(body === undefined ? {} : { "Content-Type": "application/json" }),
          ...headers,
        },
        ...(body === undefined ? {} : { body }),
        // Compare the redirect itself instead of following it.
        redirect: "manual",
        // The server may close an idle keep-alive connection just as it is reused.
        keepalive: false,
        signal: AbortSignal.timeout(timeoutMs),
      });
      return { status: answer.status, headers: answer.headers, text: await answer.text() };
    },
    engineVersion: async () => {
      const { text } = await side.request(1, "GET", "/version", undefined, {}, HANG_MS);
      const { Version }: { Version: string } = JSON.parse(text);
      return Version;
    },
    restart: async (index) => {
      const host = lab.host(index);
      if (name === "stock") {
        await host.stopDockerd();
        await host.startDockerd({ "live-restore": false });
      } else {
        await host.killAgent("SIGTERM");
        await host.startAgent();
      }
    },
    known: async (given) => {
      const texts = [...given];
      for (const text of texts) for (const id of idsIn(text)) side.ids.add(id);
      if (texts.some(mayContainShortId)) {
        for (const path of ["/nodes", "/services", "/tasks", "/networks", "/secrets", "/configs"]) {
          const answer = await side.request(1, "GET", path, undefined, {}, HANG_MS);
          for (const id of idsIn(answer.text)) side.ids.add(id);
        }
      }
      return { saved: side.saved, ids: side.ids };
    },
  };
  return side;
}
