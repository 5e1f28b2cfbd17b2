/**
 * Copies secrets from Docker Swarm, whose API never returns their data. A temporary Swarm service mounts them, its node
 * reads them, and this manager seals them. The data stays in memory and inside the cluster's TLS connections.
 */
import type { Context } from "hono";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import type { SecretSpec } from "../../../../core/objects/secret.ts";
import type { QueryParams } from "../../../../net/rpc/node-queries.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { openSecret, sealSecret } from "../../../platform/sealing/vault.ts";
import { readBody } from "../../../specs/request/body.ts";
import { checkDataSpec, DATA_KINDS } from "../../../specs/validate/data-spec.ts";
import { READER_LABEL } from "../../../specs/policy/import-labels.ts";
import {
  type SecretOutcome,
  type SecretsResponse,
  secretsRequestSchema,
} from "../../../features/import/request.ts";
import { type ApiContext, propose } from "../common/context.ts";
import { callNodeEngine, importNodeId, LEADER_LIMITS, resultOf } from "./import-handlers.ts";

/** The reader exits after this time, which unmounts the secrets even if this manager has crashed. */
const READER_LIFETIME_S = 600;
const START_TIMEOUT_MS = 60_000;
const POLL_MS = 200;
const ENDED_STATES = new Set(["failed", "rejected", "complete"]);

type SwarmSecret = { ID: string; Spec: SecretSpec & { Driver?: { Name?: string } } };
type ReaderTask = {
  Status: { State: string; Err?: string; ContainerStatus?: { ContainerID?: string } };
};
type SwarmCall = <T>(method: "GET" | "POST" | "DELETE", path: string, body?: unknown) => Promise<T>;

export async function importSecrets(c: Context, context: ApiContext): Promise<Response> {
  const request = await readBody(c, secretsRequestSchema);
  const swarm = swarmCaller(context, await importNodeId(context, request.Manager));
  const nodeId = await importNodeId(context, request.Node);
  const askReader = async (params: QueryParams<"secret-reader">) => {
    const query = { ...params, nodeId };
    return resultOf(
      (await context.deps.callLeader("secret-reader-on", query, LEADER_LIMITS)).nodes,
    );
  };
  const secrets = selectSecrets(await swarm("GET", "/secrets"), request.Secrets);
  await removeExpiredReaders(swarm, context.deps.nowMs());
  const { image = "", directories = [] } = await askReader({});
  const name = `shoal-secret-reader-${newId(context.deps.random).slice(0, 8)}`;
  const spec = readerSpec({ name, image, directories, swarmNodeId: request.SwarmNode, secrets });
  const { ID } = await swarm<{ ID: string }>("POST", "/services/create", spec);
  const response: SecretsResponse = { Secrets: [] };
  try {
    const containerId = await waitForReader(swarm, ID);
    for (const { ID: secretId, Spec } of secrets) {
      const { data = "" } = await askReader({ read: { containerId, secretId } }).catch(
        (error: unknown) => {
          const message = `cannot read secret ${Spec.Name}: ${reasonOf(error)}`;
          throw new ClusterError("unavailable", message, { cause: error });
        },
      );
      const Outcome = await store(context, { ...Spec, Data: data }, request.CompareOnly);
      response.Secrets.push({ Name: Spec.Name, Outcome });
    }
  } finally {
    await swarm("DELETE", `/services/${ID}`);
  }
  return c.json(response);
}

function swarmCaller(context: ApiContext, managerId: string): SwarmCall {
  return async <T>(method: "GET" | "POST" | "DELETE", path: string, body?: unknown) => {
    const call = { method, path, ...(body === undefined ? {} : { body: JSON.stringify(body) }) };
    const { Status, Body } = await callNodeEngine(context, managerId, call);
    if (Status < 300) return JSON.parse(Body || "null") as T;
    throw new ClusterError(
      "failed-precondition",
      `Docker Swarm returned status ${Status} for ${method} ${path}: ${Body.trim()}`,
    );
  };
}

