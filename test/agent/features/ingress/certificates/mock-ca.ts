/** An ACME server on loopback whose responses a test can replace. It verifies neither signatures nor challenges. */
import {
  createRootCa,
  issueApiCertificate,
  issueCertificate,
} from "../../../../../net/pki/issue.ts";
import { encodePem } from "../../../../../net/pki/pem.ts";

export type Step =
  | "directory"
  | "nonce"
  | "account"
  | "new-order"
  | "order"
  | "authz"
  | "challenge"
  | "finalize"
  | "certificate"
  | "renewal-info";
type Override = (step: Step, host: string | undefined) => Response | Promise<Response> | undefined;
type MockOrder = { host: string; status: string; chain?: string; replaces?: string | undefined };
type Payload = {
  contact?: string[];
  identifiers?: { value: string }[];
  csr?: string;
  replaces?: string;
};

export function problem(
  status: number,
  type: string,
  detail: string,
  retryAfter?: string,
): Response {
  const headers = {
    "Content-Type": "application/problem+json",
    "Replay-Nonce": "n",
    ...(retryAfter ? { "Retry-After": retryAfter } : {}),
  };
  return new Response(JSON.stringify({ type: `urn:ietf:params:acme:error:${type}`, detail }), {
    status,
    headers,
  });
}

export async function startMockCa(nowMs: () => number = Date.now) {
  const ca = await createRootCa({ nowMs: Date.now() });
  const lifetimeMs = 90 * 86_400_000;
  const own = await issueApiCertificate({
    ca,
    kind: "server",
    names: ["127.0.0.1"],
    lifetimeMs,
    nowMs: Date.now(),
  });
  const state = {
    orders: [] as MockOrder[],
    steps: [] as Step[],
    contact: [] as string[],
    /** The hostnames whose validation fails. */
    unresolvable: new Set<string>(),
    /** The suggested renewal window of every certificate. Without one, the CA has no renewal information. */
    window: undefined as { start: string; end: string } | undefined,
    override: undefined as Override | undefined,
  };
  const url = (path: string) => `https://127.0.0.1:${server.port}/${path}`;
  const reply = (body: object, status = 200, location = "") =>
    Response.json(body, { status, headers: { "Replay-Nonce": "n", Location: url(location) } });
  const orderBody = (id: number, { status }: MockOrder) => ({
    status,
    authorizations: [url(`authz/${id}`)],
    finalize: url(`finalize/${id}`),
    certificate: url(`certificate/${id}`),
  });

  const serveOrder = async (step: Step, id: number, order: MockOrder, { csr = "" }: Payload) => {
    if (step === "challenge")
      order.status = state.unresolvable.has(order.host) ? "invalid" : "ready";
    if (step === "finalize") {
      const csrPem = encodePem("CERTIFICATE REQUEST", Buffer.from(csr, "base64url"));
      const subject = {
        nodeId: "leaf",
        role: "worker" as const,
        clusterId: "none",
        sans: [order.host],
      };
      order.chain = await issueCertificate({ ca, csrPem, ...subject, lifetimeMs, nowMs: nowMs() });
      order.status = "valid";
    }
    if (step === "certificate") return new Response(order.chain);
    if (step !== "authz") return reply(orderBody(id, order));
    const status = order.status === "ready" ? "valid" : order.status;
    const error =
      status === "invalid"
        ? { error: { type: "urn:ietf:params:acme:error:dns", detail: "NXDOMAIN \u001b[2J" } }
        : {};
    return reply({
      status,
      challenges: [{ type: "http-01", status, url: url(`challenge/${id}`), token: "t", ...error }],
    });
  };
  const server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    tls: { cert: own.certificatePem, key: own.keyPem },
    fetch: async (request): Promise<Response> => {
      const [, step, id] = new URL(request.url).pathname.split("/") as [string, Step, string?];
      const { payload = "" } =
        request.method === "POST" ? ((await request.json()) as { payload: string }) : {};
      const body = JSON.parse(Buffer.from(payload, "base64url").toString() || "{}") as Payload;
      const order = state.orders[Number(id)];
      const host = order?.host ?? body.identifiers?.[0]?.value;
      state.steps.push(step);
      const replaced = state.override?.(step, host);
      if (replaced) return replaced;
      if (step === "directory")
        return reply({
          newNonce: url("nonce"),
          newAccount: url("account"),
          newOrder: url("new-order"),
          ...(state.window && { renewalInfo: url("renewal-info") }),
        });
      if (step === "renewal-info") return reply({ suggestedWindow: state.window });
      if (step === "nonce") return reply({});
      if (step === "account") {
        state.contact = body.contact ?? [];
        return reply({ status: "valid" }, 201, "account");
      }
      if (step !== "new-order")
        return order
          ? serveOrder(step, Number(id), order, body)
          : problem(404, "malformed", "no such order");
      const { replaces } = body;
      if (replaces && state.orders.some((other) => other.replaces === replaces))
        return problem(409, "alreadyReplaced", "another order replaces this certificate");
      const created = { host: host ?? "", status: "pending", replaces };
      const index = state.orders.push(created) - 1;
      return reply(orderBody(index, created), 201, `order/${index}`);
    },
  });
  const settings = {
    email: "ops@shop.test",
    directoryUrl: url("directory"),
    caPem: ca.certificatePem,
  };
  return Object.assign(state, { settings, stop: () => server.stop(true) });
}
