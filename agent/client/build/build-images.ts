/** Builds the images of a Compose project and stores them in the cluster (DESIGN.md). */
import { ClusterError } from "../../../core/errors.ts";
import { plural } from "../../../core/text.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import type { ApiClient } from "../api-client.ts";
import type { Progress } from "../progress.ts";
import { pushLocalImage } from "../push/push-image.ts";
import { type BuildOutput, createBuildOutput } from "./build-output.ts";
import { type PlannedBuild, planBuilds } from "./build-plan.ts";
import { buildLocally, checkLocalBuild, detectBuildx, type LocalBuilder } from "./local-build.ts";
import { localDocker } from "../local-docker.ts";
import { buildOnNode, prepareNodeBuild } from "./node-build.ts";
import { clusterPlatforms } from "./platform.ts";

export type BuildOptions = {
  stack: string;
  builds: readonly BuildSpec[];
  /** The builds of services whose profiles are not selected. They only cause warnings. */
  unselectedBuilds?: readonly BuildSpec[];
  /** See `LocalDockerOptions`. */
  builder?: string | undefined;
  noCache?: boolean | undefined;
  progress: Progress;
};

type Job = PlannedBuild & { output: BuildOutput };
type References = [service: string, reference: string][];

/**
 * Returns the pinned reference of each service's image, by service key. Every spec is checked before the first build.
 * @throws {ClusterError} if a spec cannot be built, or a build or a push fails. A failed build's output is logged.
 */
export async function buildImages(
  api: ApiClient,
  options: BuildOptions,
): Promise<Record<string, string>> {
  const { builds, noCache = false, progress } = options;
  if (builds.length === 0) return {};
  const [docker, platforms] = await Promise.all([
    localDocker({ builder: options.builder }),
    clusterPlatforms(api),
  ]);
  const builder = docker && { docker, hasBuildx: await detectBuildx(docker, process.env) };
  const specs = builds.map((spec) => ({ ...spec, noCache: spec.noCache || noCache }));
  const jobs = (await planBuilds(specs, { ...options, local: builder, platforms })).map(
    (build): Job => ({ ...build, output: createBuildOutput(build.spec.service, progress) }),
  );
  for (const { spec, platform } of platforms.length > 1 ? jobs : []) {
    if (spec.platforms.length === 1) continue;
    progress.log(
      `warning: the cluster has ${platforms.join(" and ")} nodes. Service ${spec.service} is built for ${platform} and runs only on those nodes; set its "platform" to choose`,
    );
  }
  return Object.fromEntries(
    builder
      ? await withLocalDocker(api, builder, jobs, options)
      : await withNode(api, jobs, options),
  );
}

async function withLocalDocker(
  api: ApiClient,
  builder: LocalBuilder,
  jobs: Job[],
  { stack, progress }: BuildOptions,
): Promise<References> {
  const { docker } = builder;
  for (const job of jobs)
    await reportFailure(job, () => checkLocalBuild(builder, job.spec, job.needs));
  const images = new Map(
    jobs.flatMap(({ services }) => services.map(({ service, image }) => [service, image])),
  );
  const built: { job: Job; id: string }[] = [];
  for (const job of jobs) {
    job.output.status(`building for ${job.platform} on ${docker.name}`);
    const id = await reportFailure(job, () =>
      buildLocally(builder, job.spec, {
        ...job,
        imageOf: (service) => images.get(service) ?? service,
      }),
    );
    // Later builds find the image by the name of any of its services.
    for (const { image } of job.services.filter((each) => each.image !== job.spec.image))
      await reportFailure(job, () => docker.run(["tag", "--", id, image]));
    job.output.status("built");
    built.push({ job, id });
  }
  const references: References = [];
  for (const { job, id } of built) {
    const push = { docker, image: id, name: job.spec.image, stack, progress };
    const { reference } = await pushLocalImage(api, { ...push, platform: job.platform });
    references.push(...referencesOf(job, reference));
  }
  return references;
}

async function withNode(api: ApiClient, jobs: Job[], { stack }: BuildOptions): Promise<References> {
  const prepared = [];
  for (const job of jobs)
    prepared.push({
      job,
      build: await reportFailure(job, () => prepareNodeBuild(job.spec, job.platform, job.needs)),
    });
  const references: References = [];
  const built = new Map<string, { Image: string; ID: string }>();
  // If any build has needs, every request has the field, so that an older manager refuses the first one.
  const hasNeeds = jobs.some(({ needs }) => needs.length > 0);
  for (const { job, build } of prepared) {
    if (hasNeeds) {
      build.options.BuiltImages = Object.fromEntries(
        job.needs.map(({ name, service }) => [name, built.get(service) ?? { Image: name, ID: "" }]),
      );
    }
    job.output.status(`building for ${job.platform} on the cluster`);
    const {
      Reference,
      LayersSent,
      ID = "",
    } = await reportFailure(job, () => buildOnNode(api, { ...build, stack, output: job.output }));
    job.output.status(`built on the cluster, ${plural(LayersSent, "new layer")}`);
    for (const { service } of job.services) built.set(service, { Image: job.spec.image, ID });
    references.push(...referencesOf(job, Reference));
  }
  return references;
}

function referencesOf({ services }: Job, reference: string): References {
  return services.map(({ service }) => [service, reference]);
}

async function reportFailure<T>({ spec, output }: Job, step: () => T | Promise<T>): Promise<T> {
  try {
    return await step();
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    output.show();
    throw new ClusterError(error.code, `Cannot build service ${spec.service}: ${error.message}`, {
      details: error.details,
      cause: error,
    });
  }
}
