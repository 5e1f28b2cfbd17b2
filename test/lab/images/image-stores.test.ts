/**
 * Builds and pushes with each image store of the engine, on a base image from a registry. Its layers are compressed,
 * and the host has already unpacked the first for the lab's image. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { randomBytes, randomInt } from "node:crypto";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { packTar, unpackTar } from "modern-tar";
import { sweepCache } from "../../../agent/features/images/builds/cache.ts";
import {
  PUSHED_BYTES_MIN,
  temporaryName,
} from "../../../agent/features/images/store/engine-push.ts";
import { digestOf } from "../../../agent/features/images/store/manifest.ts";
import { createEngine } from "../../../agent/platform/engine/client.ts";
import { tryRun } from "../../../scripts/lab/command.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { type Registry, startRegistry } from "../../../scripts/lab/registry.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, type LabTestOptions, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

const [OWN, OTHER] = process.arch === "x64" ? ["amd64", "arm64"] : ["arm64", "amd64"];
const OCI = "application/vnd.oci.image";

/** Publishes `base:latest` for two platforms. The host's has the lab's layer, and one that makes the image large. */
async function publishBase(lab: Lab, { address, user, password }: Registry): Promise<void> {
  const url = `http://${address}/v2/base`;
  const curl = (args: string[], stdin: Uint8Array = new Uint8Array()) =>
    lab.client.run(["curl", "-sSf", "-u", `${user}:${password}`, "--data-binary", "@-", ...args], {
      stdin: new Blob([stdin]),
    });
  const put = async (type: string, bytes: Uint8Array, tag?: string) => {
    const [mediaType, digest] = [`${OCI}.${type}`, digestOf(bytes)];
    const target = /^(?:manifest|index)/.test(type)
      ? `${url}/manifests/${tag ?? digest}`
      : `${await curl(["-w", "%header{location}", `${url}/blobs/uploads/`])}&digest=${digest}`;
    await curl(["-X", "PUT", "-H", `Content-Type: ${mediaType}`, target], bytes);
    return { mediaType, digest, size: bytes.length };
  };
  const putJson = (type: string, value: object, tag?: string) =>
    put(`${type}.v1+json`, Buffer.from(JSON.stringify(value)), tag);
  const putImage = async (architecture: string, tars: Uint8Array[]) => {
    const platform = { os: "linux", architecture };
    const rootfs = { type: "layers", diff_ids: tars.map(digestOf) };
    const config = await putJson("config", {
      ...platform,
      rootfs,
      history: tars.map(() => ({})),
      config: { Cmd: ["/bin/serve"] },
    });
    const layers = await Promise.all(
      tars.map((tar) => put("layer.v1.tar+gzip", Bun.gzipSync(Buffer.from(tar), { level: 1 }))),
    );
    const manifest = { schemaVersion: 2, mediaType: `${OCI}.manifest.v1+json`, config, layers };
    return { ...(await putJson("manifest", manifest)), platform };
  };
  const randomLayer = (size: number) =>
    packTar([{ header: { name: "data", size }, body: randomBytes(size) }]);
  const files = await unpackTar(readFileSync(join(lab.dir, "image.tar")));
  const busybox = files.find(({ header }) => header.name.endsWith("layer.tar"))?.data;
  const manifests = [
    await putImage(OWN, [busybox ?? new Uint8Array(), await randomLayer(PUSHED_BYTES_MIN)]),
    await putImage(OTHER, [await randomLayer(10)]),
  ];
  await putJson(
    "index",
    { schemaVersion: 2, mediaType: `${OCI}.index.v1+json`, manifests },
    "latest",
  );
}