function selectSecrets(all: readonly SwarmSecret[], ids: readonly string[]): SwarmSecret[] {
  return [...new Set(ids)].map((id) => {
    const secret = all.find(({ ID }) => ID === id);
    if (!secret) throw new ClusterError("not-found", `Docker Swarm has no secret with ID ${id}`);
    if (!secret.Spec.Templating?.Name && !secret.Spec.Driver?.Name) return secret;
    throw new ClusterError(
      "invalid-argument",
      `secret ${secret.Spec.Name} is a template or comes from a driver, so a task does not see its stored value: create it in shoal yourself`,
    );
  });
}

async function removeExpiredReaders(swarm: SwarmCall, nowMs: number): Promise<void> {
  const path = `/services?${filterQuery({ label: [READER_LABEL] })}`;
  for (const { ID, CreatedAt } of await swarm<{ ID: string; CreatedAt: string }[]>("GET", path)) {
    if (nowMs - Date.parse(CreatedAt) > READER_LIFETIME_S * 1_000)
      await swarm("DELETE", `/services/${ID}`);
  }
}

function filterQuery(filters: Record<string, string[]>): string {
  return `filters=${encodeURIComponent(JSON.stringify(filters))}`;
}

function readerSpec(reader: {
  name: string;
  image: string;
  directories: readonly string[];
  swarmNodeId: string;
  secrets: readonly SwarmSecret[];
}): unknown {
  const Labels = { [READER_LABEL]: "true" };
  return {
    Name: reader.name,
    Labels,
    TaskTemplate: {
      ContainerSpec: {
        Image: reader.image,
        Labels,
        Command: ["sleep", String(READER_LIFETIME_S)],
        Env: ["PATH=/usr/bin:/bin"],
        StopSignal: "SIGKILL",
        CapabilityDrop: ["ALL"],
        Mounts: reader.directories.map((path) => ({
          Type: "bind",
          Source: path,
          Target: path,
          ReadOnly: true,
        })),
        Secrets: reader.secrets.map(({ ID, Spec }) => ({
          SecretID: ID,
          SecretName: Spec.Name,
          File: { Name: ID, UID: "0", GID: "0", Mode: 0o400 },
        })),
      },
      RestartPolicy: { Condition: "none" },
      Placement: { Constraints: [`node.id==${reader.swarmNodeId}`] },
      LogDriver: { Name: "none" },
    },
  };
}

/** Returns the ID of the reader's container once it runs. */
async function waitForReader(swarm: SwarmCall, serviceId: string): Promise<string> {
  const path = `/tasks?${filterQuery({ service: [serviceId] })}`;
  const read = async () => (await swarm<ReaderTask[]>("GET", path))[0]?.Status ?? { State: "new" };
  const isDone = ({ State, ContainerStatus }: ReaderTask["Status"]) =>
    State === "running" ? !!ContainerStatus?.ContainerID : ENDED_STATES.has(State);
  const status = await waitUntil({ periodMs: POLL_MS, timeoutMs: START_TIMEOUT_MS }, read, isDone);
  const { State, Err = `its state is ${State}`, ContainerStatus } = status;
  if (State === "running" && ContainerStatus?.ContainerID) return ContainerStatus.ContainerID;
  const message = `the Swarm task that reads the secrets did not start: ${Err}`;
  throw new ClusterError("failed-precondition", message);
}

async function store(
  context: ApiContext,
  { Name, Labels = {}, Data = "" }: SecretSpec,
  isCompareOnly: boolean,
): Promise<SecretOutcome> {
  const { deps } = context;
  const existing = await deps.read((view) => view.secretByName(Name));
  if (existing) {
    const stored = openSecret(deps.vault, existing.id, existing.spec);
    const isEqual = Buffer.from(stored.Data ?? "", "base64").equals(Buffer.from(Data, "base64"));
    return isEqual && !stored.Templating ? "equal" : "different";
  }
  if (isCompareOnly) return "missing";
  const id = newId(deps.random);
  const spec = sealSecret(
    deps.vault,
    id,
    checkDataSpec(DATA_KINDS.secrets, { Name, Labels, Data }),
  );
  await propose(context, [{ type: "create", table: "secret", object: { id, spec } }]);
  return "copied";
}
