/** Tests the reconciler's engine calls against a mock engine. */
import { afterEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ENGINE_API_TESTED } from "../../../../agent/platform/engine/api-version.ts";
import type { ContainerBody } from "../../../../agent/runtime/reconciler/container-spec.ts";
import { isEngineUnavailable } from "../../../../agent/platform/engine/errors.ts";
import { createDocker } from "../../../../agent/runtime/reconciler/docker.ts";

const SILENCE_MS = 1_000;
const ends: (() => void)[] = [];
afterEach(() => {
  for (const end of ends.splice(0)) end();
});

/** Starts a mock engine with the given API version and returns its socket. `answer` handles all requests but pings. */
function startEngine(
  answer: (request: Request) => Response | Promise<Response>,
  apiVersion = "1.41",
): string {
  const dir = mkdtempSync(join(tmpdir(), "shoal-docker-"));
  const socket = join(dir, "s.sock");
  const server = Bun.serve({
    unix: socket,
    fetch: (request) =>
      request.url.endsWith("/_ping")
        ? new Response("OK", { headers: { "api-version": apiVersion } })
        : answer(request),
  });
  ends.push(() => {
    void server.stop(true);
    rmSync(dir, { recursive: true });
  });
  return socket;
}

/** Pulls from a mock engine that sends these progress lines, with a pause before the last line. */
function pullFrom(lines: object[], silenceMs = 2 * SILENCE_MS): Promise<void> {
  const socket = startEngine(
    () =>
      new Response(
        async function* () {
          for (const line of lines) {
            if (line === lines.at(-1)) await Bun.sleep(silenceMs);
            yield `${JSON.stringify(line)}\r\n`;
          }
        },
        { headers: { "content-type": "application/json" } },
      ),
  );
  return createDocker(socket, { pullSilenceMsMax: SILENCE_MS }).pullImage("app:1", undefined);
}

describe("createDocker()", () => {
  test.each([
    ["1.41", "/v1.41/"],
    ["1.99", `/v${ENGINE_API_TESTED}/`],
  ])("with engine API %s, uses the prefix %s", async (apiVersion, prefix) => {
    const asked: string[] = [];
    const socket = startEngine((request) => {
      asked.push(new URL(request.url).pathname);
      return Response.json([]);
    }, apiVersion);
    await createDocker(socket).listContainers("a=b");
    expect(asked).toEqual([`${prefix}containers/json`]);
  });

  test("ignores DOCKER_HOST", async () => {
    const socket = startEngine(() => Response.json([]));
    process.env["DOCKER_HOST"] = "tcp://127.0.0.1:1";
    try {
      expect(await createDocker(socket).listContainers("a=b")).toEqual([]);
      expect(process.env["DOCKER_HOST"]).toBe("tcp://127.0.0.1:1");
    } finally {
      delete process.env["DOCKER_HOST"];
    }
  });

  test("handles a stop grace period of months without overflowing the timer", async () => {
    const socket = startEngine(async () => {
      await Bun.sleep(100);
      return new Response(null, { status: 204 });
    });
    await createDocker(socket).stopContainer("c1", 90 * 86_400);
  });

  test("does not copy the request body into the URL", async () => {
    let asked = "";
    let got: unknown;
    const socket = startEngine(async (request) => {
      asked = new URL(request.url).search;
      got = await request.json();
      return Response.json({ Id: "c1" }, { status: 201 });
    });
    const body = { Image: "app", Env: [`A=${"x".repeat(100_000)}`] } as ContainerBody;
    expect(await createDocker(socket).createContainer("web.1", body)).toBe("c1");
    expect(asked).toBe("?name=web.1");
    expect(got).toEqual(body);
  });
});

describe("pullImage()", () => {
  const about = [
    { status: "Pulling from library/app", id: "1" },
    { status: "Pulling fs layer", id: "aaaa" },
    { status: "Pulling fs layer", id: "bbbb" },
    { status: "Download complete", id: "aaaa" },
  ];
  const end = { status: "Status: Downloaded newer image for app:1" };

  test("does not time out while the engine unpacks", async () => {
    await pullFrom([...about, { status: "Download complete", id: "bbbb" }, end]);
  });

  test("times out when a download stalls", async () => {
    await expect(pullFrom([...about, end])).rejects.toThrow(
      'Cannot pull image "app:1": no progress',
    );
  });

  test.each([
    [{ errorDetail: { message: "manifest unknown" }, error: "manifest unknown" }],
    [{ errorDetail: { message: "manifest unknown" } }],
  ])("reports a failure in either format: %j", async (line) => {
    await expect(pullFrom([...about, line], 0)).rejects.toThrow("manifest unknown");
  });

  test("treats status 503 as a registry failure, not an engine outage", async () => {
    const message = "received unexpected HTTP status: 503 Service Unavailable";
    const socket = startEngine(() => Response.json({ message }, { status: 503 }));
    const error: unknown = await createDocker(socket)
      .pullImage("app:1", undefined)
      .catch((thrown: unknown) => thrown);
    expect(isEngineUnavailable(error)).toBe(false);
    expect(String(error)).toContain(message);
  });
});
