/**
 * Finds the secrets that a service's backup labels name. A secret must belong to the service's own stack, so the labels
 * cannot be used to read another stack's secret, whoever created it and whenever.
 */
import { BACKUP_SECRET_LABELS } from "../objects/backup-labels.ts";
import type { BackupPolicy } from "../objects/backup.ts";
import type { Secret } from "../objects/secret.ts";
import type { ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";

type NamedSecret = Pick<Secret, "id" | "spec">;
type View = { secretByName(name: string): NamedSecret | undefined };

/** Finds a secret by its full name, or by the key from which `docker stack deploy` derives that name. */
export function findBackupSecret(
  view: View,
  stack: string | undefined,
  name: string,
): NamedSecret | undefined {
  return (stack === undefined ? [name] : [`${stack}_${name}`, name])
    .map((candidate) => view.secretByName(candidate))
    .find((secret) => secret !== undefined && secret.spec.Labels?.[STACK_LABEL] === stack);
}

/** Returns the IDs of the secrets that the service's backup labels name. */
export function backupSecretIds(view: View, { Labels = {} }: ServiceSpec): string[] {
  return BACKUP_SECRET_LABELS.flatMap((label) => {
    const name = Labels[label];
    return (name && findBackupSecret(view, Labels[STACK_LABEL], name)?.id) || [];
  });
}

/** Returns the IDs of the secrets with which a backup under the policy opens its repository. */
export function policySecretIds(
  view: View,
  spec: ServiceSpec | undefined,
  { passwordSecret, credentialsSecret }: BackupPolicy,
): string[] {
  return [passwordSecret, credentialsSecret].flatMap(
    (name) => (name && findBackupSecret(view, spec?.Labels?.[STACK_LABEL], name)?.id) || [],
  );
}

/** Returns an error message if a backup label names a secret that the service cannot use. */
export function backupSecretProblem(view: View, { Labels = {} }: ServiceSpec): string | undefined {
  const stack = Labels[STACK_LABEL];
  for (const label of BACKUP_SECRET_LABELS) {
    const name = Labels[label];
    if (name === undefined) continue;
    const secret = findBackupSecret(view, stack, name);
    if (secret?.spec.Templating) {
      return `label ${label}: secret ${name} is a template, which backups do not expand: use a plain secret`;
    }
    if (secret) continue;
    return stack === undefined
      ? `label ${label}: secret ${name} does not exist or belongs to a stack: create it with "docker secret create"`
      : `label ${label}: stack ${stack} has no secret ${name}: declare it under "secrets" in the stack file, or create it with the label ${STACK_LABEL}=${stack}`;
  }
  return undefined;
}
