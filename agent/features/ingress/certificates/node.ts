/** Decides from a node's assignments whether its proxy needs certificates, and loads node-sync.ts if ingress is on. */
import { existsSync } from "node:fs";
import { isLiveProxyTask } from "../../../../core/certificates/proxy-tasks.ts";
import type { AssignmentsMessage } from "../../../../core/dispatcher/assignment.ts";
import { cacheDirOf, type NodeDeps } from "./node-deps.ts";
import type { NodeSync } from "./node-sync.ts";

export type NodeCertificates = {
  assign(message: Pick<AssignmentsMessage, "type" | "put" | "removed">): void;
  /** With `wipe`, also deletes the node's copy of the certificates. */
  stop(wipe: boolean): Promise<void>;
};

export function startNodeCertificates(deps: NodeDeps): NodeCertificates {
  const proxyTasks = new Set<string>();
  /** Undefined until the settings have arrived. */
  let isEnabled: boolean | undefined;
  let sync: Promise<NodeSync> | undefined;
  const load = () =>
    (sync ??= import("./node-sync.ts").then(({ startNodeSync }) => startNodeSync(deps)));
  if (existsSync(cacheDirOf(deps.dataDir))) void load();

  return {
    assign: ({ type, put, removed }) => {
      if (type === "complete") proxyTasks.clear();
      for (const key of removed) proxyTasks.delete(key);
      for (const { key, kind, body } of put) {
        if (kind === "settings") isEnabled = body.ingress !== undefined;
        else if (kind === "task" && isLiveProxyTask(body)) proxyTasks.add(key);
        else if (kind === "task") proxyTasks.delete(key);
      }
      if (isEnabled === undefined || (!isEnabled && !sync)) return;
      const enabledMode = proxyTasks.size > 0 ? "proxy" : "no-proxy";
      const mode = isEnabled ? enabledMode : "disabled";
      void load().then((loaded) => loaded.setMode(mode));
    },
    stop: async (wipe) => (await sync)?.stop(wipe),
  };
}
