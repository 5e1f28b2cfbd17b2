/**
 * Routes for /secrets and /configs. Both hold immutable data with mutable labels, and differ only in their size limit
 * and in whether the data is returned.
 *
 * Source: Docker Engine API, tags Secret and Config; SwarmKit manager/controlapi/secret.go, config.go.
 */
import { newId } from "../../../../core/ids.ts";
import type { Secret, SecretSpec } from "../../../../core/objects/secret.ts";
import { nounFor } from "../../../../core/text.ts";
import { openSecret, sealSecret } from "../../../platform/sealing/vault.ts";
import { readBody } from "../../../specs/request/body.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { propose } from "../common/context.ts";
import {
  checkDataSpec,
  DATA_KINDS,
  type DataKind,
  decodeBase64,
} from "../../../specs/validate/data-spec.ts";
import {
  type Filters,
  matchesExactly,
  matchesLabels,
  matchesPrefix,
  parseFilters,
} from "../../../specs/request/filters.ts";
import { parseVersion } from "../../../specs/request/go-values.ts";
import { controlError } from "../../../specs/request/problem.ts";
import { dataSpecSchema } from "../../../specs/request/spec-schema.ts";
import { route, type ServedRoute } from "../common/route.ts";
import { isAuthLabel } from "../../../../core/objects/ingress.ts";
import {
  activeSpecsOf,
  convergedVersionOf,
  type Service,
} from "../../../../core/objects/service.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { labelSecretIds } from "../../../../core/objects/label-secrets.ts";

const FILTERS = ["id", "label", "name", "names"] as const;

export const SECRET_AND_CONFIG_ROUTES = [
  ...dataRoutes(DATA_KINDS.secrets),
  ...dataRoutes(DATA_KINDS.configs),
];

function dataRoutes(dataKind: DataKind): ServedRoute[] {
  const { kind } = dataKind;
  return [
    route({
      method: "GET",
      path: `/${kind}s`,
      role: "steer",
      scope: "filtered",
      handler: async (c, { deps }) => {
        const filters = parseFilters(c.req.query("filters"), FILTERS);
        const objects = await deps.read((view) =>
          dataKind.list(scopedView(view)).filter((object) => matches(object, filters)),
        );
        return c.json(objects.map((object) => dataKind.render(object)));
      },
    }),

    route({
      method: "POST",
      path: `/${kind}s/create`,
      role: "steer",
      scope: "label",
      handler: async (c, context) => {
        const { deps } = context;
        const spec = checkDataSpec(dataKind, await readBody(c, dataSpecSchema));
        const name = spec.Name.toLowerCase();
        const isTaken = await deps.read((view) =>
          dataKind.list(view).some((other) => other.spec.Name.toLowerCase() === name),
        );
        if (isTaken) throw controlError("name-conflict", `${kind} ${spec.Name} already exists`);
        const id = newId(deps.random);
        const stored = dataKind.isSealed ? sealSecret(deps.vault, id, spec) : spec;
        await propose(context, [{ type: "create", table: kind, object: { id, spec: stored } }]);
        return c.json({ ID: id }, 201);
      },
    }),

    route({
      method: "GET",
      path: `/${kind}s/:id`,
      role: "steer",
      scope: "object",
      handler: async (c, { deps }) => {
        const existing = await deps.read((view) =>
          dataKind.find(scopedView(view), c.req.param("id")),
        );
        return c.json(dataKind.render(existing));
      },
    }),

    route({
      method: "POST",
      path: `/${kind}s/:id/update`,
      role: "steer",
      scope: "object",
      handler: async (c, context) => {
        const { deps } = context;
        const version = parseVersion(kind, c.req.query("version"));
        const requested = await readBody(c, dataSpecSchema);
        const existing = await deps.read((view) =>
          dataKind.find(scopedView(view), c.req.param("id")),
        );
        const hasDataChanged =
          requested.Data !== undefined &&
          decodeBase64(requested.Data).compare(
            decodeBase64(openSecret(deps.vault, existing.id, existing.spec).Data ?? ""),
          ) !== 0;
        if (requested.Name !== existing.spec.Name || hasDataChanged) {
          throw controlError("invalid-argument", "only updates to Labels are allowed");
        }
        const spec: SecretSpec = { ...existing.spec, Labels: requested.Labels };
        await propose(context, [
          { type: "update", table: kind, id: existing.id, ifVersion: version, set: { spec } },
        ]);
        return c.body(null, 200);
      },
    }),

    route({
      method: "DELETE",
      path: `/${kind}s/:id`,
      role: "steer",
      scope: "object",
      handler: async (c, context) => {
        const { deps } = context;
        const existing = await deps.read((view) => {
          const object = dataKind.find(scopedView(view), c.req.param("id"));
          const users = view
            .services()
            .filter((service) =>
              [
                ...dataKind.idsUsedBy(service),
                ...activeSpecsOf(service).flatMap((it) => labelSecretIds(view, it)),
                ...rollbackPasswordIds(view, service),
              ].includes(object.id),
            );
          if (users.length === 0) return object;
          const names = users.map((service) => service.spec.Name).join(", ");
          const noun = nounFor(users.length, "service");
          throw controlError(
            "invalid-argument",
            `${kind} '${object.spec.Name}' is in use by the following ${noun}: ${names}`,
          );
        });
        await propose(context, [{ type: "remove", table: kind, id: existing.id }]);
        return c.body(null, 204);
      },
    }),
  ];
}

/** Returns the secrets of basic authentication without which the running update could not roll itself back. */
function rollbackPasswordIds(view: ClusterView, service: Service): string[] {
  // An update has no status until the orchestrator has started it.
  const { state = "updating" } = service.updateStatus ?? {};
  if (state !== "updating" || service.spec.UpdateConfig?.FailureAction !== "rollback") return [];
  const { spec } = convergedVersionOf(service) ?? {};
  return spec ? labelSecretIds(view, spec, Object.keys(spec.Labels ?? {}).filter(isAuthLabel)) : [];
}

function matches(object: Secret, filters: Filters): boolean {
  return (
    matchesPrefix(filters, "id", object.id) &&
    matchesPrefix(filters, "name", object.spec.Name) &&
    matchesExactly(filters, "names", object.spec.Name) &&
    matchesLabels(filters, "label", object.spec.Labels)
  );
}
