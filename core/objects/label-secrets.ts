/**
 * Finds the secrets that a service's labels name. A secret must belong to the service's own stack, so the labels
 * cannot be used to read another stack's secret, whoever created it and whenever.
 */
import { isAuthLabel } from "./ingress.ts";
import { BACKUP_SECRET_LABELS } from "./backup-labels.ts";
import type { BackupPolicy } from "./backup.ts";
import type { Secret } from "./secret.ts";
import type { ServiceSpec } from "./service.ts";
import { STACK_LABEL } from "./stack.ts";

type NamedSecret = Pick<Secret, "id" | "spec">;
type View = { secretByName(name: string): NamedSecret | undefined };

/** Finds a secret by its full name, or by the key from which `docker stack deploy` derives that name. */
export function findLabelSecret(
  view: View,
  stack: string | undefined,
  name: string,
): NamedSecret | undefined {
  return (stack === undefined ? [name] : [`${stack}_${name}`, name])
    .map((candidate) => view.secretByName(candidate))
    .find((secret) => secret !== undefined && secret.spec.Labels?.[STACK_LABEL] === stack);
}

/** Reports whether the label's value is the name of a secret. */
export const isSecretLabel = (label: string) =>
  BACKUP_SECRET_LABELS.includes(label) || isAuthLabel(label);

export const backupSecretIds = (view: View, spec: ServiceSpec) =>
  labelSecretIds(view, spec, BACKUP_SECRET_LABELS);

/** Returns the IDs of the secrets that these labels of the service name. */
export function labelSecretIds(
  view: View,
  { Labels = {} }: ServiceSpec,
  labels: readonly string[] = Object.keys(Labels).filter(isSecretLabel),
): string[] {
  return labels.flatMap((label) => {
    const name = Labels[label];
    return (name && findLabelSecret(view, Labels[STACK_LABEL], name)?.id) || [];
  });
}

/** Returns the IDs of the secrets with which a backup under the policy opens its repository. */
export function policySecretIds(
  view: View,
  spec: ServiceSpec | undefined,
  { passwordSecret, credentialsSecret }: BackupPolicy,
): string[] {
  return [passwordSecret, credentialsSecret].flatMap(
    (name) => (name && findLabelSecret(view, spec?.Labels?.[STACK_LABEL], name)?.id) || [],
  );
}

/** Returns an error message if one of the labels names a secret that the service cannot use. */
export function labelSecretProblem(
  view: View,
  { Labels = {} }: ServiceSpec,
  labels = BACKUP_SECRET_LABELS,
): string | undefined {
  const stack = Labels[STACK_LABEL];
  for (const label of labels) {
    const name = Labels[label];
    if (name === undefined) continue;
    const secret = findLabelSecret(view, stack, name);
    if (secret?.spec.Templating) {
      return `label ${label}: secret ${name} is empty, or a template, which only tasks expand: use a plain secret with content`;
    }
    if (secret) continue;
    return stack === undefined
      ? `label ${label}: secret ${name} does not exist or belongs to a stack: create it with "docker secret create"`
      : `label ${label}: stack ${stack} has no secret ${name}: declare it under "secrets" in the stack file, or create it with the label ${STACK_LABEL}=${stack}`;
  }
  return undefined;
}
