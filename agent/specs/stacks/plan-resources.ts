/** Plans the changes to a stack's networks, secrets and configs. */
import { invalid, refusal } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import type { Network } from "../../../core/objects/network.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Secret, SecretSpec } from "../../../core/objects/secret.ts";
import {
  STACK_ID_LABEL,
  STACK_LABEL,
  type StackData,
  type StackModel,
  type StackNetwork,
} from "../../../core/objects/stack.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { parseIpv4Block } from "../../../core/ipv4.ts";
import { parseCidr6 } from "../../../core/store/cidr6.ts";
import { checkRequest } from "../request/body.ts";
import { networkRequestWarnings } from "../validate/network-warnings.ts";
import { checkDataSpec, type DataKind } from "../validate/data-spec.ts";
import { checkNetworkRequest, isClusterNetwork, planNetwork } from "../validate/network-plan.ts";
import { dataSpecSchema, type NetworkCreate, networkCreateSchema } from "../request/spec-schema.ts";
import { openSecret, sealSecret, type Vault } from "../../platform/sealing/vault.ts";
import { diffFields } from "./diff.ts";
import {
  type StackChange,
  type Draft,
  propose,
  addChange,
  ownershipConflict,
} from "./plan-draft.ts";

/**
 * Updates an existing object's labels if needed. This adopts an object created by `docker stack deploy`, or left behind
 * by a removed stack of the same name.
 */
function adoptOrRelabel(
  draft: Draft,
  change: Pick<StackChange, "kind" | "name">,
  labels: { before: Labels; desired: Labels },
  relabel: (labels: Labels) => StoreAction,
): void {
  const desired = { ...labels.desired, [STACK_ID_LABEL]: draft.stackId };
  const fields = diffFields({ Labels: labels.before }, { Labels: desired });
  if (fields.length === 0) {
    addChange(draft, { ...change, action: "keep" });
    return;
  }
  propose(draft, relabel(desired));
  const isOurs = labels.before[STACK_ID_LABEL] === draft.stackId;
  addChange(draft, {
    ...change,
    action: "update",
    fields: fields.filter(({ path }) => path !== `Labels.${STACK_ID_LABEL}`),
    effect: isOurs ? "" : "adopted by the stack",
  });
}

export function planStackNetwork(draft: Draft, model: StackNetwork): void {
  const { view } = draft.scratch;
  const request = checkRequest(
    { ...model, Labels: { ...model.Labels, [STACK_ID_LABEL]: draft.stackId } },
    networkCreateSchema,
  );
  const change = { kind: "network", name: request.Name } as const;
  const before = view.networkByName(request.Name);
  if (before) {
    if (before.spec.Labels?.[STACK_LABEL] !== draft.stack) throw ownershipConflict(draft);
    checkNetworkUnchanged(before, request);
    warnOfIgnoredNetworkChanges(draft, before, request);
    const { Labels } = before.spec;
    adoptOrRelabel(draft, change, { before: Labels, desired: Labels }, (Labels) => ({
      type: "update",
      table: "network",
      id: before.id,
      ifVersion: before.version,
      set: { spec: { ...before.spec, Labels } },
    }));
    return;
  }
  if (!isClusterNetwork(request)) {
    throw invalid(
      `driver "${request.Driver}" has local scope: use overlay, or create the network with --scope swarm and declare it as external`,
    );
  }
  checkNetworkRequest(request);
  for (const text of networkRequestWarnings(request)) {
    draft.warnings.push(`network ${request.Name}: ${text}`);
  }
  const object = planNetwork(view, request, newId(draft.tools.random));
  propose(draft, { type: "create", table: "network", object });
  addChange(draft, { ...change, action: "create" });
}

/** Normalizes a subnet to its first and last address, so that different notations compare equal. */
function rangeText(subnet: string): string {
  const range = parseIpv4Block(subnet) ?? parseCidr6(subnet);
  return range ? `${range.first}-${range.last}` : subnet;
}

function addressText(address: string): string {
  return rangeText(`${address}/${address.includes(":") ? 128 : 32}`);
}

/** Rejects a change to an existing network's settings. The network cannot be recreated while tasks use it. */
function checkNetworkUnchanged({ spec }: Network, desired: NetworkCreate): void {
  // Compare only the subnets of the address families (IPv4, IPv6) that the file specifies. The cluster allocates the
  // subnets of the other family.
  const families = new Set(desired.IPAM.Config.map(({ Subnet }) => Subnet?.includes(":")));
  const subnets = (config: readonly { Subnet?: string }[]) =>
    config
      .flatMap(({ Subnet }) =>
        Subnet && families.has(Subnet.includes(":")) ? rangeText(Subnet) : [],
      )
      .sort();
  const compared = (network: typeof spec | NetworkCreate) => ({
    Driver: network.Driver,
    Internal: network.Internal,
    Attachable: network.Attachable,
    EnableIPv6: network.EnableIPv6,
    Options: network.Options,
    Subnets: subnets(network.IPAM?.Config ?? []),
  });
  const [first] = diffFields(compared(spec), compared(desired));
  if (!first) return;
  if (first.path.startsWith("Subnets")) {
    const [from, to] = [spec, desired].map((it) =>
      it.IPAM?.Config?.map(({ Subnet }) => Subnet).join(),
    );
    Object.assign(first, { from, to });
  }
  throw refusal(
    `cannot change ${first.path} of an existing network from ${JSON.stringify(first.from ?? null)} to ${JSON.stringify(first.to ?? null)}: to create a new network instead, give it another "name:" in the Compose file`,
  );
}

