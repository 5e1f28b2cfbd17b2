/** Builds with a real engine: the client's own, and a manager's with its isolation, limits and cache. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type BuildJob, createBuilder } from "../../../agent/features/images/builds/builder.ts";
import { sweepCache } from "../../../agent/features/images/builds/cache.ts";
import {
  type BuildEvent,
  type NodeBuildRequest,
  OPTIONS_ENTRY,
} from "../../../agent/features/images/builds/protocol.ts";
import { packTar, textEntry } from "../../../agent/features/images/builds/tar.ts";
import { createClusterApi } from "../../../agent/client/api-client.ts";
import { buildImages } from "../../../agent/client/build/build-images.ts";
import { createEngine } from "../../../agent/platform/engine/client.ts";
import { jsonLines } from "../../../agent/platform/engine/json-lines.ts";
import type { BuildSpec } from "../../../agent/specs/stacks/compose/build-spec.ts";
import { reasonOf } from "../../../core/errors.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { startRegistry } from "../../../scripts/lab/registry.ts";
import { buildSpec } from "../../agent/client/build/spec.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { listenWithTls } from "../support/api-listener.ts";
import { describeLab, formSwarm, type Lab, type LabTestOptions, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

const DAY_MS = 24 * 3_600_000;
const RANDOM_STEP = `FROM ${IMAGE}\nRUN cat /proc/sys/kernel/random/uuid > /id`;

function describeBuilds(title: string, options: LabTestOptions) {
  let lab: Lab;
  let deployer: string[] = [];
  const docker = (...args: string[]) => lab.host(1).engine(...args);
  const engine = () => createEngine(lab.host(1).engineSocket());
  const bugs: unknown[] = [];
  const newBuilder = (more: { timeoutMs?: number } = {}) =>
    createBuilder({
      engine: engine(),
      nowMs: Date.now,
      reportBug: (_where, error) => bugs.push(error),
      ...more,
    });
  const requestOf = (request: Partial<NodeBuildRequest>) =>
    packTar(
      [textEntry(OPTIONS_ENTRY, JSON.stringify({ Image: "web", ...request }))],
      () => undefined,
    );
  const jobOf = (request: Partial<NodeBuildRequest>, job: Partial<BuildJob> = {}): BuildJob => ({
    stack: "shop",
    user: "ci",
    isAdmin: false,
    foreignImages: [],
    body: requestOf(request),
    signal: new AbortController().signal,
    store: async ({ id }) => ({ Reference: id, LayersSent: 0, BytesSent: 0 }),
    ...job,
  });
  /** Returns the built image's ID, or the error. */
  const outcomeOf = async (job: BuildJob, builder = newBuilder()) => {
    try {
      const events = (await builder.start(job)).pipeThrough(new TextEncoderStream());
      const last = (await Array.fromAsync(jsonLines<BuildEvent>(events))).at(-1);
      return last?.Result?.Reference ?? last?.Error ?? "";
    } catch (error) {
      return reasonOf(error);
    }
  };
  const build = (Dockerfile: string, job: Partial<BuildJob> = {}) =>
    outcomeOf(jobOf({ Dockerfile }, job));
  const contextWith = (files: Record<string, string>) => {
    const context = mkdtempSync(join(lab.dir, "context-"));
    for (const [name, text] of Object.entries(files)) writeFileSync(join(context, name), text);
    return context;
  };
  const clientBuild = async (
    builder: string,
    fields: Partial<BuildSpec>,
    log: string[] = [],
    others: BuildSpec[] = [],
  ) => {
    const api = createClusterApi({ type: "unix", path: lab.host(1).agentSocket() });
    const progress = {
      update: () => undefined,
      log: (text: string) => void log.push(text),
      end: () => undefined,
    };
    const address = builder === "local" ? `unix://${lab.host(1).engineSocket()}` : builder;
    return (
      await buildImages(api, {
        stack: "shop",
        builds: [buildSpec(fields), ...others],
        builder: address,
        progress,
      })
    )["web"];
  };

  describeLab(title, { hosts: 1, isFullOnly: true, ...options }, (made) => {
    beforeAll(async () => {
      lab = made();
      const credentials = await listenWithTls(lab.host(1), join(lab.dir, "api"));
      await formSwarm(lab);
      deployer = await credentials("ci", "--role=deployer", "--stack=shop");
    });

    test.each(["local", "cluster"])(
      "the %s builder applies the spec, and the reference follows the source",
      async (builder) => {
        const steps = [
          `FROM ${IMAGE} AS first`,
          "COPY . /src",
          `FROM ${IMAGE} AS second`,
          "ARG WORD",
          "COPY --from=first /src /src",
          'RUN test "$WORD" = "a b" && grep -q "192.168.77.99.db" /etc/hosts && test ! -e /sys/class/net/eth0',
          'RUN test "$(ls -A /src | xargs)" = "empty link main" && test -L /src/link && df -k /dev/shm | grep -q " 2048 "',
          `FROM ${IMAGE}`,
          "RUN false",
        ];
        const context = contextWith({
          Web: steps.join("\n"),
          main: "1",
          secret: "",
          ".dockerignore": "secret\nWeb\n.dockerignore",
        });
        mkdirSync(join(context, "empty"));
        symlinkSync("main", join(context, "link"));
        const spec = {
          context,
          dockerfile: "Web",
          target: "second",
          args: { WORD: "a b" },
          labels: { builder },
          network: "none",
          extraHosts: ["db:192.168.77.99"],
          shmSizeBytes: 2 ** 21,
        };
        const first = await clientBuild(builder, spec);
        expect(await docker("images", "-q", `--filter=label=builder=${builder}`)).not.toBe("");
        expect(await clientBuild(builder, spec)).toBe(first ?? "");
        expect(await clientBuild(builder, { ...spec, noCache: true })).not.toBe(first ?? "");
        writeFileSync(join(context, "main"), "2");
        expect(await clientBuild(builder, spec)).not.toBe(first ?? "");
      },
    );

    test.each(["local", "cluster"])(
      "the %s builder uses this deployment's base",
      async (builder) => {
        await docker("tag", IMAGE, "localhost/base");
        const base = buildSpec({
          service: "base",
          image: "localhost/base",
          context: contextWith({ Dockerfile: `FROM ${IMAGE}\nRUN touch /new` }),
        });
        const context = contextWith({ Dockerfile: "FROM localhost/base\nRUN test -e /new" });
        expect(await clientBuild(builder, { context }, [], [base])).toBeString();
        await docker("rmi", "localhost/base");
      },
    );

    test.each(["local", "cluster"])("a failed %s build shows its output", async (builder) => {
      const log: string[] = [];
      const spec = {
        context: contextWith({}),
        dockerfileInline: `FROM ${IMAGE}\nRUN echo $((6 * 7)) errors >&2; exit 3`,
      };
      await expect(clientBuild(builder, spec, log)).rejects.toThrow("Cannot build service web");
      expect(log.join("\n")).toContain("42 errors");
      await expect(clientBuild(builder, { ...spec, platforms: ["linux/riscv64"] })).rejects.toThrow(
        "the cluster's nodes are",
      );
      expect(await docker("ps", "-aq")).toBe("");
    });

    test("a deployer's build has no host options, and does not run on a drained manager", async () => {
      const dir = deployer.at(-1)?.split("=")[1];
      const post = async (request: Partial<NodeBuildRequest>) => {
        const tls = [
          "--cacert",
          `${dir}/ca.pem`,
          "--cert",
          `${dir}/cert.pem`,
          "--key",
          `${dir}/key.pem`,
        ];
        const url = `https://${lab.host(1).address}:2376/shoal/v1/stacks/shop/builds`;
        return lab.client.run(["curl", "-sS", ...tls, "--data-binary", "@-", url], {
          stdin: await new Response(requestOf(request)).blob(),
        });
      };
      expect(await post({ Dockerfile: RANDOM_STEP })).toContain('"Reference"');
      expect(await post({ Dockerfile: RANDOM_STEP, Network: "host" })).toContain(
        "requires the admin role",
      );
      expect(await post({ Dockerfile: `FROM ${IMAGE}\nADD http://h1/ /a` })).toContain(
        "requires the admin role",
      );
      await lab.host(1).docker("node", "update", "--availability=drain", "h1");
      expect(await post({ Dockerfile: RANDOM_STEP })).toContain("only the admin role can build");
      await lab.host(1).docker("node", "update", "--availability=active", "h1");
    });

    test("the client shows a refusal that arrives during the upload, and killing it stops the step", async () => {
      const dir = contextWith({
        "compose.yaml": JSON.stringify({ name: "shop", services: { web: { build: "." } } }),
        Dockerfile: `FROM ${IMAGE}\nADD http://h1/ /a`,
        large: "x".repeat(30_000_000),
      });
      const deploy = [
        "env",
        "-i",
        "-C",
        dir,
        ...deployer,
        join(lab.dir, "bin/shoal"),
        "deploy",
        "--yes",
      ];
      expect((await lab.client.tryRun(deploy)).stderr).toContain(
        "Dockerfile line 2: ADD with a URL",
      );
      writeFileSync(join(dir, "Dockerfile"), `FROM ${IMAGE}\nRUN sleep 1000`);
      const client = Bun.spawn(lab.client.enter(deploy), { stdio: ["ignore", "ignore", "ignore"] });
      await waitFor("the step", async () =>
        (await docker("ps", "--no-trunc")).includes("sleep 1000"),
      ).finally(() => client.kill("SIGKILL"));
      await waitFor("the step to stop", async () => (await docker("ps", "-aq")) === "");
    });

    test("a deployer cannot build on an ID, another stack's cache, or an image with triggers", async () => {
      const id = await build(RANDOM_STEP, { stack: "bank" });
      const [cacheTag] = JSON.parse(
        await docker("inspect", "--format={{json .RepoTags}}", id),
      ) as string[];
      expect(await build(`FROM ${id}`)).toContain("cannot use image IDs");
      expect(await build(`FROM a@${id}@/../../info`)).toContain("is not an image name");
      expect(await build(`FROM ${cacheTag}`)).toContain("requires the admin role");
      expect(await build(`FROM scratch\nCOPY --from=${cacheTag} /id /`)).toContain(
        "requires the admin role",
      );
      await docker(
        "tag",
        await build(`FROM ${IMAGE}\nONBUILD RUN true`, { isAdmin: true }),
        "triggers",
      );
      expect(await build("FROM triggers")).toContain("has ONBUILD instructions");
      expect(await build("FROM triggers", { isAdmin: true })).toStartWith("sha256:");
      await docker("rmi", "triggers");
    });

    test("another stack's private image needs credentials, although the engine has it", async () => {
      const { address, user, password } = await startRegistry(lab);
      const image = `${address}/bank:1`;
      await lab.host(1).run(["docker", "login", "-u", user, "--password-stdin", address], {
        engine: true,
        stdin: password,
      });
      await docker("tag", IMAGE, image);
      await docker("push", image);
      const [Dockerfile, job] = [`FROM ${image}`, { foreignImages: [`${address}/bank:2`] }];
      expect(await build(Dockerfile, job)).toContain(`Cannot pull ${image}`);
      const RegistryAuth = { [address]: btoa(JSON.stringify({ username: user, password })) };
      expect(await outcomeOf(jobOf({ Dockerfile, RegistryAuth }, job))).toStartWith("sha256:");
    });

    test("each stack has its own cache, which is removed once it is unused", async () => {
      const id = await build(RANDOM_STEP);
      expect(await build(RANDOM_STEP, { stack: "bank" })).not.toBe(id);
      await sweepCache(engine(), Date.now() + DAY_MS);
      expect(await build(RANDOM_STEP)).toBe(id);
      await waitFor(
        "the cache to be empty",
        async () => !(await sweepCache(engine(), Date.now() + 8 * DAY_MS)),
      );
      expect(await docker("images", "-aq", "--filter=label=shoal.build.stack")).toBe("");
      expect(await docker("images", "-q", IMAGE)).not.toBe("");
    });

    test("a disconnect stops the step and frees the user's slot, and so does the time limit", async () => {
      const request = { Dockerfile: `FROM ${IMAGE}\nRUN sleep 1000` };
      const containers = (count: number) =>
        waitFor(
          `${count} containers`,
          async () => (await docker("ps", "-aq")).split("\n").filter(Boolean).length === count,
        );
      const builder = newBuilder();
      const streams = [await builder.start(jobOf(request)), await builder.start(jobOf(request))];
      await containers(2);
      expect(await outcomeOf(jobOf(request), builder)).toContain("Too many builds");
      for (const stream of streams) await stream.cancel();
      await containers(0);
      expect(await outcomeOf(jobOf({ Dockerfile: RANDOM_STEP }), builder)).toStartWith("sha256:");
      expect(await outcomeOf(jobOf(request), newBuilder({ timeoutMs: 3_000 }))).toContain(
        "exceeded the limit",
      );
      await containers(0);
      expect(bugs).toEqual([]);
    });
  });
}

describeBuilds("builds", {});
describeBuilds(
  "builds with the newest engine",
  fullOnlyObstacle === undefined ? await newestEngine() : {},
);
