/**
 * A relay in front of Pebble that adds the faults of Let's Encrypt. Its arguments are Pebble's directory on disk,
 * Pebble's URL and its own port. The file `fault` in that directory selects the fault.
 */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { waitFor } from "../../../../scripts/lab/command.ts";

export type Fault = "none" | "hold-challenge" | "lose-certificate" | "rate-limit";

const [dir = "", upstream = "", port = ""] = process.argv.slice(2);
const read = (name: string) => readFileSync(join(dir, name), "utf8");
const hasFault = (fault: Fault) => read("fault") === fault;

function problem(status: number, type: string, detail: string, headers = {}): Response {
  return Response.json(
    { status, type: `urn:ietf:params:acme:error:${type}`, detail },
    { status, headers },
  );
}

Bun.serve({
  hostname: new URL(upstream).hostname,
  port,
  idleTimeout: 0,
  tls: { cert: read("tls.pem"), key: read("tls.key") },
  fetch: async (request) => {
    const { origin, pathname } = new URL(request.url);
    const [, step, id] = pathname.split("/");
    if (step === "chalZ" && hasFault("hold-challenge")) return new Promise<Response>(() => {});
    if (step === "certZ" && hasFault("lose-certificate"))
      return problem(404, "malformed", "Certificate not found");
    if (step === "order-plz" && hasFault("rate-limit")) {
      const time = new Date(Date.now() + 7_200_000).toISOString().slice(0, 19).replace("T", " ");
      const detail = `too many certificates (5) already issued for this exact set of identifiers in the last 168h0m0s, retry after ${time} UTC`;
      return problem(429, "rateLimited", detail, { "Retry-After": "7200" });
    }
    // Pebble builds its URLs from the Host header, so they lead back here.
    const { method, headers } = request;
    const body = method === "POST" ? await request.text() : null;
    const tls = { ca: read("directory-ca.pem") };
    const response = await fetch(new URL(pathname, upstream), { method, headers, body, tls });
    if (step !== "finalize-order" || !response.ok || !hasFault("lose-certificate")) return response;
    // Unlike Pebble, Let's Encrypt can issue the certificate before it responds.
    const issued = new RegExp(`Issued certificate serial (\\w+) for order ${id}`);
    const serial = await waitFor("the certificate", () => issued.exec(read("pebble.log"))?.[1]);
    return Response.json({ status: "valid", certificate: `${origin}/certZ/${serial}` });
  },
});
