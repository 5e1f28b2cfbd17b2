/**
 * Gives a stack's secrets and configs their final names. An existing object keeps its name, even one without a digest
 * from `docker stack deploy`, because replacing it would restart every task that mounts it. A new secret gets a keyed
 * digest, because viewers and nodes see its name, and could test guesses against a plain one.
 */
import { isSecretLabel } from "../../../core/objects/label-secrets.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { clusterLevel, KEYED_NAMES_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { compareText } from "../../../core/text.ts";
import { byAge, openSecret, type Vault } from "../../platform/sealing/vault.ts";
import { DATA_KINDS } from "../validate/data-spec.ts";
import { digestName, keyedName } from "./compose/names.ts";
import type { StackDeployment } from "./plan-draft.ts";

type Section = keyof typeof DATA_KINDS;
/** The final names, by generated name. */
type Renames = Record<Section, ReadonlyMap<string, string>>;

/** Returns the secret's name under each data key, the oldest first. An older manager would replace such a secret. */
function keyedNamesOf(
  view: ClusterView,
  { name: stack, data, generatedSecrets = [] }: StackDeployment,
  vault: Vault,
): Map<string, string[]> {
  if (clusterLevel(view) < KEYED_NAMES_LEVEL) return new Map();
  const keys = vault.keys().toSorted(byAge);
  return new Map(
    generatedSecrets.map((name) => {
      const input = [stack, data.secrets.get(name) ?? ""];
      return [name, keys.map(({ key }) => keyedName(name, key, input))];
    }),
  );
}

/** Returns the deployment with the final names, so that its revision keeps those objects. */
export function withExistingData(
  view: ClusterView,
  deployment: StackDeployment,
  vault: Vault,
): StackDeployment {
  const find = (section: Section, keyed = new Map<string, string[]>()) => {
    const kind = DATA_KINDS[section];
    const wanted = deployment.data[section];
    const missing = new Set([...wanted.keys()].filter((name) => !kind.byName(view, name)));
    const renames = new Map<string, string>();
    for (const name of missing) {
      const names = keyed.get(name) ?? [];
      const existing = names.find((it) => kind.byName(view, it));
      if (names[0] !== undefined) renames.set(name, existing ?? names[0]);
      if (existing !== undefined) missing.delete(name);
    }
    if (missing.size === 0) return renames;
    const pairs = kind.list(view).flatMap(({ id, spec }) => {
      if (spec.Labels?.[STACK_LABEL] !== deployment.name || wanted.has(spec.Name)) return [];
      const data = Buffer.from(openSecret(vault, id, spec).Data ?? "", "base64");
      const generated = digestName(spec.Name, data, spec.Templating?.Name);
      return missing.has(generated) ? [[generated, spec.Name] as const] : [];
    });
    return new Map([...renames, ...pairs]);
  };
  const renames: Renames = {
    secrets: find("secrets", keyedNamesOf(view, deployment, vault)),
    configs: find("configs"),
  };
  if (renames.secrets.size + renames.configs.size === 0) return deployment;
  const { model, data, paths } = deployment;
  const namesOf = (section: Section, names: string[]) =>
    names.map((name) => renames[section].get(name) ?? name);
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
    ...(paths && {
      paths: paths.map((it) => ({
        ...it,
        Secrets: namesOf("secrets", it.Secrets),
        Configs: namesOf("configs", it.Configs),
      })),
    }),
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
