/**
 * Routes for /secrets and /configs. Both hold immutable data with mutable labels, and differ only in their size limit
 * and in whether the data is returned.
 *
 * Source: Docker Engine API, tags Secret and Config; SwarmKit manager/controlapi/secret.go, config.go.
 */
import { newId } from "../../../core/ids.ts";
import type { Secret, SecretSpec } from "../../../core/objects/secret.ts";
import { openSecret, sealSecret } from "../../sealing/vault.ts";
import { readBody } from "../../specs/request/body.ts";
import { scopedView } from "../authz/stack-scope.ts";
import { propose } from "./context.ts";
import {
  checkDataSpec,
  DATA_KINDS,
  type DataKind,
  decodeBase64,
} from "../../specs/validate/data-spec.ts";
import {
  type Filters,
  matchesExactly,
  matchesLabels,
  matchesPrefix,
  parseFilters,
} from "../../specs/request/filters.ts";
import { parseVersion } from "../../specs/request/go-values.ts";
import { controlError } from "../../specs/request/problem.ts";
import { dataSpecSchema } from "../../specs/request/spec-schema.ts";
import { route, type ServedRoute } from "./route.ts";

const FILTERS = ["id", "label", "name", "names"] as const;

export const SECRET_AND_CONFIG_ROUTES = [
  ...dataRoutes(DATA_KINDS.secrets),
  ...dataRoutes(DATA_KINDS.configs),
];

function dataRoutes(of: DataKind): ServedRoute[] {
  const { kind } = of;
  return [
    route({
      method: "GET",
      path: `/${kind}s`,
      role: "steer",
      scope: "filtered",
      handler: async (c, { ports }) => {
        const filters = parseFilters(c.req.query("filters"), FILTERS);
        const found = await ports.read((view) =>
          of.list(scopedView(view)).filter((one) => matches(one, filters)),
        );
        return c.json(found.map((one) => of.render(one)));
      },
    }),

    route({
      method: "POST",
      path: `/${kind}s/create`,
      role: "steer",
      scope: "label",
      handler: async (c, context) => {
        const { ports } = context;
        const spec = checkDataSpec(of, await readBody(c, dataSpecSchema));
        const name = spec.Name.toLowerCase();
        const isTaken = await ports.read((view) =>
          of.list(view).some((other) => other.spec.Name.toLowerCase() === name),
        );
        if (isTaken) throw controlError("name-conflict", `${kind} ${spec.Name} already exists`);
        const id = newId(ports.random);
        const stored = of.isSealed ? sealSecret(ports.vault, id, spec) : spec;
        await propose(context, [{ type: "create", table: kind, object: { id, spec: stored } }]);
        return c.json({ ID: id }, 201);
      },
    }),

    route({
      method: "GET",
      path: `/${kind}s/:id`,
      role: "steer",
      scope: "object",
      handler: async (c, { ports }) => {
        const found = await ports.read((view) => of.find(scopedView(view), c.req.param("id")));
        return c.json(of.render(found));
      },
    }),

    route({
      method: "POST",
      path: `/${kind}s/:id/update`,
      role: "steer",
      scope: "object",
      handler: async (c, context) => {
        const { ports } = context;
        const version = parseVersion(kind, c.req.query("version"));
        const given = await readBody(c, dataSpecSchema);
        const found = await ports.read((view) => of.find(scopedView(view), c.req.param("id")));
        const isOtherData =
          given.Data !== undefined &&
          decodeBase64(given.Data).compare(
            decodeBase64(openSecret(ports.vault, found.id, found.spec).Data ?? ""),
          ) !== 0;
        if (given.Name !== found.spec.Name || isOtherData) {
          throw controlError("invalid-argument", "only updates to Labels are allowed");
        }
        const spec: SecretSpec = { ...found.spec, Labels: given.Labels };
        await propose(context, [
          { type: "update", table: kind, id: found.id, ifVersion: version, set: { spec } },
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
        const { ports } = context;
        const found = await ports.read((view) => {
          const one = of.find(scopedView(view), c.req.param("id"));
          const users = view.services().filter((service) => of.idsUsedBy(service).includes(one.id));
          if (users.length === 0) return one;
          const names = users.map((service) => service.spec.Name).join(", ");
          const noun = users.length > 1 ? "services" : "service";
          throw controlError(
            "invalid-argument",
            `${kind} '${one.spec.Name}' is in use by the following ${noun}: ${names}`,
          );
        });
        await propose(context, [{ type: "remove", table: kind, id: found.id }]);
        return c.body(null, 204);
      },
    }),
  ];
}

function matches(one: Secret, filters: Filters): boolean {
  return (
    matchesPrefix(filters, "id", one.id) &&
    matchesPrefix(filters, "name", one.spec.Name) &&
    matchesExactly(filters, "names", one.spec.Name) &&
    matchesLabels(filters, "label", one.spec.Labels)
  );
}
