import { describe, expect, test } from "bun:test";
import type { Docker } from "../../../../agent/runtime/reconciler/docker.ts";
import { decodeRegistryAuth } from "../../../../agent/runtime/reconciler/registry-auth.ts";
import { createImages, findRanImage } from "../../../../agent/runtime/reconciler/image.ts";
import { ClusterError } from "../../../../core/errors.ts";

/** A mock with only the two image calls. Any other call throws. */
function engineWith(calls: Pick<Docker, "hasImage" | "pullImage">): Docker {
  return calls as Docker;
}

describe("images.ensure()", () => {
  /** A mock engine that has the image and records its pulls. */
  function present(pull: (onAnswer: () => void) => Promise<void>) {
    const pulled: string[] = [];
    const docker = engineWith({
      hasImage: async () => true,
      pullImage: async (reference, _auth, onAnswer = () => {}) => {
        pulled.push(reference);
        await pull(onAnswer);
      },
    });
    return { docker, pulled };
  }
  const denied = async () => {
    throw new ClusterError("docker", "denied");
  };

  test("pulls a present tag, which may have moved, but not a present digest or ID", async () => {
    const { docker, pulled } = present(async () => {});
    const images = createImages(docker);
    await images.ensure({ Image: `nginx:1@sha256:${"a".repeat(64)}` });
    await images.ensure({ Image: `sha256:${"a".repeat(64)}` });
    expect(pulled).toEqual([]);
    await images.ensure({ Image: "nginx" });
    await images.ensure({ Image: "nginx" });
    expect(pulled).toEqual(["nginx:latest", "nginx:latest"]);
  });

  test("follows the pull policies missing, never and always", async () => {
    const { docker, pulled } = present(denied);
    const images = createImages(docker);
    const by = (PullPolicy: string, Image = "nginx") =>
      images.ensure({ Image, EngineOptions: { PullPolicy } });
    await by("missing");
    await by("never");
    await by("always", `nginx@sha256:${"a".repeat(64)}`);
    expect(pulled).toEqual([]);
    await expect(by("always")).rejects.toThrow(
      "Cannot pull nginx:latest (required by shoal.pull=always): denied",
    );
    const absent = createImages(
      engineWith({
        hasImage: async () => false,
        pullImage: async () => {
          throw new Error("nothing is to be pulled");
        },
      }),
    );
    await expect(
      absent.ensure({ Image: "nginx", EngineOptions: { PullPolicy: "never" } }),
    ).rejects.toThrow(
      "No such image: nginx:latest (the image is not on this node, and shoal.pull is never)",
    );
  });

  test("uses a present tag when the pull fails, and pulls once for a burst of tasks", async () => {
    const { docker, pulled } = present(denied);
    let nowMs = 1_000_000;
    const images = createImages(docker, { nowMs: () => nowMs, failureMemoryMs: 2_000 });
    for (let task = 1; task <= 3; task += 1) await images.ensure({ Image: "nginx" });
    expect(pulled).toHaveLength(1);
    nowMs += 2_000;
    await images.ensure({ Image: "nginx" });
    expect(pulled).toHaveLength(2);
  });

  test("limits the wait for an unresponsive registry, and later tasks do not wait", async () => {
    const { docker, pulled } = present(() => new Promise(() => {}));
    let nowMs = 0;
    const images = createImages(docker, { nowMs: () => nowMs, silenceMaxMs: 20 });
    await images.ensure({ Image: "nginx" });
    nowMs = 20;
    await images.ensure({ Image: "nginx" });
    expect(pulled).toHaveLength(1);
  });

  test("waits for the download once the registry has responded", async () => {
    let finish = () => {};
    const { docker } = present((onAnswer) => {
      onAnswer();
      return new Promise<void>((resolve) => {
        finish = resolve;
      });
    });
    const images = createImages(docker, { silenceMaxMs: 1 });
    let isReady = false;
    const ready = images.ensure({ Image: "nginx" }).then(() => {
      isReady = true;
    });
    await Bun.sleep(20);
    expect(isReady).toBe(false);
    finish();
    await ready;
  });

  test("shares one pull between concurrent tasks with the same credentials", async () => {
    const pulled: string[] = [];
    const images = createImages(
      engineWith({
        hasImage: async () => false,
        pullImage: async (reference, auth) => void pulled.push(`${reference} ${auth}`),
      }),
    );
    const spec = { Image: "nginx", PullOptions: { RegistryAuth: "x" } };
    await Promise.all([
      images.ensure(spec),
      images.ensure(spec),
      images.ensure({ Image: "nginx" }),
    ]);
    expect(pulled.sort()).toEqual(["nginx:latest undefined", "nginx:latest x"]);
  });

  test("ignores a failed pull if the image was loaded in the meantime", async () => {
    let asked = 0;
    const images = createImages(
      engineWith({
        hasImage: async () => asked++ > 0,
        pullImage: async () => {
          throw new ClusterError("docker", "denied");
        },
      }),
    );
    await images.ensure({ Image: "nginx" });
  });

  test("reports the image and the reason for a failed pull", async () => {
    const images = createImages(
      engineWith({
        hasImage: async () => false,
        pullImage: async () => {
          throw new ClusterError("docker", "denied");
        },
      }),
    );
    const error = await images.ensure({ Image: "nginx" }).catch((error: unknown) => error);
    expect(error).toMatchObject({ message: "No such image: nginx:latest (pull: denied)" });
  });

  test("pulls by name after the site cache has supplied the image, and reports the end of the pull", async () => {
    const steps: string[] = [];
    const docker = engineWith({
      hasImage: async () => false,
      pullImage: async (reference) => {
        steps.push(`pull ${reference}`);
        throw new ClusterError("docker", "denied");
      },
    });
    const images = createImages(docker, {
      seed: async ({ reference, auth }, onAnswer) => {
        steps.push(`seed ${reference} ${auth}`);
        onAnswer();
        return { pulled: () => steps.push("pulled") };
      },
    });
    const spec = { Image: "nginx", PullOptions: { RegistryAuth: "x" } };
    await expect(images.ensure(spec)).rejects.toThrow("denied");
    expect(steps).toEqual(["seed nginx:latest x", "pull nginx:latest", "pulled"]);
  });

  test("propagates an engine outage", async () => {
    const images = createImages(
      engineWith({
        hasImage: async () => false,
        pullImage: async () => {
          throw new ClusterError("unavailable", "away");
        },
      }),
    );
    const error = await images.ensure({ Image: "nginx" }).catch((error: unknown) => error);
    expect(error).toMatchObject({ code: "unavailable" });
  });
});

