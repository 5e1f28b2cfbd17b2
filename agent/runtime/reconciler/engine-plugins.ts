/** Implements the Plugins interface (plugins.ts) with the Docker Engine API. */
import { ClusterError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { createEngine } from "../../platform/engine/client.ts";
import { engineRejected, engineUnreachable, unlessStatus } from "../../platform/engine/errors.ts";
import { failureIn, type ProgressLine } from "../../platform/engine/json-lines.ts";
import type { EnginePlugin, Plugins, Privilege } from "./plugins.ts";
import { canonicalRegistryAuth } from "../../specs/request/registry-auth.ts";

const CALL_TIMEOUT_MS = 30_000;
/** The timeout for a whole plugin pull. Progress is not tracked, so it must allow for a slow registry. */
const PULL_TIMEOUT_MS = 300_000;
/** How many seconds the engine waits for a plugin to start responding. */
const ENABLE_WAIT_S = 20;

/** The fields of GET /plugins that shoal uses. */
type Listed = {
  Id: string;
  Name: string;
  Enabled: boolean;
  PluginReference?: string;
  Settings?: { Env?: string[] | null };
};

export function createPlugins(socketPath: string): Plugins {
  const engine = createEngine(socketPath);
  const call = async (
    method: "GET" | "POST" | "DELETE",
    path: string,
    request: { body?: unknown; registryAuth?: string | undefined; timeoutMs?: number } = {},
  ): Promise<string> => {
    const response = await engine.request(path, {
      method,
      headers: {
        ...(request.body === undefined ? {} : { "content-type": "application/json" }),
        ...(request.registryAuth === undefined
          ? {}
          : { "x-registry-auth": canonicalRegistryAuth(request.registryAuth) }),
      },
      ...(request.body === undefined ? {} : { body: JSON.stringify(request.body) }),
      timeoutMs: request.timeoutMs ?? CALL_TIMEOUT_MS,
    });
    const text = await response.text().catch((error: unknown) => {
      throw engineUnreachable(socketPath, error);
    });
    if (response.ok) return text;
    throw engineRejected(response.status, messageIn(text));
  };
  const pluginPath = (name: string) => `/plugins/${name}`;
  return {
    list: async () => {
      const listed = JSON.parse(await call("GET", "/plugins")) as Listed[];
      return listed.map(
        ({ Id, Name, Enabled, PluginReference, Settings }): EnginePlugin => ({
          id: Id,
          name: Name,
          isEnabled: Enabled,
          reference: PluginReference ?? "",
          env: Settings?.Env ?? [],
        }),
      );
    },
    privilegesOf: async (remote, registryAuth) => {
      const path = `/plugins/privileges?remote=${encodeURIComponent(remote)}`;
      // The engine returns null if the plugin needs no privileges.
      return (JSON.parse(await call("GET", path, { registryAuth })) as Privilege[] | null) ?? [];
    },
    install: async ({ name, remote, isUpgrade, privileges }, registryAuth) => {
      const query = `remote=${encodeURIComponent(remote)}`;
      const path = isUpgrade
        ? `${pluginPath(name)}/upgrade?${query}`
        : `/plugins/pull?${query}&name=${encodeURIComponent(name)}`;
      const options = { body: privileges, registryAuth, timeoutMs: PULL_TIMEOUT_MS };
      const progress = await call("POST", path, options);
      // The response status is sent before the pull starts, so a failure appears as a line of the body.
      const failure = progress.split("\n").find((line) => /"error(?:Detail)?"/.test(line));
      if (failure !== undefined) throw new ClusterError("docker", messageIn(failure));
    },
    set: async (name, env) => {
      await call("POST", `${pluginPath(name)}/set`, { body: env });
    },
    enable: async (name) => {
      const options = { timeoutMs: CALL_TIMEOUT_MS + ENABLE_WAIT_S * 1_000 };
      await call("POST", `${pluginPath(name)}/enable?timeout=${ENABLE_WAIT_S}`, options);
    },
    disable: async (name) => {
      await call("POST", `${pluginPath(name)}/disable?force=1`);
    },
    remove: async (name) => {
      await unlessStatus([404], () => call("DELETE", `${pluginPath(name)}?force=1`));
    },
  };
}

function messageIn(text: string): string {
  // The text is either an API error or a line of pull progress.
  const line = parseJson(text) as (ProgressLine & { message?: string }) | undefined;
  return line ? (line.message ?? failureIn(line) ?? text) : text.trim();
}
