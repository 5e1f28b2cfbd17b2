/** The port to the engine against a scripted one. */
import { afterEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ENGINE_API_TESTED } from "../../../agent/engine/api-version.ts";
import type { ContainerBody } from "../../../agent/reconciler/container-spec.ts";
import { isEngineAway } from "../../../agent/engine/errors.ts";
import { createDocker } from "../../../agent/reconciler/docker.ts";

const SILENCE_MS = 1_000;
const ends: (() => void)[] = [];
afterEach(() => {
  for (const end of ends.splice(0)) end();
});

/** Its socket. It speaks `apiVersion` of the API, and `answer` whatever else is asked. */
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

/** An engine that answers a pull with these lines, and is silent for a while before the last one. */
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
  ])("speaks to an engine of API %s by %s", async (apiVersion, prefix) => {
    const asked: string[] = [];
    const socket = startEngine((request) => {
      asked.push(new URL(request.url).pathname);
      return Response.json([]);
    }, apiVersion);
    await createDocker(socket).listContainers("a=b");
    expect(asked).toEqual([`${prefix}containers/json`]);
  });

  test("asks its own engine, whatever other the environment names", async () => {
    const socket = startEngine(() => Response.json([]));
    process.env["DOCKER_HOST"] = "tcp://127.0.0.1:1";
    try {
      expect(await createDocker(socket).listContainers("a=b")).toEqual([]);
      expect(process.env["DOCKER_HOST"]).toBe("tcp://127.0.0.1:1");
    } finally {
      delete process.env["DOCKER_HOST"];
    }
  });

  test("a container with a stop grace of months is waited for", async () => {
    const socket = startEngine(async () => {
      await Bun.sleep(100);
      return new Response(null, { status: 204 });
    });
    await createDocker(socket).stopContainer("c1", 90 * 86_400);
  });

  test("a container's body is not in the address, which has a limit", async () => {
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

  test("waits while the engine unpacks in silence", async () => {
    await pullFrom([...about, { status: "Download complete", id: "bbbb" }, end]);
  });

  test("gives up a registry that is silent while a layer is missing", async () => {
    expect(pullFrom([...about, end])).rejects.toThrow('Cannot pull image "app:1": no progress');
  });

  test.each([
    [{ errorDetail: { message: "manifest unknown" }, error: "manifest unknown" }],
    [{ errorDetail: { message: "manifest unknown" } }],
  ])("a failure is told in either form: %j", async (line) => {
    expect(pullFrom([...about, line], 0)).rejects.toThrow("manifest unknown");
  });

  test("a registry that is out of service fails the pull: the engine is there", async () => {
    const message = "received unexpected HTTP status: 503 Service Unavailable";
    const socket = startEngine(() => Response.json({ message }, { status: 503 }));
    const error: unknown = await createDocker(socket)
      .pullImage("app:1", undefined)
      .catch((thrown: unknown) => thrown);
    expect(isEngineAway(error)).toBe(false);
    expect(String(error)).toContain(message);
  });
});
