/** Validates secrets and configs. */
import { ClusterError } from "../../../core/errors.ts";
import type { Secret, SecretSpec } from "../../../core/objects/secret.ts";
import type { Service } from "../../../core/objects/service.ts";
import { configIdsOf, secretIdsOf } from "../../../core/store/claims.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { findConfig, findSecret } from "../request/lookup.ts";
import { controlError } from "../request/problem.ts";
import { type Json, renderConfig, renderSecret } from "../render/render.ts";
import type { ParsedDataSpec } from "../request/spec-schema.ts";
import { checkPayloadTemplate } from "../../../core/objects/template.ts";
import { isBase64 } from "../request/go-values.ts";

/** The differences between secrets and configs, which otherwise share their code. */
export type DataKind = {
  kind: "secret" | "config";
  dataBytesMax: number;
  /** True if the data is stored encrypted and never returned by the API. */
  isSealed: boolean;
  list(view: ClusterView): readonly Secret[];
  byName(view: ClusterView, name: string): Secret | undefined;
  find(view: ClusterView, ref: string): Secret;
  idsUsedBy(service: Service): string[];
  render(object: Secret): Json;
};

const NAME_PATTERN = /^[a-zA-Z0-9](?:[a-zA-Z0-9\-_.]{0,62}[a-zA-Z0-9])?$/;

function refuseDriver(name: string | undefined): never {
  if (!name) throw controlError("invalid-argument", "secret driver must have a name");
  throw controlError(
    "not-implemented",
    "external secret drivers are not supported: provide the secret's data instead",
  );
}

/**
 * Validates a secret or config and returns the spec to store.
 * @throws {ClusterError} with code `invalid-argument` if it is invalid, or `not-implemented` if it is unsupported.
 */
export function checkDataSpec(dataKind: DataKind, spec: ParsedDataSpec): SecretSpec {
  if (spec.Name === "") throw controlError("invalid-argument", "name must be provided");
  if (!NAME_PATTERN.test(spec.Name)) {
    throw controlError(
      "invalid-argument",
      "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]",
    );
  }
  // As in Swarm, a driver on a config is ignored.
  if (spec.Driver && dataKind.kind === "secret") refuseDriver(spec.Driver.Name);
  // A template driver with an empty name means no templating.
  if (spec.Templating?.Name && spec.Templating.Name !== "golang") {
    throw controlError(
      "invalid-argument",
      `template driver "${spec.Templating.Name}" is unknown: use golang`,
    );
  }
  const data = decodeBase64(spec.Data ?? "");
  const sizeBytes = data.length;
  if (sizeBytes === 0 || sizeBytes >= dataKind.dataBytesMax) {
    throw controlError(
      "invalid-argument",
      `${dataKind.kind} data must be larger than 0 and less than ${dataKind.dataBytesMax} bytes`,
    );
  }
  if (spec.Templating?.Name) {
    const name = `${dataKind.kind} ${spec.Name}`;
    // A template error may quote the text of a config, because API users can read configs anyway. It must never quote a
    // secret.
    checkPayloadTemplate(data.toString(), dataKind.isSealed ? { payloadOf: name } : { of: name });
  }
  return {
    Name: spec.Name,
    Labels: spec.Labels,
    Data: spec.Data ?? "",
    ...(spec.Templating?.Name ? { Templating: spec.Templating } : {}),
  };
}

/**
 * Decodes base64 strictly.
 * @throws {ClusterError} with code `invalid-argument` if the text is not valid base64.
 */
export function decodeBase64(text: string): Buffer {
  if (!isBase64(text)) {
    throw new ClusterError("invalid-argument", "invalid value for Data: illegal base64 data");
  }
  return Buffer.from(text, "base64");
}

const SECRETS: DataKind = {
  kind: "secret",
  dataBytesMax: 512_000,
  isSealed: true,
  list: (view) => view.secrets(),
  byName: (view, name) => view.secretByName(name),
  find: findSecret,
  idsUsedBy: (service) => secretIdsOf(service.spec.TaskTemplate),
  render: renderSecret,
};

const CONFIGS: DataKind = {
  kind: "config",
  dataBytesMax: 1_024_000,
  isSealed: false,
  list: (view) => view.configs(),
  byName: (view, name) => view.configByName(name),
  find: findConfig,
  idsUsedBy: (service) => configIdsOf(service.spec.TaskTemplate),
  render: renderConfig,
};

export const DATA_KINDS = { secrets: SECRETS, configs: CONFIGS } as const;