test("decodeRegistryAuth() decodes X-Registry-Auth and ignores an empty value", () => {
  const encode = (value: unknown) => Buffer.from(JSON.stringify(value)).toString("base64url");
  expect(decodeRegistryAuth(encode({ username: "u", password: "p" }))).toEqual({
    username: "u",
    password: "p",
  });
  expect(decodeRegistryAuth(encode({}))).toBeUndefined();
  expect(decodeRegistryAuth("%%")).toBeUndefined();
});

test.each<[string, Record<string, { id: string; taggedAtMs: number }>, string]>([
  ["its tag", { "app:1": { id: "good", taggedAtMs: 9 } }, "app:1"],
  [
    "its ID",
    { "app:1": { id: "new", taggedAtMs: 9 }, good: { id: "good", taggedAtMs: 1 } },
    "good",
  ],
  ["the node's own build of that time", { "app:1": { id: "own", taggedAtMs: 1 } }, "app:1"],
  ["an error", { "app:1": { id: "new", taggedAtMs: 9 } }, "No such image: good"],
])("the search for the image that ran ends with %s", async (_title, images, result) => {
  const docker = { findImage: async (reference: string) => images[reference] };
  const found = findRanImage(docker, { image: "app:1", ids: ["good"], atMs: 5 }, async () => {});
  expect(await found.catch((error: Error) => error.message)).toStartWith(result);
});