/**
 * Warns if a network's labels, gateway or IP range have changed. These changes cannot be applied to an existing
 * network, but the services work without them.
 */
function warnOfIgnoredNetworkChanges(
  draft: Draft,
  { spec }: Network,
  desired: NetworkCreate,
): void {
  const { [STACK_ID_LABEL]: _before, ...before } = spec.Labels;
  const { [STACK_ID_LABEL]: _desired, ...labels } = desired.Labels;
  const fields = diffFields({ Labels: before }, { Labels: labels });
  for (const pool of desired.IPAM.Config) {
    const subnet = pool.Subnet === undefined ? undefined : rangeText(pool.Subnet);
    const existingPool = spec.IPAM.Config.find(
      (candidate) => rangeText(candidate.Subnet ?? "") === subnet,
    );
    if (!existingPool) continue;
    const hasGatewayChanged =
      pool.Gateway !== undefined &&
      addressText(pool.Gateway) !== addressText(existingPool.Gateway ?? "");
    if (hasGatewayChanged)
      fields.push({ path: "Gateway", from: existingPool.Gateway, to: pool.Gateway });
    if (rangeText(pool.IPRange ?? "") !== rangeText(existingPool.IPRange ?? "")) {
      fields.push({ path: "IPRange", from: existingPool.IPRange, to: pool.IPRange });
    }
  }
  if (fields.length === 0) return;
  const value = (raw: unknown) => (raw === undefined ? "unset" : JSON.stringify(raw));
  const differences = fields.map(
    ({ path, from, to }) => `${path} is ${value(from)}, but the file has ${value(to)}`,
  );
  draft.warnings.push(
    `network ${desired.Name} cannot be changed and keeps its settings (${differences.join("; ")}): to create a new network instead, give it another "name:" in the Compose file`,
  );
}

export function planData(draft: Draft, dataKind: DataKind, model: StackData): void {
  const { scratch, tools, deployment } = draft;
  const data = deployment.data[`${dataKind.kind}s`].get(model.Name);
  const before = dataKind.byName(scratch.view, model.Name);
  const labels = { ...model.Labels, [STACK_ID_LABEL]: draft.stackId };
  const change = { kind: dataKind.kind, name: model.Name } as const;
  if (before) {
    if (before.spec.Labels?.[STACK_LABEL] !== draft.stack) throw ownershipConflict(draft);
    if (data !== undefined) checkDataUnchanged(tools.vault, before, data);
    checkTemplatingUnchanged(before, model);
    const { Labels } = before.spec;
    adoptOrRelabel(draft, change, { before: Labels, desired: labels }, (Labels) => ({
      type: "update",
      table: dataKind.kind,
      id: before.id,
      ifVersion: before.version,
      set: { spec: { ...before.spec, Labels } },
    }));
    return;
  }
  if (data === undefined) {
    throw refusal(
      "the secret or config was removed after the revision that you are rolling back to, and its data cannot be restored: deploy the Compose file again",
    );
  }
  const input = { ...model, Labels: labels, Data: data };
  const spec = checkDataSpec(dataKind, checkRequest(input, dataSpecSchema));
  const id = newId(tools.random);
  const stored: SecretSpec = dataKind.isSealed ? sealSecret(tools.vault, id, spec) : spec;
  propose(draft, { type: "create", table: dataKind.kind, object: { id, spec: stored } });
  addChange(draft, { ...change, action: "create" });
}

/**
 * Rejects a change to the data of an existing secret or config. This can happen only if the file sets `name`, because
 * generated names include a digest of the data.
 */
function checkDataUnchanged(vault: Vault, { id, spec }: Secret, data: string): void {
  const before = Buffer.from(openSecret(vault, id, spec).Data ?? "", "base64");
  if (before.equals(Buffer.from(data, "base64"))) return;
  throw refusal(
    'cannot change the data of an existing secret or config: change its "name:" key in the Compose file, or remove that key so that shoal generates a new name for each version',
  );
}

function checkTemplatingUnchanged({ spec }: Secret, { Templating }: StackData): void {
  const [from, to] = [spec.Templating?.Name ?? "", Templating?.Name ?? ""];
  if (from === to) return;
  throw refusal(
    `cannot change template_driver from ${JSON.stringify(from)} to ${JSON.stringify(to)} for an existing secret or config: change its "name:" key in the Compose file, or remove that key`,
  );
}

/**
 * Lists the networks that the stack no longer declares. core/orchestrator/stack-reaper.ts removes them once no task
 * uses them.
 */
export function listUnusedNetworks(draft: Draft, before: StackModel | undefined): void {
  const desiredNames = new Set(draft.deployment.model.networks.map(({ Name }) => Name));
  for (const { Name } of before?.networks ?? []) {
    const labels = draft.scratch.view.networkByName(Name)?.spec.Labels;
    if (desiredNames.has(Name) || labels?.[STACK_ID_LABEL] !== draft.stackId) continue;
    const effect = "once no task uses it";
    addChange(draft, { kind: "network", name: Name, action: "remove", effect });
  }
}
