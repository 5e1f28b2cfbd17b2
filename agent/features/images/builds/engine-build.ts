/** Runs one build with this node's engine: with BuildKit if the Dockerfile needs it (DESIGN.md). */
import { randomUUID } from "node:crypto";
import { totalmem } from "node:os";
import { ClusterError } from "../../../../core/errors.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { progressLines } from "../../../platform/engine/json-lines.ts";
import { temporaryName } from "../store/engine-push.ts";
import { type BaseImagePolicy, resolveBaseImage } from "./base-images.ts";
import { createTraceReader } from "./buildkit-trace.ts";
import { BUILD_LABEL } from "./cache.ts";
import { declaredPlatformArgs, type Dockerfile, imagesOf } from "./dockerfile.ts";
import { removeImage, tagImage } from "./engine-images.ts";
import { CONTEXT_DIR, renderDockerfile } from "./render.ts";
import type { BuildRequest } from "./request.ts";
import { packTar, type TarEntry, textEntry } from "./tar.ts";

/** A quarter of a container's default weight, so that the manager and its tasks get the CPU first. */
const CPU_SHARES = 256;
const MEMORY_SHARE = 0.5;
/** Matches what `imageNames` can have. */
const ENGINE_NAME = /127\.0\.0\.1:0\/[\w:-]+|sha256:[\da-f]{64}/g;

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
 * Returns the image ID of each stage, of which the last is the result. BuildKit makes an image only of the last.
 * @throws {ClusterError} if the request is invalid, a base image cannot be used, or the build fails.
 */
export async function buildWithEngine(engine: Engine, build: EngineBuild): Promise<string[]> {
  const { dockerfile, stack } = build;
  const { needsBuildKit, hasHereDocuments } = dockerfile;
  // No entry of the context can have this name.
  const dockerfileName = `.dockerfile-${randomUUID()}`;
  /** The Dockerfile's name for each image, by the name that the engine gets. */
  const imageNames = new Map<string, string>();
  const images = new Map<string, string>();
  const restoreNames = (text: string) =>
    text.replaceAll(ENGINE_NAME, (name) => imageNames.get(name) ?? name);
  async function* entries(): AsyncGenerator<TarEntry> {
    yield* needsBuildKit ? inContextDir(build.context) : build.context;
    build.onReceived();
    for (const image of imagesOf(dockerfile)) {
      const id = await resolveBaseImage(engine, image, build);
      // BuildKit takes no IDs.
      const name = needsBuildKit ? temporaryName() : id;
      imageNames.set(name, image);
      images.set(image, name);
      if (needsBuildKit) await tagImage(engine, id, name);
    }
    const firstSteps = [`LABEL ${BUILD_LABEL}=${stack}`];
    if (needsBuildKit) {
      // BuildKit's cache ignores labels. Copying an empty directory changes no file, but its name is part of the key.
      yield directoryEntry(`stack-${stack}`);
      firstSteps.push(`COPY stack-${stack}/ /`);
    } else yield textEntry(".dockerignore", `.dockerignore\n${dockerfileName}\n`);
    const buildKit = needsBuildKit ? { buildKit: { stack, hasHereDocuments } } : {};
    yield textEntry(
      dockerfileName,
      renderDockerfile(dockerfile, { images, firstSteps, ...buildKit }),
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
    const readTrace = createTraceReader();
    for await (const { stream, aux } of progressLines(response)) {
      if (typeof aux === "object" && aux.ID) stageIds.push(aux.ID);
      const text = typeof aux === "string" ? readTrace(aux) : stream;
      if (text) await build.log(restoreNames(text));
    }
  } catch (error) {
    throw signal.aborted ? signal.reason : error;
  } finally {
    for (const name of needsBuildKit ? images.values() : [])
      await removeImage(engine, name).catch(() => undefined);
  }
  if (stageIds.length === 0)
    throw new ClusterError("docker", "The Docker Engine ended the build without an image");
  return stageIds;
}

async function* inContextDir(context: AsyncIterable<TarEntry>): AsyncGenerator<TarEntry> {
  yield directoryEntry(CONTEXT_DIR);
  for await (const { header, body } of context) {
    const name = header.name === "." ? CONTEXT_DIR : `${CONTEXT_DIR}/${header.name}`;
    yield { header: { ...header, name }, body };
  }
}

function directoryEntry(name: string): TarEntry {
  return {
    header: { name, type: "directory", size: 0, mode: 0o755, mtime: new Date(0) },
    body: [],
  };
}

function queryOf({ options, dockerfile, platform }: EngineBuild, dockerfileName: string): string {
  const memory = String(Math.floor(totalmem() * MEMORY_SHARE));
  // These arguments configure BuildKit. BUILDKIT_SYNTAX would replace the Dockerfile with any program.
  const args = Object.entries(options.Args).filter(
    ([name]) => !dockerfile.needsBuildKit || !name.startsWith("BUILDKIT_"),
  );
  const query = new URLSearchParams({
    version: dockerfile.needsBuildKit ? "2" : "1",
    dockerfile: dockerfileName,
    forcerm: "1",
    nocache: String(options.NoCache),
    networkmode: options.Network,
    buildargs: JSON.stringify({
      ...declaredPlatformArgs(dockerfile, platform),
      ...Object.fromEntries(args),
    }),
    labels: JSON.stringify(options.Labels),
    cpushares: String(CPU_SHARES),
    memory,
  });
  if (options.ShmSize !== undefined) query.set("shmsize", String(options.ShmSize));
  for (const host of options.ExtraHosts) query.append("extrahosts", host);
  return query.toString();
}
