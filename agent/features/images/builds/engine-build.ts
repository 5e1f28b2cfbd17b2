/** Runs one build with the classic builder of this node's engine. */
import { randomUUID } from "node:crypto";
import { totalmem } from "node:os";
import { ClusterError } from "../../../../core/errors.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { progressLines } from "../../../platform/engine/json-lines.ts";
import { type BaseImagePolicy, resolveBaseImage } from "./base-images.ts";
import { BUILD_LABEL } from "./cache.ts";
import { declaredPlatformArgs, type Dockerfile, imagesOf, renderDockerfile } from "./dockerfile.ts";
import type { BuildRequest } from "./request.ts";
import { packTar, type TarEntry, textEntry } from "./tar.ts";

/** A quarter of a container's default weight, so that the manager and its tasks get the CPU first. */
const CPU_SHARES = 256;
const MEMORY_SHARE = 0.5;

export type EngineBuild = BuildRequest &
  BaseImagePolicy & {
    stack: string;
    dockerfile: Dockerfile;
    platform: string;
    signal: AbortSignal;
    /** Called once the whole request has been read. `log` is not called earlier. */
    onReceived(): void;
    log(text: string): Promise<void>;
  };

/**
 * Returns the image ID of each stage. The last is the result.
 * @throws {ClusterError} if the request is invalid, a base image cannot be used, or the build fails.
 */
export async function buildWithEngine(engine: Engine, build: EngineBuild): Promise<string[]> {
  // No entry of the context can have this name. The engine removes the file because .dockerignore lists it.
  const dockerfileName = `.dockerfile-${randomUUID()}`;
  const imageNames = new Map<string, string>();
  async function* entries(): AsyncGenerator<TarEntry> {
    yield* build.context;
    build.onReceived();
    const imageIds = new Map<string, string>();
    for (const image of imagesOf(build.dockerfile)) {
      const id = await resolveBaseImage(engine, image, build);
      imageIds.set(image, id);
      imageNames.set(id, image);
    }
    yield textEntry(".dockerignore", `.dockerignore\n${dockerfileName}\n`);
    yield textEntry(
      dockerfileName,
      renderDockerfile(build.dockerfile, imageIds, `LABEL ${BUILD_LABEL}=${build.stack}`),
    );
  }

  const failed = new AbortController();
  const signal = AbortSignal.any([build.signal, failed.signal]);
  const stageIds: string[] = [];
  try {
    const response = await engine.request(`/build?${queryOf(build, dockerfileName)}`, {
      method: "POST",
      headers: { "Content-Type": "application/x-tar" },
      body: packTar(entries(), (error) => failed.abort(error)),
      signal,
    });
    for await (const { stream, aux } of progressLines(response)) {
      if (aux?.ID) stageIds.push(aux.ID);
      if (stream)
        await build.log(stream.replaceAll(/sha256:[\da-f]{64}/g, (id) => imageNames.get(id) ?? id));
    }
  } catch (error) {
    throw signal.aborted ? signal.reason : error;
  }
  if (stageIds.length === 0)
    throw new ClusterError("docker", "The Docker Engine ended the build without an image");
  return stageIds;
}

function queryOf({ options, dockerfile, platform }: EngineBuild, dockerfileName: string): string {
  const memory = String(Math.floor(totalmem() * MEMORY_SHARE));
  const query = new URLSearchParams({
    version: "1",
    dockerfile: dockerfileName,
    forcerm: "1",
    nocache: String(options.NoCache),
    networkmode: options.Network,
    buildargs: JSON.stringify({ ...declaredPlatformArgs(dockerfile, platform), ...options.Args }),
    labels: JSON.stringify(options.Labels),
    cpushares: String(CPU_SHARES),
    memory,
  });
  if (options.ShmSize !== undefined) query.set("shmsize", String(options.ShmSize));
  for (const host of options.ExtraHosts) query.append("extrahosts", host);
  return query.toString();
}
