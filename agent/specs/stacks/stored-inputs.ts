/** The variables and referenced files of a revision, sealed. compose/inputs.ts decides which values they include. */
import { ClusterError } from "../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../core/frozen.ts";
import { STACK_LABEL, type Stack, type StackRevision } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { openSecret, type Vault } from "../../platform/sealing/vault.ts";
import { DATA_KINDS } from "../validate/data-spec.ts";
import { dataDigest } from "./compose/names.ts";
import type { ProjectInput, StackInputs } from "./compose/model.ts";

export type RevisionInputs = StackInputs & {
  project?: ProjectInput;
  /** The names of the services whose images were built. */
  built: string[];
};

export function sealInputs(vault: Vault, stackId: string, inputs: RevisionInputs): string {
  return vault.seal(SEAL_CONTEXTS.stackInputs(stackId), Buffer.from(JSON.stringify(inputs)));
}

/** Returns undefined if the revision stores no inputs. @throws {ClusterError} if `Vault.open` fails. */
export function openInputs(
  vault: Vault,
  stackId: string,
  { sealedInputs }: StackRevision,
): RevisionInputs | undefined {
  if (sealedInputs === undefined) return undefined;
  const json = Buffer.from(vault.open(SEAL_CONTEXTS.stackInputs(stackId), sealedInputs));
  return JSON.parse(json.toString()) as RevisionInputs;
}

/** Replaces the digests with the data of the revision's secrets and configs. Removed objects are left out. */
export function withData(
  view: ClusterView,
  vault: Vault,
  { stack, revision }: { stack: Stack; revision: StackRevision },
  inputs: StackInputs,
  sections: readonly (keyof typeof DATA_KINDS)[] = ["secrets", "configs"],
): StackInputs {
  const resolver = (section: keyof typeof DATA_KINDS) => {
    // An empty file has no object with its data.
    const byDigest = new Map([[dataDigest(""), Buffer.alloc(0)]]);
    for (const { Name } of sections.includes(section) ? revision.model[section] : []) {
      const object = DATA_KINDS[section].byName(view, Name);
      if (object?.spec.Labels?.[STACK_LABEL] !== stack.spec.Name) continue;
      const data = Buffer.from(openSecret(vault, object.id, object.spec).Data ?? "", "base64");
      byDigest.set(dataDigest(data), data);
    }
    return (digests: Record<string, string>, encoding: "base64" | "utf8") =>
      Object.fromEntries(
        Object.entries(digests).flatMap(([name, digest]) => {
          const data = byDigest.get(digest);
          return data ? [[name, data.toString(encoding)]] : [];
        }),
      );
  };
  const [secrets, configs] = [resolver("secrets"), resolver("configs")];
  return {
    variables: inputs.variables,
    envFiles: inputs.envFiles,
    secretVariables: secrets(inputs.secretVariables, "utf8"),
    secretFiles: secrets(inputs.secretFiles, "base64"),
    configFiles: configs(inputs.configFiles, "base64"),
  };
}

/** @throws {ClusterError} with code `name-conflict` unless `base` is the stack's current revision. */
export function requireCurrentRevision(name: string, stack: Stack | undefined, base: number): void {
  const current = stack?.revisions.at(-1)?.number;
  if (current === base) return;
  const now = current === undefined ? "it has been removed" : `it is now at revision ${current}`;
  throw new ClusterError(
    "name-conflict",
    `Cannot edit revision ${base} of stack ${name}: ${now}. Review that change, and edit the stack again`,
  );
}
