/** Builds the node's description, in the Docker API's format, from the engine's info. */
import { hostname } from "node:os";
import { readGenericResources } from "../../../core/objects/generic-resource.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { EngineInfo } from "./docker.ts";

const NANO_PER_CPU = 1_000_000_000;

/**
 * Builds the node's description from the engine's info. Source: moby daemon/cluster/executor/container/executor.go
 * Describe.
 */
export function nodeDescription(info: EngineInfo): NodeDescription {
  const plugins = (["Log", "Network", "Volume"] as const).flatMap((type) =>
    [...(info.plugins[type] ?? [])].sort().map((name) => ({ Type: type, Name: name })),
  );
  const labels = Object.fromEntries(
    info.labels.map((line) => {
      const [key = "", ...value] = line.split("=");
      return [key, value.join("=")];
    }),
  );
  // The managers' schemas would drop this key without a word.
  const hasProtoKey = Object.hasOwn(labels, "__proto__");
  delete labels["__proto__"];
  const generic = readGenericResources(info.genericResources ?? []);
  return {
    Hostname: info.name || hostname(),
    Platform: { Architecture: info.architecture, OS: info.os },
    Resources: {
      NanoCPUs: info.cpuCount * NANO_PER_CPU,
      MemoryBytes: info.memoryBytes,
      ...(generic.length > 0 ? { GenericResources: generic } : {}),
    },
    Engine: {
      EngineVersion: info.version,
      ...(info.labels.length > 0 ? { Labels: labels } : {}),
      Plugins: plugins,
    },
    ...(info.firewall === undefined ? {} : { firewall: info.firewall }),
    ...(hasProtoKey && {
      cut: `the engine label "__proto__" was omitted: rename it in dockerd's configuration`,
    }),
  };
}
