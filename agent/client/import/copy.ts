/** Copies node settings, configs and secrets to shoal. This stops nothing, and can be repeated. */
import { ClusterError } from "../../../core/errors.ts";
import {
  SECRETS_PER_REQUEST_MAX,
  type SecretsRequest,
  type SecretsResponse,
} from "../../features/import/request.ts";
import { postImport } from "./calls.ts";
import type { DockerData } from "./docker-objects.ts";
import { findData, isUnreadable } from "./group-checks.ts";
import { nodeChanges, targetSpec } from "./nodes.ts";
import type { Session } from "./survey.ts";

export async function copyNodeSettings(session: Session): Promise<void> {
  for (const host of session.hosts.filter((one) => nodeChanges(one, session).length > 0)) {
    const path = `/nodes/${host.id}/update?version=${host.node.Version.Index}`;
    await session.callShoal(path, { method: "POST", body: targetSpec(host, session) });
  }
}

export async function copyConfigs(session: Session, configs: readonly DockerData[]): Promise<void> {
  for (const { Spec } of configs) {
    if (findData(session.shoal.configs, Spec.Name)) continue;
    await session.callShoal("/configs/create", { method: "POST", body: Spec });
  }
}

/** Copies the readable secrets, or only compares them. Their data never reaches this process. */
export async function transferSecrets(
  session: Session,
  secrets: readonly DockerData[],
  { CompareOnly }: Pick<SecretsRequest, "CompareOnly">,
): Promise<SecretsResponse["Secrets"]> {
  const ids = [...new Set(secrets.filter((one) => !isUnreadable(one)).map(({ ID }) => ID))];
  const outcomes: SecretsResponse["Secrets"] = [];
  for (let from = 0; from < ids.length; from += SECRETS_PER_REQUEST_MAX) {
    const request: SecretsRequest = {
      ...readerHost(session),
      Manager: session.managerId,
      Secrets: ids.slice(from, from + SECRETS_PER_REQUEST_MAX),
      CompareOnly,
    };
    outcomes.push(...(await postImport<SecretsResponse>(session.api, "secrets", request)).Secrets);
  }
  return outcomes;
}

/** Prefers a Swarm manager, which holds all secrets anyway. */
function readerHost({ hosts }: Session): Pick<SecretsRequest, "Node" | "SwarmNode"> {
  const usable = hosts.filter(
    ({ swarmNode }) =>
      swarmNode?.Spec.Availability === "active" && swarmNode.Status.State === "ready",
  );
  const host = usable.find(({ swarmNode }) => swarmNode?.Spec.Role === "manager") ?? usable[0];
  if (host?.swarmNode) return { Node: host.id, SwarmNode: host.swarmNode.ID };
  throw new ClusterError(
    "failed-precondition",
    "Cannot read Swarm's secrets, because no Swarm node can run a task: make one node active",
  );
}
