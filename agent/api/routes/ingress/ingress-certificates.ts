/**
 * Routes for the certificates of the HTTP ingress (../../../features/ingress/certificates/DESIGN.md). They are for
 * admins only, because a certificate can name the hostnames of several stacks.
 */
import { z } from "zod";
import { assert } from "../../../../core/assert.ts";
import { invalid } from "../../../../core/errors.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { INGRESS_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { readBody } from "../../../specs/request/body.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const PATH = "/shoal/v1/ingress/certificates";

const name = z
  .string()
  .regex(/^[\w*][\w.*-]{0,252}$/, "expected up to 253 letters, digits and the characters . _ - *")
  .toLowerCase();
const additionSchema = z.strictObject({
  Name: name.optional(),
  Certificate: z.string(),
  Key: z.string().optional(),
  Force: z.boolean().optional(),
});
const renewalSchema = z.strictObject({ Hostname: name.optional() });
export type CertificateRequest = z.input<typeof additionSchema>;

const loadAdmin = () => import("../../../features/ingress/certificates/admin.ts");
const TEXT = { type: "string" };

export const INGRESS_CERTIFICATE_ROUTES = [
  route({
    method: "GET",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "listIngressCertificates",
      summary: "List the ingress certificates, and the routed hostnames that have none",
      responses: {
        200: json(
          "Name, Source, Hostnames, State, UsedBy, Issuer, ExpiresAt, RenewsAt, IsOrdering and Problem",
          { type: "array" },
        ),
      },
    },
    handler: async (c, { deps }) => {
      const { listCertificates } = await import("../../../features/ingress/certificates/list.ts");
      return c.json(await deps.read((view) => listCertificates(view, deps.nowMs())));
    },
  }),

  route({
    method: "POST",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "addIngressCertificate",
      summary: "Add a certificate, or replace the one with the same name",
      requestBody: {
        required: true,
        ...json(
          "Certificate is the chain in PEM. Key may be omitted if Certificate contains it. Name defaults to the first hostname. Force allows a replacement that no longer covers a routed hostname",
          {
            type: "object",
            required: ["Certificate"],
            properties: { Name: TEXT, Certificate: TEXT, Key: TEXT, Force: { type: "boolean" } },
          },
        ),
      },
      responses: {
        200: json("Name, Source, Hostnames, Issuer, ExpiresAt, IsReplaced and Warnings"),
        400: "The certificate or key is invalid, or a routed hostname would lose its certificate",
      },
    },
    handler: async (c, context) => {
      const {
        Name,
        Certificate,
        Key = Certificate,
        Force = false,
      } = await readBody(c, additionSchema);
      const [{ readKeyPair }, { planAddition }] = await Promise.all([
        import("../../../features/ingress/certificates/key-pair.ts"),
        loadAdmin(),
      ]);
      const { vault, random } = context.deps;
      const nowMs = context.deps.nowMs();
      const request = { name: Name, pair: readKeyPair(Certificate, Key, nowMs), isForced: Force };
      return c.json(
        await change(context, (view) => planAddition(view, request, { vault, random, nowMs })),
      );
    },
  }),

  route({
    method: "DELETE",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "removeIngressCertificate",
      summary: "Remove a certificate",
      query: {
        name: "The certificate's name",
        force: "true removes it even if a routed hostname has no other",
      },
      responses: {
        200: json("Name, Source, Hostnames, Issuer and ExpiresAt"),
        400: "A routed hostname would lose its certificate",
        404: "No certificate has this name",
      },
    },
    handler: async (c, context) => {
      const given = name.safeParse(c.req.query("name")).data;
      if (given === undefined)
        throw invalid('Specify the name of a certificate, as "shoal ingress cert ls" shows it');
      const isForced = ["1", "true"].includes(c.req.query("force") ?? "");
      const { planRemoval } = await loadAdmin();
      return c.json(
        await change(context, (view) => planRemoval(view, given, isForced, context.deps.nowMs())),
      );
    },
  }),

  route({
    method: "POST",
    path: `${PATH}/renew`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "renewIngressCertificate",
      summary: "Order a hostname's certificate now, or retry all failed orders",
      requestBody: {
        required: true,
        ...json("Without Hostname, all failed orders are retried", {
          type: "object",
          properties: { Hostname: TEXT },
        }),
      },
      responses: {
        200: json("Hostnames, whose orders are about to begin, and Warnings"),
        400: "The certificate cannot be ordered now",
        404: "No route has this hostname",
      },
    },
    handler: async (c, context) => {
      const { Hostname } = await readBody(c, renewalSchema);
      const { planRenewal } = await loadAdmin();
      return c.json(
        await change(context, (view) => planRenewal(view, Hostname, context.deps.nowMs())),
      );
    },
  }),
];

export async function change<Result>(
  context: ApiContext,
  plan: (view: ClusterView) => { actions: StoreAction[]; result: Result },
): Promise<Result> {
  let result: Result | undefined;
  await proposeWithRetry(context, async () => {
    const planned = await context.deps.read((view) => {
      requireLevel(view, INGRESS_LEVEL, "ingress certificates");
      return plan(view);
    });
    ({ result } = planned);
    return planned.actions;
  });
  assert(result !== undefined, "The plan has run at least once");
  return result;
}
