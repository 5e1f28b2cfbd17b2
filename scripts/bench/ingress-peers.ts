/** Starts the proxies with which the ingress is compared, on the same host, with the same tasks and certificate. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { PROXY_SERVICE_NAME } from "../../core/objects/ingress.ts";
import { HEADER_LIMITS, REMOVE_FORWARDING_HEADERS } from "../../net/proxy/render.ts";
import { buildArtifact, importImage } from "../../test/lab/support/apps/images.ts";
import { waitFor } from "../lab/command.ts";
import type { Lab } from "../lab/lab.ts";
import { PROXY_IMAGE } from "../lab/proxy-image.ts";

export const HOST = "app.example.test";

export type Proxy = { name: string; httpPort: number; httpsPort: number; pids: number[] };

const RULES = `http-request deny unless { src 203.0.113.0/24 2001:db8::/32 }
  http-after-response set-header strict-transport-security max-age=31536000 if { ssl_fc }`;

/** With the default buffers, HAProxy is faster, but refuses the large headers that the ingress passes. */
const HAPROXIES = [
  { name: "HAProxy", port: 8_080, limits: [] },
  { name: "HAProxy with the same header limits", port: 8_180, limits: HEADER_LIMITS },
];

/** A configuration for one hostname, with the ingress's forwarding headers and retries. */
const haproxyConfig = (
  { port, limits }: (typeof HAPROXIES)[number],
  addresses: readonly string[],
  hasRules: boolean,
) => `
global
  fd-hard-limit 200000
  ${limits.join("\n  ")}
defaults
  mode http
  timeout connect 3s
  timeout http-request 15s
  timeout client 1h
  timeout server 1h
  retries 3
  option redispatch 1
  retry-on conn-failure empty-response
frontend web
  bind :${port}
  bind :${port + 1} ssl crt /bench/site.pem alpn h2,http/1.1
  http-request return status 200 content-type text/plain lf-string "%[path,field(-1,/)].thumbprint" if { path_beg /.well-known/acme-challenge/ }
  ${REMOVE_FORWARDING_HEADERS.join("\n  ")}
  http-request add-header x-real-ip %[src]
  http-request add-header x-forwarded-for %[src]
  http-request add-header x-forwarded-proto %[ssl_fc,iif(https,http)]
  http-request add-header x-forwarded-host %[req.hdr(host)]
  http-request add-header x-forwarded-port %[dst_port]
  ${hasRules ? RULES : ""}
  use_backend app if { req.hdr(host),field(1,:) -i ${HOST} }
backend app
  balance roundrobin
  http-request disable-l7-retry unless { method GET HEAD OPTIONS }
${addresses.map((address, index) => `  server task${index} ${address}:80`).join("\n")}
`;

/** Traefik sets the same forwarding headers by default. */
const traefikConfig = (addresses: readonly string[]) => {
  const router = { rule: `Host(\`${HOST}\`)`, service: "app", middlewares: ["retry"] };
  const servers = addresses.map((address) => ({ url: `http://${address}:80` }));
  return JSON.stringify({
    http: {
      routers: {
        plain: { ...router, entryPoints: ["plain"] },
        secure: { ...router, entryPoints: ["secure"], tls: {} },
      },
      middlewares: { retry: { retry: { attempts: 4 } } },
      services: { app: { loadBalancer: { servers } } },
    },
    tls: { certificates: [{ certFile: "/bench/site.pem", keyFile: "/bench/site.pem" }] },
  });
};

/** Returns shoal's proxy, followed by the peers. Traefik is left out, with a notice, if conda-forge is unavailable. */
export async function startPeers(lab: Lab, hasRules = false): Promise<Proxy[]> {
  const host = lab.host(1);
  const engine = (line: string) => host.engine(...line.split(" "));
  const tasks = (await engine("ps -q --filter name=^app")).split("\n");
  const format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
  const addresses = (await host.engine("inspect", "-f", format, ...tasks)).split("\n");
  const start = (command: string) =>
    engine(`run -d --network host -v ${lab.dir}:/bench ${command}`);
  const proxyOf = async (name: string, container: string, httpPort: number, httpsPort: number) => {
    const target = ["--insecure", "--connect-to", `::${host.address}:${httpsPort}`];
    await waitFor(name, () => lab.client.curl(`https://${HOST}/`, ...target));
    const pids = (await engine(`top ${container} -o pid`)).split("\n").slice(1).map(Number);
    return { name, httpPort, httpsPort, pids };
  };

  const ours = await engine(`ps -q --filter name=${PROXY_SERVICE_NAME}`);
  const proxies = [await proxyOf("shoal", ours, 80, 443)];
  for (const peer of HAPROXIES) {
    const { name, port } = peer;
    writeFileSync(join(lab.dir, `${port}.cfg`), haproxyConfig(peer, addresses, hasRules));
    if (hasRules) await engine(`rm -f peer-${port}`);
    const id = await start(
      `--name peer-${port} ${PROXY_IMAGE} haproxy -W -db -f /bench/${port}.cfg`,
    );
    proxies.push(await proxyOf(hasRules ? `${name}, with rules` : name, id, port, port + 1));
  }
  if (hasRules) return proxies;
  const { path, obstacle } = await buildArtifact("traefik");
  if (obstacle !== undefined) {
    console.error(`Traefik is not measured: ${obstacle}`);
    return proxies;
  }
  await importImage(host, path, ["traefik"]);
  writeFileSync(join(lab.dir, "traefik.yml"), traefikConfig(addresses));
  const traefik = await start(
    "localhost/traefik:1 traefik --global.checknewversion=false --providers.file.filename=/bench/traefik.yml --entrypoints.plain.address=:9080 --entrypoints.secure.address=:9443",
  );
  return [...proxies, await proxyOf("Traefik", traefik, 9_080, 9_443)];
}
