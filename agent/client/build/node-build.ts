/** Builds an image on the manager that the client is connected to (agent/features/images/builds). */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { ClusterError, invalid, reasonOf } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import { sizeText } from "../../../core/text.ts";
import {
  imagesOf,
  NOT_ON_NODES,
  parseDockerfile,
} from "../../features/images/builds/dockerfile.ts";
import type { BuildEvent, NodeBuildRequest } from "../../features/images/builds/protocol.ts";
import { packTar } from "../../features/images/builds/tar.ts";
import { jsonLines } from "../../platform/engine/json-lines.ts";
import { decodeLoosely, INVALID_ENCODING } from "../../platform/host/text-file.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import type { ApiClient } from "../api-client.ts";
import { readOptionalFile } from "../docker-config.ts";
import { registryAuths } from "../registry-auth.ts";
import { buildKitOnlyKeys, isRemoteContext } from "./build-command.ts";
import type { Need } from "./build-needs.ts";
import type { BuildOutput } from "./build-output.ts";
import { parseDockerignore } from "./dockerignore.ts";
import { listContext, requestEntries } from "./pack-context.ts";
import { basePlatform } from "../../features/images/builds/platform-name.ts";
import { readDockerfile } from "./read-dockerfile.ts";

export type NodeBuild = {
  options: NodeBuildRequest;
  context: Parameters<typeof requestEntries>[1];
  needsBuildKit?: boolean;
};

/**
 * Reads and checks everything that the build needs, without contacting the cluster.
 * @throws {ClusterError} with code `invalid-argument` if a node cannot build the spec.
 */
export function prepareNodeBuild(
  spec: BuildSpec,
  platform: string,
  needs: readonly Need[] = [],
): NodeBuild {
  const { context: root, args, target, network = "default" } = spec;
  const [unsupported] = [
    ...buildKitOnlyKeys(spec),
    ...(spec.cacheFrom.length > 0 ? ["build.cache_from"] : []),
  ];
  if (unsupported !== undefined) throw invalid(`"${unsupported}" ${NOT_ON_NODES}`);
  if (isRemoteContext(root)) {
    throw invalid(
      "a node cannot fetch a remote build context. Use a local directory, or build on a machine with Docker",
    );
  }
  if (network !== "default" && network !== "none" && network !== "host") {
    throw invalid(
      `a node cannot build on the network ${JSON.stringify(network)}. Remove "build.network", or build on a machine with Docker`,
    );
  }
  if (!existsSync(root)) throw invalid(`the build context ${root} does not exist`);
  const { path, text } = readDockerfile(spec);
  if (text === undefined)
    throw invalid(`${path} does not exist. Create it, or set "build.dockerfile"`);
  const Dockerfile = checkEncoding(path, text);
  // The manager applies the rules of the user's role.
  const dockerfile = parseDockerfile(Dockerfile, {
    args,
    target,
    platform: basePlatform(platform),
    isAdmin: true,
  });
  const images = imagesOf(dockerfile);
  const deferred = needs.find(({ name }) => !images.includes(name));
  if (deferred) {
    throw invalid(
      `a node cannot give the image of service ${deferred.service} to an ONBUILD instruction. Put the instruction in the stage that needs it, or build on a machine with Docker`,
    );
  }
  const readIgnore = (file: string) => {
    const rules = readOptionalFile(file, decodeLoosely);
    return rules && checkEncoding(file, rules);
  };
  const ownIgnore =
    spec.dockerfileInline === undefined ? readIgnore(`${path}.dockerignore`) : undefined;
  const rules = parseDockerignore(ownIgnore ?? readIgnore(join(root, ".dockerignore")) ?? "");
  return {
    needsBuildKit: dockerfile.needsBuildKit,
    context: { root, entries: listContext(root, rules) },
    options: {
      Image: spec.image,
      Dockerfile,
      Target: target,
      Platform: basePlatform(platform),
      Args: args,
      Labels: spec.labels,
      NoCache: spec.noCache,
      Pull: spec.pull,
      Network: network,
      ExtraHosts: spec.extraHosts,
      ShmSize: spec.shmSizeBytes,
      RegistryAuth: registryAuths(
        images.filter((image) => !needs.some(({ name }) => name === image)),
      ),
    },
  };
}

/** Returns a loosely decoded file as valid text, if only its comments have another encoding. */
function checkEncoding(path: string, text: string): string {
  const index = text.split("\n").findIndex((line) => !line.isWellFormed() && !/^\s*#/.test(line));
  if (index < 0) return text.toWellFormed();
  throw invalid(`Cannot read ${path}: line ${index + 1}: ${INVALID_ENCODING}`);
}

/** @throws {ClusterError} if the manager refuses the build, the build fails, or the connection breaks. */
export async function buildOnNode(
  api: Pick<ApiClient, "request">,
  {
    stack,
    options,
    context,
    needsBuildKit,
    output,
  }: NodeBuild & { stack: string; output: BuildOutput },
): Promise<NonNullable<BuildEvent["Result"]>> {
  let sent = 0;
  // The classic builder needs that name for a file of its own.
  const omitted =
    !needsBuildKit && context.entries.some(({ name }) => name === ".dockerignore")
      ? ", except .dockerignore"
      : "";
  const onRead = (bytes: number) =>
    output.status(`sending the build context${omitted}`, sizeText((sent += bytes)));
  const abort = new AbortController();
  const onError = (error: unknown) =>
    abort.abort(invalid(`cannot send the build context: ${reasonOf(error)}`));
  try {
    const response = await api.request(`/shoal/v1/stacks/${encodeURIComponent(stack)}/builds`, {
      method: "POST",
      headers: { "content-type": "application/x-tar" },
      body: packTar(requestEntries(options, context, onRead), onError),
      signal: abort.signal,
    });
    for await (const event of jsonLines<BuildEvent>(response.body)) {
      if (event.Output !== undefined) output.write(event.Output);
      if (event.Error !== undefined) throw new ClusterError("docker", event.Error);
      if (event.Result) return event.Result;
    }
    throw new Error("the response ended early");
  } catch (cause) {
    if (abort.signal.aborted) throw abort.signal.reason;
    if (reasonOf(cause).includes(PEER_ERROR_TEXTS.unknownField("BuiltImages"))) {
      throw new ClusterError(
        "failed-precondition",
        "the manager is too old to build one service from the image of another. Upgrade the cluster (shoal help upgrade), or build on a machine with Docker",
        { cause },
      );
    }
    if (cause instanceof ClusterError) throw cause;
    throw new ClusterError(
      "unavailable",
      `the connection to the cluster was interrupted: ${reasonOf(cause)}. Run the command again`,
      { cause },
    );
  } finally {
    abort.abort();
  }
}
