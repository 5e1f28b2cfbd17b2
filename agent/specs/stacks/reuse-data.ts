/**
 * Reuses the secrets and configs that `docker stack deploy` created. Their names have no digest, so replacing them
 * with objects of the same content would restart every task that mounts them.
 */
import { isSecretLabel } from "../../../core/objects/label-secrets.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { compareText } from "../../../core/text.ts";
import { openSecret, type Vault } from "../../platform/sealing/vault.ts";
import { DATA_KINDS } from "../validate/data-spec.ts";
import { digestName } from "./compose/names.ts";
import type { StackDeployment } from "./plan-draft.ts";

type Section = keyof typeof DATA_KINDS;
/** By generated name, the name of an existing object with the same key and content. */
type Renames = Record<Section, ReadonlyMap<string, string>>;

/** Returns the deployment with the existing names, so that its revision keeps those objects. */
export function withExistingData(
  view: ClusterView,
  deployment: StackDeployment,
  vault: Vault,
): StackDeployment {
  const find = (section: Section) => {
    const kind = DATA_KINDS[section];
    const wanted = deployment.data[section];
    const missing = new Set([...wanted.keys()].filter((name) => !kind.byName(view, name)));
    if (missing.size === 0) return new Map<string, string>();
    const pairs = kind.list(view).flatMap(({ id, spec }) => {
      if (spec.Labels?.[STACK_LABEL] !== deployment.name || wanted.has(spec.Name)) return [];
      const data = Buffer.from(openSecret(vault, id, spec).Data ?? "", "base64");
      const generated = digestName(spec.Name, data, spec.Templating?.Name);
      return missing.has(generated) ? [[generated, spec.Name] as const] : [];
    });
    return new Map(pairs);
  };
  const renames: Renames = { secrets: find("secrets"), configs: find("configs") };
  if (renames.secrets.size + renames.configs.size === 0) return deployment;
  const { model, data } = deployment;
  const objects = (section: Section) =>
    model[section].map((object) => ({
      ...object,
      Name: renames[section].get(object.Name) ?? object.Name,
    }));
  const dataOf = (section: Section) =>
    new Map([...data[section]].map(([name, value]) => [renames[section].get(name) ?? name, value]));
  return {
    ...deployment,
    model: {
      ...model,
      services: model.services.map((spec) => renameReferences(spec, renames)),
      secrets: objects("secrets"),
      configs: objects("configs"),
    },
    data: { secrets: dataOf("secrets"), configs: dataOf("configs") },
  };
}

function renameReferences(spec: ServiceSpec, renames: Renames): ServiceSpec {
  const { ContainerSpec } = spec.TaskTemplate;
  const rename = (references: Record<string, unknown>[], field: string, section: Section) =>
    references
      .map((reference) => {
        const name = String(reference[field]);
        return { name: renames[section].get(name) ?? name, reference };
      })
      // The Docker CLI sorts by name, and another order would count as a change.
      .sort((a, b) => compareText(a.name, b.name))
      .map(({ name, reference }) => ({ ...reference, [field]: name }));
  const { Secrets, Configs } = ContainerSpec;
  const labels = Object.entries(spec.Labels ?? {}).map(([label, value]): [string, string] => [
    label,
    isSecretLabel(label) ? (renames.secrets.get(value) ?? value) : value,
  ]);
  return {
    ...spec,
    Labels: Object.fromEntries(labels),
    TaskTemplate: {
      ...spec.TaskTemplate,
      ContainerSpec: {
        ...ContainerSpec,
        ...(Secrets ? { Secrets: rename(Secrets, "SecretName", "secrets") } : {}),
        ...(Configs ? { Configs: rename(Configs, "ConfigName", "configs") } : {}),
      },
    },
  };
}
