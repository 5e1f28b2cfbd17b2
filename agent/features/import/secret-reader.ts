/**
 * Reads Swarm's secrets from a temporary container on this node. The container's image is empty, and it runs the host's
 * own `sleep`, `sh` and `cat` from read-only mounts. It therefore needs no registry and no application image.
 */
import { existsSync } from "node:fs";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import type { QueryParams, QueryResult } from "../../../net/rpc/node-queries.ts";
import { type Engine, inspectIfPresent } from "../../platform/engine/client.ts";
import { createDemultiplexer, STDOUT } from "../../platform/engine/frames.ts";
import { checkShape } from "../../platform/host/shape.ts";
import { READER_LABEL } from "../../specs/policy/import-labels.ts";

const IMAGE = "localhost/shoal-secret-reader";
const PROGRAM_DIRECTORIES = ["/usr", "/bin", "/lib", "/lib64"];
/** A tar archive without entries. */
const EMPTY_ARCHIVE = "\0".repeat(1_024);
/** Printed after a successful `cat`, so that a truncated stream is never mistaken for the secret. */
const TRAILER = "end of the secret";

const idSchema = z.object({ Id: z.string() });
const containerSchema = z.object({
  Config: z.object({ Labels: z.record(z.string(), z.string()).nullish() }),
});

export async function serveSecretReader(
  engine: Engine,
  { read }: QueryParams<"secret-reader">,
): Promise<QueryResult<"secret-reader">> {
  if (read) return { data: (await readSecret(engine, read)).toString("base64") };
  return {
    image: await emptyImage(engine),
    directories: PROGRAM_DIRECTORIES.filter((path) => existsSync(path)),
  };
}

/** Returns the image's ID, for which Swarm attempts no pull. */
async function emptyImage(engine: Engine): Promise<string> {
  const path = `/images/${IMAGE}/json`;
  if (!(await engine.request(path)).ok) {
    await post(
      engine,
      `/images/create?fromSrc=-&repo=${IMAGE}`,
      EMPTY_ARCHIVE,
      "application/x-tar",
    );
  }
  return checkShape(await engine.getJson(path), idSchema).Id;
}

async function readSecret(
  engine: Engine,
  { containerId, secretId }: { containerId: string; secretId: string },
): Promise<Buffer> {
  const container = await inspectIfPresent(engine, containerId, containerSchema);
  if (container?.Config.Labels?.[READER_LABEL] === undefined) {
    throw new ClusterError("not-found", `container ${containerId} is not a secret reader`);
  }
  const Cmd = ["sh", "-c", `cat /run/secrets/${secretId} && printf '${TRAILER}'`];
  const exec = JSON.stringify({ Cmd, AttachStdout: true, AttachStderr: true });
  const created = await post(engine, `/containers/${containerId}/exec`, exec);
  const { Id } = checkShape(JSON.parse(created.toString()), idSchema);
  return secretOf(await post(engine, `/exec/${Id}/start`, "{}"));
}

/**
 * Extracts the secret from the multiplexed output of an exec.
 * @throws {ClusterError} with code `docker` if the output is incomplete. The message never quotes standard output.
 */
export function secretOf(stream: Buffer): Buffer {
  const stdout: Buffer[] = [];
  const stderr: Buffer[] = [];
  for (const part of createDemultiplexer()(stream)) {
    (part.stream === STDOUT ? stdout : stderr).push(part.payload);
  }
  const output = Buffer.concat(stdout);
  if (output.subarray(-TRAILER.length).toString() === TRAILER) {
    return output.subarray(0, -TRAILER.length);
  }
  const reason = Buffer.concat(stderr).toString().trim().slice(0, 200);
  throw new ClusterError("docker", reason || "the output of cat is incomplete");
}

async function post(
  engine: Engine,
  path: string,
  body: string,
  type = "application/json",
): Promise<Buffer> {
  const headers = { "content-type": type };
  const response = await engine.request(path, { method: "POST", body, headers });
  const bytes = Buffer.from(await response.arrayBuffer());
  if (response.ok) return bytes;
  throw new ClusterError(
    "docker",
    `the Docker Engine returned status ${response.status} for POST ${path}: ${bytes.toString().trim()}`,
  );
}