function describeStore(
  title: string,
  store: "old" | "classic" | "containerd",
  options: LabTestOptions,
) {
  let lab: Lab;
  let base: string;
  const host = () => lab.host(1);
  const engine = (...args: string[]) => host().engine(...args);
  const project = (name: string, files: Record<string, string>, web: object = {}) => {
    const service = { build: ".", stop_grace_period: "0s", deploy: { replicas: 0 }, ...web };
    const all = { ...files, "compose.yaml": JSON.stringify({ name, services: { web: service } }) };
    for (const [path, text] of Object.entries(all)) {
      mkdirSync(dirname(join(lab.dir, name, path)), { recursive: true });
      writeFileSync(join(lab.dir, name, path), text);
    }
    return ["deploy", "--yes", "--detach", "-f", join(lab.dir, name, "compose.yaml")];
  };
  const deploy = (args: string[], builder = "cluster") =>
    host().run(["shoal", ...args, `--builder=${builder}`]);
  const app = (version: string) =>
    project("app", { Dockerfile: `FROM ${base}\nCOPY version /`, version }, { deploy: {} });
  const expectVersion = (version: string) =>
    waitFor(`a task with version ${version}`, async () => {
      const [id = ""] = (await engine("ps", "-q", "-f", "name=app_web")).split("\n");
      const cat = await host().tryRun(["docker", "exec", id, "cat", "/version"], { engine: true });
      return cat.stdout.trim() === version;
    });
  /** Returns how the engine has exported images during the action. */
  const exportsDuring = async (action: () => Promise<unknown>) => {
    const since = `--since=${Date.now() / 1_000}`;
    await action();
    const filters = ["-f=event=save", "-f=event=push", "--format={{.Action}}"];
    const events = await engine("events", since, `--until=${Date.now() / 1_000}`, ...filters);
    expect(await engine("images", "--digests")).not.toContain("shoal-temporary");
    return [...new Set(events.split("\n"))];
  };

  describeLab(
    title,
    { hosts: 1, isFullOnly: true, tools: ["docker-registry"], ...options },
    (made) => {
      beforeAll(async () => {
        lab = made();
        if (store === "containerd") {
          await host().stopDockerd();
          const features = { "containerd-snapshotter": true };
          await host().startDockerd({ features, "storage-driver": "overlayfs" });
          await engine("load", "-i", join(lab.dir, "image.tar"));
        }
        await host().startAgent();
        await formSwarm(lab);
        const registry = await startRegistry(lab);
        base = `${registry.address}/base`;
        await publishBase(lab, registry);
        const login = [
          "docker",
          "login",
          "-u",
          registry.user,
          "--password-stdin",
          registry.address,
        ];
        await host().run(login, { engine: true, stdin: registry.password });
      });

      test("after the first deployment, neither builder exports the whole image", async () => {
        expect(await exportsDuring(() => deploy(app("1")))).toEqual(["save"]);
        for (const builder of ["cluster", "local"]) {
          expect(await exportsDuring(() => deploy(app(builder), builder))).toEqual(["push"]);
          await expectVersion(builder);
        }
      });

      test("an engine with another loopback interface exports the whole image", async () => {
        const isolated = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh"];
        const action = () => host().run([...isolated, "shoal", ...app("far"), "--builder=local"]);
        expect(await exportsDuring(action)).toEqual(["save"]);
        await expectVersion("far");
      });

      test("BuildKit applies mounts and flags, and sees only the context", async () => {
        const modern = [
          "RUN --network=none test ! -e /sys/class/net/eth0",
          "COPY --link a/b /linked",
          "COPY <<A /text",
          "ADD $WORD",
          "A",
          "RUN <<-A",
          "\t#!/bin/sh -e",
          '\ttest "$(cat /text /linked)" = "ADD word\n\tb"',
          "\tA",
          "RUN cat <<'A' > /literal && grep -qx '.WORD' /literal",
          "$WORD",
          "A",
        ];
        const steps = [
          "# syntax=docker/dockerfile:1",
          `FROM ${IMAGE} AS first`,
          "RUN --mount=source=a,target=/a cp /a/b /b",
          `FROM ${IMAGE}`,
          "ARG WORD",
          "COPY --chmod=700 . /src",
          'RUN test "$(ls -A /src | xargs) $(stat -c %a /src/a/b)" = "Dockerfile a compose.yaml 700"',
          `RUN --mount=from=first,target=/f --mount=from=${base},target=/g test -e /f/b -a -e /g/data`,
          ...(store === "old" ? [] : modern),
        ];
        const args = { WORD: "word", BUILDKIT_SYNTAX: "127.0.0.1:0/frontend" };
        const build = (lines: string[]) =>
          project(
            "kit",
            { Dockerfile: lines.join("\n"), "a/b": "b" },
            { build: { context: ".", args } },
          );
        await deploy(build(steps));
        expect(await deploy(build(steps))).not.toContain("~ service");
        const failing = build([...steps, "RUN echo $((6 * 7)) errors; false"]);
        const { code, stdout, stderr } = await host().tryRun([
          "shoal",
          ...failing,
          "--builder=cluster",
        ]);
        expect(code).not.toBe(0);
        expect(stdout + stderr).toContain("42 errors");
        expect(await engine("images")).not.toContain("shoal-temporary");
      });

      test("with BuildKit, a stack gets neither the steps nor the cache mounts of another", async () => {
        const mount = "--mount=type=cache,target=/c --mount=type=cache,id=shoal/bank//c,target=/d";
        const resultOf = async (stack: string, more = "") => {
          const Dockerfile = `FROM ${IMAGE}\nRUN ${mount} ls /c /d > /seen; touch /c/secret; cat /proc/sys/kernel/random/uuid > /id ${more}`;
          await deploy(project(stack, { Dockerfile }));
          const [id = ""] = (
            await engine("images", "-q", "-f=dangling=false", `-f=label=shoal.build.stack=${stack}`)
          ).split("\n");
          return engine("run", "--rm", "--network=none", id, "cat", "/seen", "/id");
        };
        const [bank, shop] = [await resultOf("bank"), await resultOf("shop")];
        expect(shop).not.toBe(bank);
        expect(shop).not.toContain("secret");
        expect(await resultOf("bank", "# again")).toContain("secret");
      });

      test("killing the client stops BuildKit's step, and a sweep removes old temporary names", async () => {
        const step = `sleep ${randomInt(1e8, 1e9)}`;
        const args = project("slow", {
          Dockerfile: `FROM ${IMAGE}\nRUN --mount=target=/m ${step}`,
        });
        const isRunning = async () => (await tryRun(["pgrep", "-xf", step])).code === 0;
        const command = host().enter(["shoal", ...args, "--builder=cluster"]);
        const client = Bun.spawn(command, { stdio: ["ignore", "ignore", "ignore"] });
        await waitFor("the step", isRunning).finally(() => client.kill("SIGKILL"));
        await waitFor("the step to stop", async () => !(await isRunning()));
        const api = createEngine(host().engineSocket());
        const left = temporaryName(1);
        await engine("tag", IMAGE, left);
        await sweepCache(api, Date.now());
        expect(await engine("images", "-q", left)).not.toBe("");
        await sweepCache(api, Date.now() + 3 * 3_600_000);
        expect(await engine("images")).not.toContain("shoal-temporary");
      });

      if (store !== "containerd") return;

      test("a build works after a prune has left only the task's unpacked layers", async () => {
        await deploy(app("before"));
        await expectVersion("before");
        await engine("rmi", base);
        await engine("image", "prune", "-af");
        await engine("builder", "prune", "-af");
        await deploy(project("after", { Dockerfile: `FROM ${base}\nCOPY --link Dockerfile /` }));
        await deploy(app("after"));
        await expectVersion("after");
      });

      test("a push selects the cluster's platform, the requested one, or the only one", async () => {
        const push = (...flags: string[]) => host().run(["shoal", "image", "push", ...flags, base]);
        await expect(push(`--platform=linux/${OTHER}`)).rejects.toThrow(
          "does not have it for that platform",
        );
        await engine("pull", `--platform=linux/${OTHER}`, base);
        expect(await push()).toContain(`/${OWN}/`);
        expect(await push(`--platform=linux/${OTHER}`)).toContain(`/${OTHER}/`);
        await engine("rmi", base);
        await engine("image", "prune", "-af");
        await engine("builder", "prune", "-af");
        await engine("pull", `--platform=linux/${OTHER}`, base);
        expect(await push("--stack=other")).toContain(`/${OTHER}/`);
      });
    },
  );
}

const newest = await newestEngine(fullOnlyObstacle);
describeStore("the machine's engine", "old", {});
describeStore("the newest engine's classic store", "classic", newest);
describeStore("the newest engine's containerd store", "containerd", newest);
